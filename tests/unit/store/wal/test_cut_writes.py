"""A write that the death of its process has cut short begins no recovery. Everything that resembles one does."""

import contextlib
import itertools

import pytest

from raftkv.raft import Entry, EntryKind
from raftkv.simulation.world.disk import FaultyDisk, PowerCut
from raftkv.store.wal import Wal, WalContents
from raftkv.store.wal.format import MARKER_BYTES, SECTOR_BYTES

SEGMENT_BYTES = 16 << 10
SEGMENT, EXTENT = "wal/0000000000000000.wal", "wal/extent"


class UnknownBoot(FaultyDisk):
    def boot_id(self) -> bytes | None:
        return None


def start(disk: FaultyDisk) -> tuple[Wal, WalContents]:
    wal, contents = Wal.open(disk, "wal", SEGMENT_BYTES)
    wal.repair()
    return wal, contents


def append(wal: Wal, index: int, size: int) -> None:
    wal.write([wal.encode((index, 7, 0), [Entry(index, index, EntryKind.NORMAL, b"\xa5" * size)])])


def written(disk: FaultyDisk, *sizes: int) -> list[tuple[int, bytes]]:
    """Acknowledge a group of each size, and end the process. Return the log's end and the extent after each group."""
    wal, states = Wal.create(disk, "wal", b"identity", SEGMENT_BYTES), []
    for index, size in enumerate(sizes, 1):
        append(wal, index, size)
        states.append((-(-len(disk.read(SEGMENT).rstrip(b"\0")) // 8) * 8, disk.read(EXTENT)))
    disk.kill()
    return states


def zero(disk: FaultyDisk, start: int, end: int = SEGMENT_BYTES) -> None:
    data = disk.read(SEGMENT)
    disk.restore(SEGMENT, data[:start] + bytes(end - start) + data[end:])


def move(source: FaultyDisk, target: FaultyDisk) -> None:
    for path in (f"wal/{name}" for name in source.list("wal")):
        target.create(path, 0)
        target.restore(path, source.read(path))
    target.sync_directory("wal")


@pytest.mark.slow
def test_a_group_may_be_cut_at_any_byte() -> None:
    (begin, extent), (end, _) = written(whole := FaultyDisk(), 100, 600)
    for cut in range(begin + 1, end - 4):
        disk = whole.copy("wal")
        disk.restore(EXTENT, extent)
        zero(disk, cut)
        _, found = start(disk)
        assert (len(found.entries), found.recovering, found.losses) == (1, False, 0)
        assert str(found.repaired).endswith(f"write at byte {begin}, which was never acknowledged")
        assert start(disk)[1].repaired is None


@pytest.mark.slow
@pytest.mark.parametrize("size", [100, 9000, 2 * SEGMENT_BYTES], ids=["small", "large", "in a new segment"])
def test_kills_in_any_step_of_a_write_and_of_the_next_starts_begin_no_recovery(size: int) -> None:
    cut_writes = 0
    for in_write, in_start in itertools.product(range(16), range(30)):
        disk = FaultyDisk(f"{in_write}/{in_start}")
        written(disk, 100)
        wal, acknowledged = start(disk)[0], 1
        disk.cut_power(after=in_write)
        with contextlib.suppress(PowerCut):
            append(wal, 2, size)
            acknowledged = 2
        disk.kill()
        cut_writes += "unfinished write" in str(Wal.open(disk, "wal")[1].repaired)
        for _ in range(2):
            disk.cut_power(after=in_start)
            with contextlib.suppress(PowerCut):
                start(disk)
            disk.kill()
        _, found = start(disk)
        assert (found.recovering, found.losses) == (False, 0)
        assert len(found.entries) >= acknowledged
    assert acknowledged == 2, "the last steps of the write were not reached"
    assert cut_writes >= 20


@pytest.mark.parametrize("size", [100, 9000])
def test_an_acknowledged_group_that_looks_cut_begins_a_recovery(size: int) -> None:
    _, (end, _) = written(disk := FaultyDisk(), 100, size)
    zero(disk, end - 2 * MARKER_BYTES)
    assert start(disk)[1].recovering


def test_after_a_reboot_the_extent_proves_nothing() -> None:
    (begin, extent), _ = written(disk := FaultyDisk(), 100, 600)
    disk.restore(EXTENT, extent)
    zero(disk, begin + 100)
    disk.crash()
    assert start(disk)[1].recovering


def test_without_a_boot_id_the_extent_proves_nothing() -> None:
    (begin, extent), _ = written(disk := UnknownBoot(), 100, 600)
    disk.restore(EXTENT, extent)
    zero(disk, begin + 100)
    assert start(disk)[1].recovering


def test_a_volume_that_returns_from_another_machine_does_not_have_its_old_extent() -> None:
    """The other machine has acknowledged a group just where this one had stopped, and then lost power."""
    ((begin, _),) = written(here := FaultyDisk(), 100)
    move(here, there := FaultyDisk("there"))
    append(start(there)[0], 2, 600)
    move(there.copy("wal", durable=True), here)
    zero(here, begin + 100)
    assert start(here)[1].recovering


@pytest.mark.parametrize("sign", ["the extent ends earlier", "the group has its marker"])
def test_a_page_cache_that_was_lost_without_a_reboot_leaves_signs(sign: str) -> None:
    (_, older), (begin, extent), _ = written(disk := FaultyDisk(), 100, 100, 3000)
    if sign == "the extent ends earlier":
        disk.restore(EXTENT, older)
        zero(disk, begin + 100)
    else:
        disk.restore(EXTENT, extent)
        zero(disk, 2 * SECTOR_BYTES, 3 * SECTOR_BYTES)
    assert start(disk)[1].recovering
