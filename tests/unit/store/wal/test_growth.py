"""A new log takes little space. Its first segment grows when it must, and no failure meanwhile loses a record."""

import errno
import itertools
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest

from raftkv.raft import Entry, EntryKind
from raftkv.simulation.limits import limited
from raftkv.simulation.world.disk import FaultyDisk, PowerCut
from raftkv.store.wal import Wal, log
from raftkv.system.disk import OsDisk

FIRST_BYTES, SEGMENT_BYTES = 2 << 10, 64 << 10


@pytest.fixture
def disk() -> Iterator[FaultyDisk]:
    with limited({"FIRST_BYTES": FIRST_BYTES}):
        yield FaultyDisk()


def append(wal: Wal, index: int, size: int = 1200, reserve_bytes: int = 0) -> None:
    wal.write([wal.encode((1, 0, 0), [Entry(1, index, EntryKind.NORMAL, b"\xa5" * size)])], lambda: reserve_bytes)


def almost_grown(disk: FaultyDisk) -> Wal:
    wal = Wal.create(disk, "wal", b"identity", SEGMENT_BYTES)
    append(wal, 1)
    return wal


def sizes(disk: FaultyDisk) -> list[int]:
    return [len(disk.read(f"wal/{name}")) for name in disk.list("wal") if name.endswith(".wal")]


def test_a_new_log_takes_4_mib_and_grows_to_a_full_segment(tmp_path: Path) -> None:
    with closing(Wal.create(OsDisk(), str(tmp_path), b"identity")) as wal:
        append(wal, 1, 3 << 20)
        [segment] = tmp_path.glob("*.wal")
        assert segment.stat().st_size == 4 << 20
    wal, _ = Wal.open(OsDisk(), str(tmp_path))
    with closing(wal):
        wal.repair()
        append(wal, 2, 3 << 20)
    assert [path.stat().st_size for path in tmp_path.glob("*.wal")] == [log.SEGMENT_BYTES]
    wal, contents = Wal.open(OsDisk(), str(tmp_path))
    wal.close()
    assert ([len(entry.data) for entry in contents.entries], contents.repaired) == ([3 << 20] * 2, None)


@pytest.mark.parametrize("end", [FaultyDisk.crash, FaultyDisk.kill])
@pytest.mark.usefixtures("disk")
def test_no_failure_during_the_growth_loses_an_acknowledged_entry(end: Callable[[FaultyDisk], None]) -> None:
    for operations in itertools.count():
        for seed in range(10):
            wal = almost_grown(disk := FaultyDisk(seed))
            disk.cut_power(after=operations)
            acknowledged = 1
            with suppress(PowerCut):
                append(wal, 2)
                acknowledged = 2
            end(disk)
            wal, contents = Wal.open(disk, "wal", SEGMENT_BYTES)
            assert len(contents.entries) >= acknowledged
            wal.repair()
            append(wal, len(contents.entries) + 1)
            disk.crash()
            assert len(Wal.open(disk, "wal", SEGMENT_BYTES)[1].entries) == len(contents.entries) + 1
            assert sizes(disk) == [SEGMENT_BYTES]
        if acknowledged == 2:
            break


def test_a_segment_that_has_lost_its_growth_is_noticed(disk: FaultyDisk) -> None:
    wal, path = almost_grown(disk), "wal/0000000000000000.wal"
    small = disk.read(path)
    append(wal, 2)
    disk.kill()
    disk.restore(path, small)
    assert Wal.open(disk, "wal", SEGMENT_BYTES)[1].recovering


@pytest.mark.parametrize("error", [0, errno.ENOSPC, errno.EDQUOT], ids=["measured", "filled meanwhile", "quota"])
def test_on_a_nearly_full_disk_a_new_segment_follows_instead(disk: FaultyDisk, error: int) -> None:
    wal, measured = almost_grown(disk), not error
    if measured:
        disk.leave_free(2 * SEGMENT_BYTES - 1)
    else:
        disk.fail("write", error)
    append(wal, 2)
    assert sizes(disk) == [FIRST_BYTES, SEGMENT_BYTES // log.SHORT_SEGMENT_FACTOR if measured else SEGMENT_BYTES]
    assert len(Wal.open(disk, "wal", SEGMENT_BYTES)[1].entries) == 2


@pytest.mark.parametrize("missing", [0, 1])
def test_a_full_segment_leaves_as_much_beyond_the_reserve(disk: FaultyDisk, missing: int) -> None:
    wal, reserve = almost_grown(disk), 3 * SEGMENT_BYTES
    disk.leave_free(reserve + 2 * SEGMENT_BYTES - missing)
    append(wal, 2, reserve_bytes=reserve)
    assert sizes(disk) == ([FIRST_BYTES, SEGMENT_BYTES // log.SHORT_SEGMENT_FACTOR] if missing else [SEGMENT_BYTES])


@pytest.mark.parametrize(("free", "retired"), [(3 * SEGMENT_BYTES, 1), (2 * SEGMENT_BYTES, 0)])
def test_only_a_nearly_full_disk_costs_the_retired_segments(disk: FaultyDisk, free: int, retired: int) -> None:
    wal = almost_grown(disk)
    append(wal, 2, SEGMENT_BYTES)
    wal.write([wal.encode(None, (), snapshot=(1, 1, b""))])
    assert wal.release(1)
    disk.leave_free(free)
    append(wal, 3, SEGMENT_BYTES, reserve_bytes=SEGMENT_BYTES)
    assert sum(name.endswith(".retired") for name in disk.list("wal")) == retired


def test_no_log_is_created_without_room_for_a_full_segment(disk: FaultyDisk) -> None:
    disk.leave_free(SEGMENT_BYTES - 1)
    with pytest.raises(OSError, match="No space"):
        Wal.create(disk, "wal", b"identity", SEGMENT_BYTES)
