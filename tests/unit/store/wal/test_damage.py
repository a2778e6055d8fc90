"""Every fault in every file of the log is harmless, begins a recovery, or is refused.

Guarantees: crash-safety.
"""

import contextlib
import random
from collections import Counter
from collections.abc import Callable, Iterator

import pytest

from raftkv.raft import Entry, EntryKind
from raftkv.simulation.world.disk import FaultyDisk, PowerCut
from raftkv.store.wal import CorruptLog, RefusedLog, Wal, WalContents
from raftkv.store.wal.format import SECTOR_BYTES

BLOCK_BYTES = 4096
SEGMENT_BYTES = 4 * BLOCK_BYTES
FIRST = "wal/0000000000000000.wal"
type Files = dict[str, bytes]


def files(disk: FaultyDisk) -> Files:
    return {f"wal/{name}": disk.read(f"wal/{name}") for name in disk.list("wal")}


def disk_of(contents: Files, seed: int = 0, *, rebooted: bool = False) -> FaultyDisk:
    """Return a disk with these files. By default, it has the boot ID under which `history` wrote them."""
    disk = FaultyDisk(seed)
    for path, data in contents.items():
        disk.create(path, 0)
        disk.restore(path, data)
    disk.sync_directory("wal")
    if rebooted:
        disk.crash()
    return disk


def start(disk: FaultyDisk) -> tuple[Wal, WalContents]:
    wal, contents = Wal.open(disk, "wal", SEGMENT_BYTES)
    wal.repair()
    return wal, contents


def history(sizes: list[int]) -> list[Files]:
    """Return the files of a log after each of its groups. A size of 0 is a group without an entry."""
    disk = FaultyDisk()
    wal = Wal.create(disk, "wal", b"identity", SEGMENT_BYTES)
    states, index = [files(disk)], 0
    for number, size in enumerate(sizes):
        entries = [Entry(1, index := index + 1, EntryKind.NORMAL, b"\xa5" * size)] if size else []
        wal.write([wal.encode((1 + number // 5, 7, number), entries)])
        states.append(files(disk))
    return states


def faults(rng: random.Random, states: list[Files], path: str) -> Iterator[tuple[str, bytes | None]]:
    """Yield the contents of a file after each fault; None if it is deleted."""
    data = states[-1][path]
    older = {state[path] for state in states if path in state} - {data}
    used = len(data.rstrip(b"\0"))
    yield "deleted", None
    for at in {*range(max(0, used - 80), used), *rng.choices(range(len(data)), k=40)}:
        yield f"bit flipped at {at}", data[:at] + bytes([data[at] ^ 1 << rng.randrange(8)]) + data[at + 1 :]
    ends = [-(-len(old.rstrip(b"\0")) // 8) * 8 for old in (*older, data)]
    for size in {0, *ends, *rng.choices(range(len(data)), k=20)}:
        yield f"truncated to {size}", data[:size]
    for at in range(0, len(data), BLOCK_BYTES):
        for old in sorted({one[at : at + BLOCK_BYTES] for one in (*older, bytes(len(data)))}):
            yield f"stale or zeroed block at {at}", data[:at] + old + data[at + BLOCK_BYTES :]


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, 1, 2, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(3, 30))])
def test_no_fault_in_one_file_goes_unnoticed(seed: int) -> None:
    rng = random.Random(seed)
    states = history([rng.choice((0, 8, 100, 100, 900, 5000)) for _ in range((4, 25, 45)[seed % 3])])
    intact = start(disk_of(states[-1]))[1]
    outcomes: Counter[str] = Counter()
    for path in states[-1]:
        for fault, data in faults(rng, states, path):
            damaged = {name: one for name, one in (states[-1] | {path: data}).items() if one is not None}
            disk = disk_of(damaged)
            try:
                if not any(name.endswith(".wal") for name in damaged):
                    Wal.create(disk, "wal", b"identity")
                _, found = start(disk)
            except RefusedLog:
                assert files(disk) == damaged
                assert path.endswith(".wal"), f"{path}, {fault}: the other files are enough"
                outcomes["refused"] += 1
                continue
            outcomes["recovering" if found.recovering else "harmless"] += 1
            assert found.hard_state[:2] == intact.hard_state[:2]
            assert found.entries == intact.entries[: len(found.entries)]
            if not found.recovering:
                assert (found.entries, found.hard_state) == (intact.entries, intact.hard_state), f"{path}, {fault}"
            again = start(disk)[1]
            assert (again.entries, again.losses, again.repaired) == (found.entries, found.losses, None)
    assert len(outcomes) == 3


def replaced(data: bytes, at: int, new: bytes) -> bytes:
    return data[:at] + new + data[at + len(new) :]


def end_of(data: bytes) -> int:
    return len(data.rstrip(b"\0"))


def in_value(data: bytes) -> int:
    """Return the offset of a sector in the last value of a segment."""
    return (data.rindex(b"\xa5" * 8) // SECTOR_BYTES - 1) * SECTOR_BYTES


SECOND, LAST = (f"wal/{number:016x}.wal" for number in (1, 2))
type Fault = Callable[[bytes, bytes], bytes | None]
"""Returns the damaged file, given the intact one and its version before the last group."""
OUTCOMES: dict[str, tuple[str, Fault, str]] = {
    "last marker": (LAST, lambda data, _: replaced(data, end_of(data) - 4, b"junk"), "recovering"),
    "sector of the last group": (LAST, lambda data, _: replaced(data, in_value(data), bytes(512)), "recovering"),
    "truncated": (LAST, lambda data, _: data[:BLOCK_BYTES], "recovering"),
    "zeroed last block": (LAST, lambda data, _: replaced(data, 2 * BLOCK_BYTES, bytes(BLOCK_BYTES)), "recovering"),
    "stale last block": (LAST, lambda _, old: old, "recovering"),
    "byte of the last group": (LAST, lambda data, _: replaced(data, in_value(data), b"x"), "refused"),
    "sector of an earlier group": (LAST, lambda data, _: replaced(data, BLOCK_BYTES, bytes(512)), "refused"),
    "end of an earlier segment": (SECOND, lambda data, _: replaced(data, in_value(data), bytes(512)), "refused"),
    "missing first segment": (FIRST, lambda *_: None, "refused"),
    "missing second segment": (SECOND, lambda *_: None, "refused"),
    "missing last segment": (LAST, lambda *_: None, "refused"),
    "missing extent": ("wal/extent", lambda *_: None, "rewritten"),
    "damaged extent": ("wal/extent", lambda data, _: replaced(data, 16, b"junk"), "rewritten"),
    "stale extent": ("wal/extent", lambda _, old: old, "rewritten"),
}
"""The result of each fault at the next start. tests/unit/store/wal/test_votes.py has the rows of the vote."""


@pytest.mark.parametrize(("path", "fault", "outcome"), OUTCOMES.values(), ids=OUTCOMES)
def test_each_fault_has_the_documented_outcome(path: str, fault: Fault, outcome: str) -> None:
    *_, older, intact = history([9000, 9000, 9000, 2000])
    damaged = intact | {path: fault(intact[path], older[path])}
    assert damaged != intact
    disk = disk_of({name: data for name, data in damaged.items() if data is not None})
    if outcome == "refused":
        with pytest.raises(CorruptLog):
            start(disk)
    else:
        assert start(disk)[1].recovering == (outcome == "recovering")
        assert (files(disk) == intact) == (outcome == "rewritten")


@pytest.mark.parametrize("last_bytes", [100, 5000])
def test_a_group_that_has_vanished_completely_is_noticed(last_bytes: int) -> None:
    *_, older, intact = history([100, last_bytes])
    _, found = start(disk_of(intact | {FIRST: older[FIRST]}))
    assert (len(found.entries), found.recovering) == (1, True)


def test_a_deleted_first_segment_is_refused_although_no_entry_follows() -> None:
    contents = history([SEGMENT_BYTES - 300, 0, 0, 0])[-1]
    del contents[FIRST]
    with pytest.raises(CorruptLog, match="segment 0 is missing"):
        start(disk_of(contents))


def test_a_segment_that_is_already_deleted_can_be_released() -> None:
    disk = disk_of(history([9000] * 3)[-1])
    wal, _ = start(disk)
    disk.remove(FIRST)
    wal.write([wal.encode(None, (), snapshot=(1, 1, b""))])
    wal.release(1)
    assert [entry.index for entry in start(disk)[1].entries] == [2, 3]


def torn() -> Files:
    """Return a log whose second group lacks its marker, and whose extent does not reveal that."""
    _, first, second = history([100, 100])
    end = len(second[FIRST].rstrip(b"\0"))
    return first | {FIRST: second[FIRST][: end - 40].ljust(SEGMENT_BYTES, b"\0")}


@pytest.mark.slow
@pytest.mark.parametrize("operations", range(24))
def test_the_mark_is_durable_before_the_tail_is_erased(operations: int) -> None:
    for seed in range(8):
        disk = disk_of(torn(), seed, rebooted=True)
        wal, _ = Wal.open(disk, "wal", SEGMENT_BYTES)
        disk.cut_power(after=operations)
        with contextlib.suppress(PowerCut):
            wal.repair()
        disk.crash()
        assert start(disk)[1].recovering


def test_restarts_keep_the_count_of_losses_and_do_not_end_a_recovery() -> None:
    disk = disk_of(torn(), rebooted=True)
    wal, _ = start(disk)
    wal.write([wal.encode((5, 0, 1), [Entry(5, 2, EntryKind.NORMAL, b"again")])])
    disk.crash()
    wal, contents = start(disk)
    assert (contents.losses, contents.recovering) == (1, True)
    wal.write([wal.encode((5, 0, 2), (), recovered=True)])
    disk.crash()
    _, contents = start(disk)
    assert (contents.losses, contents.recovering) == (1, False)
