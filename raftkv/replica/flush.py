"""Flushing the store to disk, one flush at a time, and defragmentation between two flushes.

The disk may be full. A failed flush is then repeated: the log still has the entries, and keeps them until the store has
them durably.
"""

import asyncio
import errno
import logging
import os
from functools import partial
from typing import TYPE_CHECKING

from raftkv import errors
from raftkv.mvcc import Backend
from raftkv.raft import RaftNode, SnapshotMetadata
from raftkv.replica.background import Work
from raftkv.replica.ports import ReplicaOptions
from raftkv.replica.snapshot_files import SENDING

if TYPE_CHECKING:
    from raftkv.replica.replica import Replica

logger = logging.getLogger(__name__)

FLUSH_BYTES = 8 << 20
FLUSH_SECONDS = 2.0
FULL_SECONDS = 0.5
"""Pause before a flush is repeated on a full disk."""


class Flusher:
    """Writes the store of a member to disk.

    Invariants:
    1. At most one flush or defragmentation is in progress. No flush starts until the defragmented copy has replaced the
       file or has been discarded.
    2. A flush belongs to the store that was current when it started.
    """

    def __init__(self, replica: "Replica") -> None:
        self._replica = replica
        self._loop = asyncio.get_running_loop()
        self.busy = False
        """Whether a flush or a defragmentation is in progress."""
        self._waiters: list[asyncio.Future[None]] = []
        self._defragmentation: asyncio.Task[tuple[int, int]] | None = None
        self._began_at = self._loop.time()

    def tick(self) -> None:
        """Start the next flush when it is due."""
        pending = self._replica.store.backend.pending_bytes
        if pending > FLUSH_BYTES or self._loop.time() - self._began_at > FLUSH_SECONDS:
            self.begin()

    def begin(self) -> None:
        """Start a flush, unless one is in progress or nothing has changed."""
        if self.busy:
            return
        self._began_at = self._loop.time()
        replica = self._replica
        flush = replica.store.begin_flush()
        if flush is None:
            return
        applied, backend = replica.applier.index, replica.store.backend
        full: list[OSError] = []

        def write() -> None:
            try:
                flush.write()
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                full.append(error)

        def written() -> None:
            replica.disk.store.end()
            if full:
                logger.error("cannot write the store, retrying in %g s: %s", FULL_SECONDS, full.pop())
                self._wake(errors.NoSpace)
                self._loop.call_later(FULL_SECONDS, again)
                return
            backend.end_flush(flush)
            self._end(backend)
            if backend is replica.store.backend:
                replica.store_flushed(applied)

        def again() -> None:
            if not replica.stopped:
                attempt()

        def attempt() -> None:
            replica.disk.flush_began(flush.size_bytes)
            replica.jobs.run(replica.ports.flush_thread, write, written)

        self.busy = True
        attempt()

    def _end(self, backend: Backend) -> None:
        """End the flush or defragmentation of a store. If a snapshot has replaced the store, close it."""
        self.busy = False
        self._wake()
        if backend is not self._replica.store.backend:
            self.close_replaced(backend)

    def close_replaced(self, backend: Backend) -> None:
        """Close a store once the background thread no longer uses it."""
        self._replica.jobs.run(self._replica.ports.background_thread, backend.close, lambda: None)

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
            if self._replica.stopped:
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
        replica, backend, data_dir = self._replica, self._replica.store.backend, self._replica.options.data_dir
        before, started = backend.size_bytes, self._loop.time()
        try:
            copied = await replica.aside(partial(backend.copy_compacted, os.path.join(data_dir, SENDING)))
            if replica.installing or backend is not replica.store.backend:
                # A snapshot from the leader is replacing the store.
                await replica.aside(partial(backend.discard_copy, copied))
                raise errors.Stopped
            await self._settle(backend.switch_to(copied, os.path.join(data_dir, "store")))
            replica.timings.defragment.observe(self._loop.time() - started)
        finally:
            self._end(backend)
        logger.info("defragmented the store: %d bytes before, %d now", before, backend.size_bytes)
        return before, backend.size_bytes

    async def _settle(self, settle: Work) -> None:
        """Make the new file durable. The member already uses it, and must stop if this fails."""
        try:
            await self._replica.aside(settle)
        except Exception as error:
            self._replica.fail(error)
            raise


LOG_BYTES = 128 << 20
"""Growth of the log after which it is compacted, however few entries it holds."""
KEPT_BYTES = 32 << 20
HELD_BYTES = 512 << 20


class LogRetention:
    """Decides when the log is compacted and how much of it stays.

    Entries that the store holds durably can be dropped. This happens in large steps, because each one is expensive, and
    some entries always stay: sending them to a follower that was briefly unreachable is cheaper than sending the whole
    store.
    """

    def __init__(self, node: RaftNode, options: ReplicaOptions) -> None:
        self._node = node
        self._snapshot_count = options.snapshot_count
        self._catch_up_entries = options.catch_up_entries
        self._grown_bytes = 0

    def logged(self, size_bytes: int) -> None:
        """Record that the log has grown."""
        self._grown_bytes += size_bytes

    def point(self, durable_index: int, *, disk_full: bool, sending: bool) -> SnapshotMetadata | None:
        """Return the point to compact to, given that the store is durable up to `durable_index`; None: not yet.

        The log is compacted when it holds `snapshot_count` entries more than the `catch_up_entries` that always stay.
        On a nearly full disk, only these stay. While a follower is being sent a snapshot, the log is kept up to
        `HELD_BYTES`.
        """
        node = self._node
        entries = durable_index - node.log.snapshot_index
        few = entries < self._snapshot_count + self._catch_up_entries and self._grown_bytes < LOG_BYTES
        if entries <= 0 or (few and not (disk_full and entries > self._catch_up_entries)):
            return None
        if sending and self._grown_bytes < HELD_BYTES:
            return None
        point = node.snapshot_point(durable_index, max_entries=self._catch_up_entries, max_bytes=KEPT_BYTES)
        if point.index <= node.log.snapshot_index:
            return None
        self._grown_bytes = 0
        return point
