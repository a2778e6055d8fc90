"""The log on a faulty disk: it contains all acknowledged records, in order, and nothing else."""

import contextlib
import errno
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    precondition,
    rule,
    run_state_machine_as_test,
)

from raftkv.raft import Entry, EntryKind
from raftkv.simulation.world.disk import FaultyDisk, PowerCut
from raftkv.store.wal import CorruptLog, Wal, WalContents, WalError

SEGMENT = 2 << 10
DIRECTORY = "data/wal"
SIZES = (0, 1, 30, 200, 450, 512, 700, 3000)
CUTS = st.sampled_from((None, None, None, None, None, 0, 1, 1, 2, 3, 4, 5))
"""Number of disk operations until a crash; None: there is none."""


@dataclass
class Log:
    """The expected contents of the log."""

    entries: list[tuple[int, int, int, bytes]] = field(default_factory=list)
    hard_state: tuple[int, int, int] = (0, 0, 0)
    snapshot: tuple[int, int, bytes] = (0, 0, b"")

    def with_group(self, hard_state: tuple[int, int, int] | None, entries: list[Entry]) -> Log:
        log = list(self.entries)
        for entry in entries:
            log = [old for old in log if old[1] < entry.index]
            log.append((entry.term, entry.index, int(entry.kind), entry.data))
        return Log(log, hard_state or self.hard_state, self.snapshot)

    def compacted(self, snapshot: tuple[int, int, bytes]) -> Log:
        return Log([entry for entry in self.entries if entry[1] > snapshot[0]], self.hard_state, snapshot)


class WalMachine(RuleBasedStateMachine):
    """Writes, faults and restarts in any order.

    `possible` are the contents that the next start may find: those after the last acknowledged write, and those after
    an interrupted one, of which only the term and vote may have become durable.
    """

    @initialize(seed=st.integers(0, 2**32), kills=st.sampled_from((0.0, 0.5, 1.0)))
    def begin(self, seed: int, kills: float) -> None:
        """`kills` is the share of crashes in which only the process dies."""
        self.disk = FaultyDisk(seed)
        self.wal: Wal | None = Wal.create(self.disk, DIRECTORY, b"identity", SEGMENT)
        self.log = Log()
        self.possible = [self.log]
        self.released = 0
        self.term = 1
        self.mishaps, self.losses = 0, 0
        """Those of the disk and of the log at the last start."""
        self.kills = kills

    @rule(
        data=st.data(),
        sizes=st.lists(st.lists(st.sampled_from(SIZES), max_size=3), min_size=1, max_size=3),
        rewrite=st.integers(0, 5),
        cut=CUTS,
    )
    @precondition(lambda self: self.wal is not None)
    def append(self, data: st.DataObject, sizes: list[list[int]], rewrite: int, cut: int | None) -> None:
        """Write several groups together. Some overwrite earlier entries, as after an election."""
        if cut is not None:
            self.disk.cut_power(after=cut)
        groups, log = [], self.log
        for group_sizes in sizes:
            last, floor = self._last(log), max(self.released, log.snapshot[0])
            if rewrite == 0 and last > floor:
                last, rewrite = data.draw(st.integers(floor, last - 1)), 1
                self.term += 1
            entries = [
                Entry(self.term, last + 1 + place, EntryKind.NORMAL, self.disk.rng.randbytes(size))
                for place, size in enumerate(group_sizes)
            ]
            needed = self.term != log.hard_state[0]
            state = (self.term, 7, len(log.entries)) if needed or data.draw(st.booleans()) else None
            log = log.with_group(state, entries)
            assert self.wal is not None
            groups.append(self.wal.encode(state, entries))
        self._write(groups, log)

    def _last(self, log: Log) -> int:
        return log.entries[-1][1] if log.entries else max(self.released, log.snapshot[0])

    @rule(where=st.floats(0, 1), cut=CUTS)
    @precondition(lambda self: self.wal is not None and self.log.entries)
    def compact(self, where: float, cut: int | None) -> None:
        """Log a snapshot of the store."""
        if cut is not None:
            self.disk.cut_power(after=cut)
        term, index, _, _ = self.log.entries[int(where * (len(self.log.entries) - 1))]
        assert self.wal is not None
        snapshot = (index, term, b"members")
        self._write([self.wal.encode(None, (), snapshot=snapshot)], self.log.compacted(snapshot))

    @rule(data=st.data(), cut=CUTS)
    @precondition(lambda self: self.wal is not None)
    def restore(self, data: st.DataObject, cut: int | None) -> None:
        """Log a snapshot from another member, which replaces all entries, even later ones."""
        if cut is not None:
            self.disk.cut_power(after=cut)
        last, floor = self._last(self.log), max(self.released, self.log.snapshot[0])
        index = data.draw(st.integers(floor + 1, max(floor + 1, last + 2)))
        self.term += 1
        snapshot = (index, self.term, b"others")
        entries = [Entry(self.term, index + 1, EntryKind.NORMAL, b"later")] * data.draw(st.integers(0, 1))
        state = (self.term, 7, index)
        assert self.wal is not None
        group = self.wal.encode(state, entries, snapshot=snapshot, restored=True)
        self._write([group], Log([], state, snapshot).with_group(None, entries))

    def _write(self, groups: list[object], log: Log) -> None:
        assert self.wal is not None
        voted = replace(self.log, hard_state=(*log.hard_state[:2], self.log.hard_state[2]))
        self.possible = [self.log, voted, log]
        try:
            self.wal.write(groups)  # type: ignore[arg-type]
        except WalError:
            with pytest.raises(WalError, match="failed earlier"):
                self.wal.write(groups)  # type: ignore[arg-type]
            self.wal = None
        except PowerCut:
            self._crash()
        else:
            self.log = log
            self.possible = [log]

    @rule(
        operation=st.sampled_from(("write", "sync", "create", "rename", "sync_directory")),
        error=st.sampled_from((errno.EIO, errno.ENOSPC)),
        after=st.integers(0, 2),
    )
    def will_fail(self, operation: str, error: int, after: int) -> None:
        self.disk.fail(operation, error, after=after)

    @rule()
    def crash(self) -> None:
        self._crash()

    @rule()
    def kill(self) -> None:
        self.disk.kill()
        self.wal = None

    def _crash(self) -> None:
        if self.disk.rng.random() < self.kills:
            self.disk.kill()
        else:
            self.disk.crash()
        self.wal = None

    @rule(where=st.floats(0, 1), cut=CUTS)
    @precondition(lambda self: self.wal is not None and self.log.entries)
    def release(self, where: float, cut: int | None) -> None:
        """Release a part of the log."""
        if cut is not None:
            self.disk.cut_power(after=cut)
        assert self.wal is not None
        index = self.log.entries[int(where * (len(self.log.entries) - 1))][1]
        try:
            self.wal.release(index)
        except PowerCut:
            self._crash()
        except OSError:
            self.wal = None
        self.released = max(self.released, index)

    @rule(cut=CUTS)
    @precondition(lambda self: self.wal is None)
    def start(self, cut: int | None) -> None:
        """Open the log, which may fail, and compare it with the possible contents."""
        if cut is not None:
            self.disk.cut_power(after=cut)
        try:
            wal, contents = Wal.open(self.disk, DIRECTORY, SEGMENT)
            wal.repair()
        except PowerCut:
            self._crash()
            return
        except OSError:
            self.disk.kill()
            return
        assert contents.identity == b"identity"
        assert contents.losses == self.losses or self.disk.mishaps > self.mishaps, "only processes have crashed"
        assert contents.losses == self.losses or self.disk.torn_log, "the disk has not noticed a torn write"
        self.mishaps, self.losses, self.disk.torn_log = self.disk.mishaps, contents.losses, False
        for log in self.possible:
            if self._equal(contents, log):
                self.wal, self.log, self.possible = wal, log, [log]
                return
        raise AssertionError(f"found {contents}, possible {self.possible}")

    def _equal(self, contents: WalContents, log: Log) -> bool:
        """Return whether the contents match. Released entries may be missing."""
        if (contents.hard_state, contents.snapshot) != (log.hard_state, log.snapshot):
            return False
        found = contents.entries
        unreleased = [entry for entry in log.entries if entry[1] > self.released]
        return found == log.entries[len(log.entries) - len(found) :] and len(found) >= len(unreleased)

    @rule(where=st.floats(0, 1, exclude_max=True), bit=st.integers(0, 7))
    @precondition(lambda self: self.wal is None and len(self.possible) == 1)
    def bits_rot(self, where: float, bit: int) -> None:
        """Flip a bit in acknowledged records: the log is refused and not changed, or the damage is harmless."""
        self.disk.kill()
        # An unfinished segment still has its temporary name, and is not read.
        names = [name for name in self.disk.list(DIRECTORY) if name.endswith(".wal")]
        name = names[int(where * len(names))]
        path = f"{DIRECTORY}/{name}"
        before = self.disk.read(path)
        used = len(before.rstrip(b"\0"))
        at = int(where * len(names) % 1 * used)
        self.disk.flip(path, at, bit)
        damaged = self.disk.read(path)
        try:
            wal, contents = Wal.open(self.disk, DIRECTORY, SEGMENT)
            wal.repair()
        except CorruptLog as refused:
            assert self.disk.read(path) == damaged
            assert name in str(refused)
            self.disk.flip(path, at, bit)
            return
        if not self._equal(contents, self.log):
            # With a damaged marker, the last group looks like a torn write.
            assert contents.repaired
            assert name == names[-1]
            assert at >= used - 40
        self.disk.restore(path, before)

    def teardown(self) -> None:
        if hasattr(self, "disk"):
            self.disk.crash()
            self.wal = None
            self.start(None)
            assert self.wal is not None


def written(seed: int, sizes: Sequence[int]) -> tuple[FaultyDisk, Wal]:
    disk = FaultyDisk(seed)
    wal = Wal.create(disk, DIRECTORY, b"identity", SEGMENT)
    for index, size in enumerate(sizes, 1):
        wal.write([wal.encode((1, 0, 0), [Entry(1, index, EntryKind.NORMAL, b"x" * size)])])
    return disk, wal


@pytest.mark.parametrize("seed", range(30))
def test_a_crash_while_segments_are_removed_leaves_no_gap(seed: int) -> None:
    disk, wal = written(seed, [3000] * 6)
    disk.cut_power(after=seed % 12)
    with contextlib.suppress(PowerCut):
        wal.release(5)
    disk.crash()
    _, contents = Wal.open(disk, DIRECTORY, SEGMENT)
    assert contents.entries[-1].index == 6


def test_segment_headers_keep_the_snapshot_of_removed_segments() -> None:
    disk, wal = written(1, [100] * 3)
    wal.write([wal.encode(None, (), snapshot=(3, 1, b"members"))])
    # The next segment starts before the second snapshot is durable, so its header must contain the first one.
    groups = [wal.encode(None, [Entry(1, 4, EntryKind.NORMAL, bytes(3000))])]
    not_written = wal.encode(None, (), snapshot=(4, 1, b"later"))
    wal.write(groups)
    wal.release(3)
    assert sum(name.endswith(".wal") for name in disk.list(DIRECTORY)) == 1
    disk.kill()
    wal, contents = Wal.open(disk, DIRECTORY, SEGMENT)
    assert contents.snapshot == (3, 1, b"members")
    assert [entry.index for entry in contents.entries] == [4]
    assert not_written.snapshot == (4, 1, b"later")


def test_a_restored_snapshot_removes_later_entries() -> None:
    disk, wal = written(1, [10] * 9)
    wal.write([wal.encode((2, 0, 5), (), snapshot=(5, 2, b"members"), restored=True)])
    disk.kill()
    wal, contents = Wal.open(disk, DIRECTORY, SEGMENT)
    assert contents.entries == []
    wal.repair()
    wal.write([wal.encode(None, [Entry(2, 6, EntryKind.NORMAL, b"")])])
    disk.kill()
    _, contents = Wal.open(disk, DIRECTORY, SEGMENT)
    assert [entry[:2] for entry in contents.entries] == [(2, 6)]
    assert contents.snapshot == (5, 2, b"members")


@pytest.mark.slow
@pytest.mark.parametrize("size", range(0, 512, 8))
def test_a_small_write_torn_between_two_sectors_is_removed(size: int) -> None:
    """Its second sector with the marker is on disk; the first, which it shares with the previous write, is not."""
    for seed in range(6):
        disk, wal = written(seed, [size])
        disk.cut_power(after=1)
        with pytest.raises(PowerCut):
            wal.write([wal.encode(None, [Entry(1, 2, EntryKind.NORMAL, b"y" * 100)])])
        disk.crash()
        _, contents = Wal.open(disk, DIRECTORY, SEGMENT)
        assert [entry.index for entry in contents.entries] in ([1], [1, 2])


LIMITS = settings(
    max_examples=100,
    stateful_step_count=40,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large, HealthCheck.filter_too_much],
)


@pytest.mark.slow
def test_the_log_keeps_all_acknowledged_records() -> None:
    run_state_machine_as_test(WalMachine, settings=LIMITS)


@pytest.mark.soak
def test_the_log_keeps_all_acknowledged_records_soak() -> None:
    run_state_machine_as_test(WalMachine, settings=settings(LIMITS, max_examples=10_000, derandomize=False))
