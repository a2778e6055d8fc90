"""A cursor returns the committed entries or fails, whatever else the segments hold."""

import random

import pytest

from raftkv.raft import Entry, EntryKind
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.store.wal import EntriesUnavailable, Wal

SEGMENT_BYTES = 2048
type Record = tuple[int, int, int, bytes]


def written(disk: FaultyDisk, rng: random.Random, scale: int = 1) -> tuple[Wal, list[Record]]:
    """Write and compact a log in which leaders often replace entries. Return it with the committed entries."""
    wal = Wal.create(disk, "wal", b"one", scale * SEGMENT_BYTES)
    log: list[Entry] = []
    term, commit = 1, 0
    for _ in range(60):
        if rng.random() < 0.3:
            term += 1
            del log[rng.randint(commit, len(log)) :]
        indexes = range(len(log) + 1, len(log) + rng.randint(2, 6))
        new = [Entry(term, index, EntryKind.NORMAL, rng.randbytes(rng.randrange(scale * 200))) for index in indexes]
        log += new
        if rng.random() < 0.3:
            commit = rng.randint(commit, len(log))
        wal.write([wal.encode((term, 0, commit), new)])
    wal.write([wal.encode(None, (), snapshot=(len(log), term, b""))])
    assert wal.release(len(log))
    return wal, [(entry.term, entry.index, 0, entry.data) for entry in log]


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "scale"), [*((seed, 1) for seed in range(20)), (1, 200), (2, 200)])
def test_replaced_entries_are_never_returned(seed: int, scale: int) -> None:
    rng = random.Random(seed)
    wal, log = written(FaultyDisk(), rng, scale)
    start = rng.randint(1, len(log) // 2)
    cursor, size = wal.open_cursor(start)
    assert size > sum(len(data) for *_, data in log[start:])
    for first in (*range(start, len(log)), start):
        found = cursor.read(first, len(log), scale * 500)
        assert len(found) > 1
        assert found == log[first - 1 :][: len(found)]
        assert sum(len(data) for *_, data in found[1:]) <= scale * 500


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
def test_damage_of_a_retired_segment_fails_the_cursor_but_not_a_start(seed: int) -> None:
    disk, rng = FaultyDisk(), random.Random(seed)
    wal, log = written(disk, rng)
    path = "wal/" + rng.choice([name for name in disk.list("wal") if name.endswith(".retired")][3:])
    if seed % 3:
        disk.damage(path, disk.read(path)[: rng.randrange(500)].ljust(SEGMENT_BYTES, b"\0"))
    else:
        disk.lose(path)
    with pytest.raises(EntriesUnavailable):
        wal.open_cursor(1)[0].read(1, len(log), 1 << 20)
    contents = Wal.open(disk, "wal")[1]
    assert (contents.entries, contents.repaired) == ([], None)


def test_a_received_snapshot_does_not_commit_the_entries_that_it_replaces() -> None:
    wal = Wal.create(FaultyDisk(), "wal", b"", SEGMENT_BYTES)
    wal.write([wal.encode((1, 0, 0), [Entry(1, 1, EntryKind.NORMAL, b"stale")])])
    wal.write([wal.encode((2, 0, 1), [Entry(2, 2, EntryKind.NORMAL, b"")], snapshot=(1, 2, b""), restored=True)])
    with pytest.raises(EntriesUnavailable):
        wal.open_cursor(1)


def test_trimming_keeps_the_newest_segments_that_are_needed() -> None:
    wal, log = written(FaultyDisk(), random.Random(1))
    middle = len(log) // 2
    assert wal.trim(0, 1 << 30) > wal.trim(middle, 1 << 30)
    assert wal.open_cursor(middle)[0].read(middle, len(log), 1 << 30) == log[middle - 1 :]
    assert wal.trim(0, SEGMENT_BYTES + 1) == 2 * SEGMENT_BYTES
    assert wal.trim(0, 0) == 0
