"""Long work on the store for operators and for other members: hashes, backups and defragmentation."""

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import closing
from typing import TypeVar

from raftkv.mvcc import EtcdHash, HistoryHash, Store, View, hash_as_etcd, hash_history
from raftkv.replica.background import BackgroundJobs, Blocking
from raftkv.replica.flush import Flusher
from raftkv.replica.snapshot_files import SENDING
from raftkv.replica.timings import Timings

T = TypeVar("T")

BEHIND_SECONDS = 5.0
"""How long a member waits for a revision that it has not applied yet, when it is asked for its hash."""
BEHIND_POLL_SECONDS = 0.02


class Maintenance:
    """Reads the whole store in the background thread, at moments when it is consistent."""

    def __init__(
        self,
        store: Store,
        flusher: Flusher,
        *,
        wait_for_compaction: Callable[[], Awaitable[None]],
        jobs: BackgroundJobs,
        thread: Blocking,
        timings: Timings,
        clock: Callable[[], float],
        data_dir: str,
    ) -> None:
        """`store` is only read. `flusher` is asked to flush it, and to defragment its file."""
        self._store = store
        self._flusher = flusher
        self._wait_for_compaction = wait_for_compaction
        self._jobs = jobs
        self._thread = thread
        self._timings = timings
        self._clock = clock
        self.scratch_dir = os.path.join(data_dir, SENDING)
        """Directory for temporary copies of the store, which is emptied at each start."""

    def in_thread(self, work: Callable[[], T]) -> asyncio.Future[T]:
        """Run blocking work in the background thread, as `BackgroundJobs.in_thread` does."""
        return self._jobs.in_thread(self._thread, work)

    async def wait_for_compaction(self) -> None:
        """Wait until the current compaction has removed everything."""
        await self._wait_for_compaction()

    async def defragment(self) -> tuple[int, int]:
        """Defragment the store, as `Flusher.defragment` does."""
        return await self._flusher.defragment()

    async def settled_view(self) -> View:
        """Return a view of the store once everything applied so far is flushed and no compaction is in progress.

        The caller closes it.

        Raises:
            Stopped: this member has failed or is closed.
            NoSpace: the disk is full.
        """
        store = self._store
        while True:
            while store.compacting:
                await self._wait_for_compaction()
            compacted = store.compacted_revision
            await self._flusher.flushed()
            if store.compacted_revision == compacted:
                return store.backend.view()

    def backed_up(self, seconds: float) -> None:
        """Record how long a complete backup took."""
        self._timings.backup.observe(seconds)

    async def hash(self, revision: int) -> tuple[HistoryHash, int]:
        """Hash the history up to a revision (0: the newest), after any compaction in progress.

        Return what was hashed, and its CRC-32C.

        Raises:
            Compacted: the revision is compacted.
            FutureRev: the revision has not been applied here.
            Stopped: this member has failed or is closed.
        """
        store = self._store
        store.check_revision(revision)
        while store.compacting:
            await self._wait_for_compaction()
        started = self._clock()
        hashed = hash_history(store, revision)
        crc = await self.in_thread(hashed.compute)
        (self._timings.hash_kv if revision else self._timings.hash).observe(self._clock() - started)
        return hashed, crc

    async def hash_once_applied(self, revision: int) -> tuple[HistoryHash, int]:
        """Like `hash`, for a revision that another member has applied and this one may be about to apply."""
        deadline = asyncio.get_running_loop().time() + BEHIND_SECONDS
        while self._store.revision < revision and asyncio.get_running_loop().time() < deadline:
            await asyncio.sleep(BEHIND_POLL_SECONDS)
        return await self.hash(revision)

    async def etcd_hash(self, revision: int) -> EtcdHash:
        """Hash the history up to a revision as etcd does, with the errors of `hash` and `settled_view`."""
        self._store.check_revision(revision)
        started = self._clock()
        view = await self.settled_view()

        def compute() -> EtcdHash:
            with closing(view):
                return hash_as_etcd(view, revision)

        found = await self.in_thread(compute)
        self._timings.hash_kv.observe(self._clock() - started)
        return found
