"""Flushing the store to disk, one flush at a time, and defragmentation between two flushes.

The disk may be full. A failed flush is then repeated: the log still has the entries, and keeps them until the store has
them durably.
"""

import asyncio
import errno
import logging
import os
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from raftkv import errors
from raftkv.mvcc import Backend
from raftkv.replica.background import BackgroundJobs, Blocking, Work
from raftkv.replica.disk_monitor import DiskMonitor
from raftkv.replica.lifecycle import Lifecycle
from raftkv.replica.snapshot_files import SENDING
from raftkv.replica.state import ReplicatedState
from raftkv.replica.timings import Timings

T = TypeVar("T")

logger = logging.getLogger(__name__)

FLUSH_BYTES = 8 << 20
FLUSH_SECONDS = 2.0
FULL_SECONDS = 0.5
"""Pause before a flush is repeated on a full disk."""


class Flusher:
    """Writes snapshots of the replicated state to the store's file.

    Invariants:
    1. At most one flush or defragmentation is in progress. No flush starts until the defragmented copy has replaced the
       file or has been discarded.
    2. A flush belongs to the store that was current when it started.
    """

    def __init__(
        self,
        state: ReplicatedState,
        *,
        installing: Callable[[], bool],
        on_flushed: Callable[[int], None],
        jobs: BackgroundJobs,
        flush_thread: Blocking,
        background_thread: Blocking,
        lifecycle: Lifecycle,
        disk: DiskMonitor,
        timings: Timings,
        data_dir: str,
    ) -> None:
        """`installing` returns whether a received snapshot is replacing the store. `on_flushed` gets the index up to
        which the store is durable."""
        self._state = state
        self._installing = installing
        self._on_flushed = on_flushed
        self._jobs = jobs
        self._flush_thread = flush_thread
        self._background_thread = background_thread
        self._lifecycle = lifecycle
        self._disk = disk
        self._timings = timings
        self._data_dir = data_dir
        self._loop = asyncio.get_running_loop()
        self.busy = False
        """Whether a flush or a defragmentation is in progress."""
        self._waiters: list[asyncio.Future[None]] = []
        self._defragmentation: asyncio.Task[tuple[int, int]] | None = None
        self._began_at = self._loop.time()

    def tick(self) -> None:
        """Start the next flush when it is due."""
        pending = self._state.store.backend.pending_bytes
        if pending > FLUSH_BYTES or self._loop.time() - self._began_at > FLUSH_SECONDS:
            self.begin()

    def begin(self) -> None:
        """Start a flush, unless one is in progress or nothing has changed."""
        if self.busy:
            return
        self._began_at = self._loop.time()
        snapshot = self._state.snapshot()
        if snapshot is None:
            return
        applied, backend, flush = snapshot
        full: list[OSError] = []

        def write() -> None:
            try:
                flush.write()
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                full.append(error)

        def written() -> None:
            self._disk.store.end()
            if full:
                logger.error("cannot write the store, retrying in %g s: %s", FULL_SECONDS, full.pop())
                self._wake(errors.NoSpace)
                self._loop.call_later(FULL_SECONDS, again)
                return
            backend.end_flush(flush)
            self._end(backend)
            if backend is self._state.store.backend:
                self._on_flushed(applied)

        def again() -> None:
            if not self._lifecycle.stopped:
                attempt()

        def attempt() -> None:
            self._disk.flush_began(flush.size_bytes)
            self._jobs.run(self._flush_thread, write, written)

        self.busy = True
        attempt()

    def _end(self, backend: Backend) -> None:
        """End the flush or defragmentation of a store. If a snapshot has replaced the store, close it."""
        self.busy = False
        self._wake()
        if backend is not self._state.store.backend:
            self._close(backend)

    def release(self, backend: Backend) -> None:
        """Close a store that a snapshot has replaced: now, or after the flush or defragmentation in progress."""
        if not self.busy:
            self._close(backend)

    def _close(self, backend: Backend) -> None:
        """Close a store once the background thread no longer uses it."""
        self._jobs.run(self._background_thread, backend.close, lambda: None)

    def _aside(self, work: Callable[[], T]) -> asyncio.Future[T]:
        return self._jobs.in_thread(self._background_thread, work)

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
        """End every wait for a flush with `Stopped`: the member has failed."""
        self._wake(errors.Stopped)

    async def flushed(self) -> None:
        """Wait until the store holds durably everything that has been applied so far.

        Raises:
            Stopped: this member has failed or is closed.
            NoSpace: the disk is full.
        """
        # A flush in progress started before the latest changes, so wait for the next one as well.
        for _ in range(2 if self.busy else 1):
            if self._lifecycle.stopped:
                raise errors.Stopped
            self.begin()
            if self.busy:
                ended: asyncio.Future[None] = self._loop.create_future()
                self._waiters.append(ended)
                await ended

    @property
    def defragmenting(self) -> bool:
        """Whether a defragmentation was requested or is in progress."""
        return self._defragmentation is not None

    async def defragment(self) -> tuple[int, int]:
        """Replace the store's file with a compact copy while this member keeps serving. Return its size before and
        after (bytes).

        Raises:
            Stopped: this member has failed or is closed.
            NoSpace: the disk is full.
            OSError, lmdb.Error: the copy failed, for example for lack of space; nothing has changed.
        """
        if self._defragmentation is None:
            self._defragmentation = self._loop.create_task(self._defragment())
            self._defragmentation.add_done_callback(self._defragmented)
        # The caller may be cancelled, but the copy must be completed or discarded.
        return await asyncio.shield(self._defragmentation)

    def _defragmented(self, task: asyncio.Task[tuple[int, int]]) -> None:
        self._defragmentation = None
        if not task.cancelled() and (error := task.exception()) is not None:
            logger.warning("could not defragment the store: %s", error)

    async def _defragment(self) -> tuple[int, int]:
        await self.flushed()
        while self.busy:
            await self.flushed()
        # No flush starts during the copy: changes stay in memory and in the log.
        self.busy = True
        backend, data_dir = self._state.store.backend, self._data_dir
        before, started = backend.size_bytes, self._loop.time()
        try:
            copied = await self._aside(partial(backend.copy_compacted, os.path.join(data_dir, SENDING)))
            if self._installing() or backend is not self._state.store.backend:
                # A snapshot from the leader is replacing the store.
                await self._aside(partial(backend.discard_copy, copied))
                raise errors.Stopped
            await self._settle(backend.switch_to(copied, os.path.join(data_dir, "store")))
            self._timings.defragment.observe(self._loop.time() - started)
        finally:
            self._end(backend)
        logger.info("defragmented the store: %d bytes before, %d now", before, backend.size_bytes)
        return before, backend.size_bytes

    async def _settle(self, settle: Work) -> None:
        """Make the new file durable. The member already uses it, and must stop if this fails."""
        try:
            await self._aside(settle)
        except Exception as error:
            self._lifecycle.fail(error)
            raise
