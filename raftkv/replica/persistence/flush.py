"""Flushing the store to disk, one flush at a time.

The state may contain entries that are not in this member's log on disk yet. A flush freezes the state at once, and
writes it only when they are. Snapshots, base backups, rewrites and the compaction of the log all depend on a flush.

The disk may be out of bytes, inodes or quota. A failed flush is then repeated: the log still has the entries, and keeps
them until the store has them durably.

A flush writes several pages and syncs four times, however little has changed. Small changes are therefore deferred:
their flushes are empty, and do only the periodic work that needs no write.
"""

import asyncio
import contextlib
import logging
import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial

from raftkv import errors
from raftkv.replica.runtime.background import BackgroundJobs, Blocking
from raftkv.replica.runtime.disk_monitor import DiskMonitor
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.engine import Backend, Flush
from raftkv.system.disk import FULL_ERRNOS

logger = logging.getLogger(__name__)

FLUSH_BYTES = 8 << 20
"""Size of unflushed records above which a flush is due."""
FLUSH_SECONDS = 2.0
"""Time from the start of one flush until the next is due."""
DEFER_SECONDS = 20.0
"""Time after a flush has written something, during which small changes are deferred."""
DEFER_BYTES = 1 << 20
DEFER_ENTRIES = 1000
"""Size of unflushed records, and number of unflushed entries, below which changes are small. A restart applies them."""
FULL_SECONDS = 0.5
"""Pause before a flush is repeated on a full disk."""
MAX_PENDING_BYTES = 64 << 20
"""Size of unflushed records above which later entries wait for the flush in progress."""


@dataclass(eq=False, repr=False)
class Flusher:
    """Writes snapshots of the replicated state to the store's files.

    Invariants:
    1. At most one flush is in progress.
    2. A flush belongs to the store that was current when its state was frozen.
    3. The store's files are never ahead of the durable log.
    """

    state: ReplicatedState
    when_durable: Callable[[int, Callable[[], None]], None]
    """Calls a function as soon as the log is durable up to an index."""
    on_flushed: Callable[[int], None]
    """Called with the index up to which the store is durable."""
    jobs: BackgroundJobs
    thread: Blocking
    """Writes the files."""
    fail_stop: FailStop
    disk: DiskMonitor
    max_bytes: int
    """The memory for records that wait for a flush. Those of the flush in progress are additional."""
    log_compaction_due: Callable[[int], bool]
    """Returns whether the log would be compacted after a flush at an index."""
    log_fills_disk: Callable[[], bool]
    persist_commit: Callable[[int], None]
    """Makes the log record that an index is committed, which a flush would otherwise show."""
    on_attempt: Callable[[int, int], None]
    """Called in `thread` after each attempt, as `DiskSpace.flush_ended`."""

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self.busy = False
        """Whether a flush is in progress, or waits for the end of an entry."""
        self.completed = 0
        """Number of flushes that have ended."""
        self._writing = False
        """Whether a flush waits for the log or runs in its thread, and has not found the disk full."""
        self._postponed = False
        self._waiters: list[asyncio.Future[None]] = []
        self._after_write: list[Callable[[], None]] = []
        self._began_at = self._loop.time()
        self._defers_until = -math.inf
        self._flushed_index = self._deferred_index = 0
        """The applied index at the last flush that was not deferred, and at the last one that was."""

    def tick(self) -> None:
        """Start the next flush when it is due."""
        backend, index, now = self.state.store.backend, self.state.index, self._loop.time()
        if self.disk.reported.full and backend.files.has_unused and not self.busy:
            # The next flush would close them, but the log could take the reserve before that.
            self.jobs.run(self.thread, backend.files.close_unused, lambda: None)
        if self._postponed or (backend.pending_bytes <= FLUSH_BYTES and now - self._began_at <= FLUSH_SECONDS):
            return
        is_small = backend.pending_bytes < min(DEFER_BYTES, FLUSH_BYTES) and index - self._flushed_index < DEFER_ENTRIES
        may_defer = is_small and now < self._defers_until and not self.busy
        if not may_defer or backend.needs_flush or self.log_compaction_due(index):
            self.begin()
            return
        # Ask for the previous index, which costs no sync if a later entry has recorded it meanwhile.
        self.persist_commit(self._deferred_index)
        self.busy = self._writing = True
        self._began_at, self._deferred_index = now, index
        self._attempt(self._flushed_index, backend, backend.empty_flush())

    @contextlib.contextmanager
    def postponed(self) -> Iterator[None]:
        """Suspend periodic flushes, so that the caller can begin a flush after a particular entry."""
        self._postponed = True
        try:
            yield
        finally:
            self._postponed = False

    def falls_behind(self) -> bool:
        """Return whether applying must pause for the flush in progress, to bound unflushed records and the log.

        It never pauses for a flush that found no room: the NOSPACE alarm, which stops the growth, must be applied.
        At either limit, this starts a flush, because too much could be applied before the next tick.
        """
        backend, fills_disk = self.state.store.backend, self.log_fills_disk()
        can_shrink = fills_disk and self.state.index > self._flushed_index
        if (backend.pending_bytes > self.max_bytes or can_shrink) and not self._postponed:
            self.begin()
        return self._writing and (fills_disk or backend.pending_bytes > min(MAX_PENDING_BYTES, self.max_bytes))

    def after_write(self, wake: Callable[[], None]) -> None:
        """Call `wake` once, when the flush in progress ends or finds the disk full. It may only schedule work."""
        self._after_write.append(wake)

    def begin(self) -> None:
        """Start a flush after the entry that is being applied, unless one is in progress."""
        # Otherwise a tick could start an empty flush, which `flushed` would take for its own.
        self._defers_until = -math.inf
        if not self.busy:
            self.busy = True
            self.state.between_entries(self._write)

    def _write(self) -> None:
        self._began_at = self._loop.time()
        self._writing = True
        applied, backend, flush = self.state.snapshot()
        self._flushed_index = applied
        if flush.size_bytes:
            self._defers_until = self._began_at + DEFER_SECONDS
        self.when_durable(applied, partial(self._attempt, applied, backend, flush))

    def _attempt(self, applied: int, backend: Backend, flush: Flush) -> None:
        if backend is not self.state.store.backend:
            # A snapshot has replaced the store while this flush waited.
            self._end_write()
            self.busy = False
            self._wake()
            return
        # These functions must not form a reference cycle, which would keep the flush's values and files.
        full: list[str] = []

        def write() -> None:
            try:
                flush.write()
            except OSError as error:
                if error.errno not in FULL_ERRNOS:
                    raise
                full.append(str(error))
                self.on_attempt(error.errno, flush.unwritten_bytes)
            else:
                self.on_attempt(0, 0)

        def written() -> None:
            self.disk.store.end()
            self._end_write()
            current = backend is self.state.store.backend
            if full and current:
                logger.error("cannot write the store, retrying in %g s: %s", FULL_SECONDS, full.pop())
                self._wake(errors.NoSpace)
                self._loop.call_later(FULL_SECONDS, self.fail_stop.run, self._attempt, applied, backend, flush)
                return
            self.busy = False
            self.completed += 1
            self._wake()
            if current:
                backend.end_flush(flush)
                self.on_flushed(applied)

        self.disk.flush_began(flush.size_bytes)
        self.jobs.run(self.thread, write, written)

    def _end_write(self) -> None:
        self._writing = False
        while self._after_write:
            self._after_write.pop()()

    def _wake(self, error: type[errors.EtcdError] | None = None) -> None:
        """End every wait for a flush."""
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.done():
                if error is None:
                    waiter.set_result(None)
                else:
                    waiter.set_exception(error())

    def stop(self) -> None:
        """End every wait for a flush with `Stopped`: the member has failed or is closed."""
        self._wake(errors.Stopped)

    async def flushed(self) -> None:
        """Wait until the store holds durably everything that has been applied so far.

        Raises:
            Stopped: this member has failed or is closed.
            NoSpace: the disk is full.
        """
        # A flush in progress started before the latest changes, so wait for the next one as well.
        for _ in range(2 if self.busy else 1):
            if not self.fail_stop.stopped:
                self.begin()
            await self.ended()

    async def ended(self) -> None:
        """Wait for the end of the flush in progress, if there is one, with the errors of `flushed`."""
        if self.fail_stop.stopped:
            raise errors.Stopped
        if self.busy:
            ended: asyncio.Future[None] = self._loop.create_future()
            self._waiters.append(ended)
            await ended
