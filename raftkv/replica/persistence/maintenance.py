"""Long work on the store for operators and for other members: hashes, backups and defragmentation."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import dataclass
from functools import partial

from raftkv import errors
from raftkv.replica.persistence.disk_space import DiskSpace
from raftkv.replica.persistence.reclaimer import Reclaimer
from raftkv.replica.runtime.background import BackgroundJobs, Blocking
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.protocols import Until
from raftkv.replica.runtime.timings import Timings
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.engine import View
from raftkv.store.mvcc import EtcdHash, HistoryHash, hash_as_etcd, hash_history
from raftkv.system.histogram import Histogram


@dataclass(eq=False, repr=False)
class Maintenance:
    """Reads the whole store in the background thread, at moments when it is consistent."""

    state: ReplicatedState
    reclaimer: Reclaimer
    space: DiskSpace
    until: Until
    wait_for_compaction: Callable[[], Awaitable[None]]
    """Waits until the current compaction has removed everything."""
    jobs: BackgroundJobs
    thread: Blocking
    """Runs the long reads."""
    fail_stop: FailStop
    timings: Timings
    clock: Callable[[], float]

    def in_thread[T](self, work: Callable[[], T]) -> asyncio.Future[T]:
        """Run blocking work in the background thread, as `BackgroundJobs.in_thread` does."""
        return self.jobs.in_thread(self.thread, work)

    async def defragment(self) -> tuple[int, int]:
        """Defragment the store, as `Reclaimer.defragment` does."""
        await self.wait_for_compaction()
        return await self.reclaimer.defragment()

    async def settled_view(self) -> View:
        """Return a view of the store between two entries, at a moment when no compaction is in progress.

        The caller closes it.

        Raises:
            Stopped: this member has failed or is closed.
        """
        store = self.state.store

        def take(taken: asyncio.Future[View | None]) -> None:
            if not taken.done():
                taken.set_result(None if store.compacting else store.view())

        def has_ended(taken: asyncio.Future[View | None]) -> bool:
            return taken.done() or self.fail_stop.stopped

        while True:
            await self.wait_for_compaction()
            taken: asyncio.Future[View | None] = asyncio.get_running_loop().create_future()
            self.state.between_entries(partial(take, taken))
            await self.until(partial(has_ended, taken))
            if self.fail_stop.stopped:
                raise errors.Stopped
            if (view := taken.result()) is not None:
                return view
            await asyncio.sleep(0)

    async def hash(self, revision: int) -> HistoryHash:
        """Hash the history up to a revision (0: the newest), after any compaction in progress.

        Raises:
            Compacted: the revision is compacted.
            FutureRev: the revision has not been applied here.
            Stopped: this member has failed or is closed.
        """
        return await self._hash(hash_history, revision, self.timings.hash_kv if revision else self.timings.hash)

    async def etcd_hash(self, revision: int) -> EtcdHash:
        """Hash the history up to a revision as etcd does, with the errors of `hash`.

        Raises:
            StoreDamaged: a value cannot be read, or fails its checksum.
        """
        return await self._hash(hash_as_etcd, revision, self.timings.hash_kv)

    async def _hash[T](self, compute: Callable[[View, int], T], revision: int, seconds: Histogram) -> T:
        self.state.store.check_revision(revision)
        started = self.clock()
        found = await self.read_view(lambda view: compute(view, revision))
        seconds.observe(self.clock() - started)
        return found

    async def read_view[T](self, compute: Callable[[View], T]) -> T:
        """Compute a hash from a `settled_view` in the thread. It waits for no client, so it cannot stall."""
        view = await self.settled_view()

        def work() -> T:
            with closing(view):
                return compute(view)

        with self.space.reading("hash", view.segments):
            return await self.in_thread(work)
