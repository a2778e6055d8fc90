"""Persists each Ready with group commit, and then advances it.

Everything that arrives during a write becomes the next write, with one fsync. Votes and acknowledgements are sent after
that fsync. The log's thread sees only the encoded records, which it owns.
"""

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from raftkv.raft import Message, RaftNode, Ready, SnapshotMetadata
from raftkv.replica.driver.log_retention import LogRetention
from raftkv.replica.runtime.background import BackgroundJobs, Blocking, Work
from raftkv.replica.runtime.disk_monitor import WriteTimer
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.wakeup import Wakeup
from raftkv.replica.state.membership import encode_conf_state
from raftkv.store.wal import Log, RecordGroup
from raftkv.system.failpoints import failpoint

logger = logging.getLogger(__name__)

LONG_QUEUE: Final = 256
"""Length of the queue beyond which a Ready is dropped if it has only messages. The leader probes a lagging follower in
every ReadIndex round, so a stalled log would otherwise keep a response for each. Raft repeats what is lost."""

type Unsynced = tuple[Ready | SnapshotMetadata, RecordGroup | None]
"""A Ready, or a point up to which the log will be compacted, and its records if it has any."""


class _Installation(NamedTuple):
    move_into_place: Work
    then: Callable[[], None]


@dataclass(eq=False, repr=False)
class LogWriter:
    """The only writer of a member's log.

    Invariants:
    1. `_unsynced` holds the Readys whose write has not started, oldest first, and between them the points up to which
       the log will be compacted. Readys are advanced in that order. Each has records, or messages that must wait.
    2. At most one write is in progress.
    3. Nothing is advanced or sent after the member has stopped.
    """

    node: RaftNode
    wal: Log
    retention: LogRetention
    send: Callable[[Sequence[Message]], None]
    """Sends Raft messages to other members."""
    jobs: BackgroundJobs
    thread: Blocking
    """Writes the log."""
    fail_stop: FailStop
    wakeup: Wakeup
    timer: WriteTimer
    clock: Callable[[], float]
    on_synced: Callable[[float], None]
    """Called with the duration of each write (seconds)."""
    on_compacted: Callable[[int], None]
    """Called with the last index that was dropped from the log."""
    on_retired: Callable[[], None]
    """Called when the log has retired segments."""
    take_identity_suffix: Callable[[], bytes] = bytes
    """Returns bytes to append to the log's identity with the next Ready, usually none."""
    reserve_bytes: Callable[[], int] = int
    """Returns the disk space that must stay free for puts to be accepted. Called in `thread`."""

    def __post_init__(self) -> None:
        self._unsynced: list[Unsynced] = []
        self._installation: _Installation | None = None
        self._started_at = 0.0
        self._waiting: list[tuple[int, Callable[[], None]]] = []
        """The calls of `when_durable` that wait."""
        self._final_index = 0
        """Index up to which `finish` has made the log durable. The node does not learn of that."""
        self.writing = False
        """Whether a write is in progress."""

    def add(self, ready: Ready) -> None:
        """Queue a Ready for the next `sync`, if it has something to persist or to send afterwards."""
        suffix = self.take_identity_suffix()
        group = self._encode(ready, suffix) if ready.must_sync or suffix else None
        if group is not None or (ready.messages_after_persist and len(self._unsynced) < LONG_QUEUE):
            self._unsynced.append((ready, group))

    def expect_snapshot(self, move_into_place: Work, then: Callable[[], None]) -> None:
        """Prepare for a Ready with a snapshot.

        Once the log has recorded it, `move_into_place` runs in the log's thread. `then` runs in the event loop before
        the Ready is advanced.
        """
        self._installation = _Installation(move_into_place, then)

    def compact(self, durable_index: int, *, disk_full: bool, sending: bool) -> None:
        """Compact the log if it has grown enough. The arguments are those of `LogRetention.point`."""
        if self.fail_stop.closed:
            return
        point = self.retention.point(durable_index, disk_full=disk_full, sending=sending)
        if point is not None:
            self._unsynced.append((point, self.wal.encode(None, (), snapshot=_recorded(point))))
            self.wakeup.set()

    def sync(self) -> bool:
        """Start to write everything that is queued, unless a write is in progress.

        Return True if the queued Readys needed no write and have been advanced, so that Raft may have another one.
        """
        if self.writing or not self._unsynced:
            return False
        batch, self._unsynced = self._unsynced, []
        groups = [group for _, group in batch if group is not None]
        if not groups:
            self._persisted(batch)
            return True
        self.writing = True
        self.timer.begin()
        self._started_at = self.clock()
        installs = any(isinstance(ready, Ready) and ready.snapshot is not None for ready, _ in batch)
        move = self._installation.move_into_place if installs and self._installation is not None else None
        self.jobs.run(self.thread, partial(self._write, groups, move), partial(self._written, batch))
        return False

    def when_durable(self, index: int, then: Callable[[], None]) -> None:
        """Call `then` as soon as the committed entry at `index` is durable here, or a snapshot that contains it."""
        if index <= max(self.node.log.durable, self._final_index):
            then()
        else:
            self._waiting.append((index, then))

    def finish(self, applied: int) -> None:
        """Start a last write if the log is not durable up to `applied`. The member has stopped, and no job runs.

        Nothing is written after a failed write, or while a snapshot is being installed.
        """
        if applied <= self.node.log.durable or self.writing or self.node.installing:
            return

        def written() -> None:
            self._final_index = applied
            self._release_waiting()

        batch, self._unsynced = self._unsynced, []
        if groups := [group for _, group in batch if group is not None]:
            self.writing = True
            self.jobs.run(self.thread, partial(self._write, groups, None), written)
        else:
            written()

    def _release_waiting(self) -> None:
        waiting, self._waiting = self._waiting, []
        for index, then in waiting:
            self.when_durable(index, then)

    def _encode(self, ready: Ready, identity_suffix: bytes) -> RecordGroup:
        state = ready.hard_state
        group = self.wal.encode(
            None if state is None else (state.term, state.voted_for, state.commit),
            ready.entries,
            snapshot=None if ready.snapshot is None else _recorded(ready.snapshot),
            restored=ready.snapshot is not None,
            recovered=state is not None and not state.recovering,
            identity_suffix=identity_suffix,
        )
        self.retention.logged(len(group.records))
        return group

    def _write(self, groups: list[RecordGroup], move_into_place: Work | None) -> None:
        """Write to the log, and then replace the store if the log has recorded a snapshot. Runs in a thread."""
        self.wal.write(groups, self.reserve_bytes)
        if move_into_place is not None:
            move_into_place()

    def _written(self, batch: list[Unsynced]) -> None:
        self.on_synced(self.clock() - self._started_at)
        self.writing = False
        self.timer.end()
        if not self.fail_stop.stopped:
            self._persisted(batch)
            self.wakeup.run()

    def _persisted(self, batch: list[Unsynced]) -> None:
        for ready, _ in batch:
            if isinstance(ready, SnapshotMetadata):
                self._drop_entries(ready.index)
                continue
            if ready.snapshot is not None:
                assert self._installation is not None
                then = self._installation.then
                self._installation = None
                then()
            self.node.advance(ready)
            if ready.messages_after_persist:
                self.send(ready.messages_after_persist)
        if self._waiting:
            self._release_waiting()

    def _drop_entries(self, index: int) -> None:
        failpoint("log-point-recorded")
        self.node.compact(index)
        self.on_compacted(index)
        logger.info("compacted the log up to %d", index)
        retired: list[bool] = []

        def released() -> None:
            if retired[0]:
                self.on_retired()

        self.jobs.run(self.thread, lambda: retired.append(self.wal.release(index)), released)


def _recorded(point: SnapshotMetadata) -> tuple[int, int, bytes]:
    return point.index, point.term, encode_conf_state(point.conf_state)
