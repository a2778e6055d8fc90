"""Mutants of watches, leases, locks and the drain."""

import asyncio
from collections.abc import Sequence
from typing import Any

from raftkv.protocol.drain import GO_RETRY_MESSAGE
from raftkv.protocol.status import Code
from raftkv.replica.leases.leases import LeaseManager
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.server.api.lock_queue import QueuePlace
from raftkv.server.interceptors import call_checks, drain
from raftkv.simulation.options import RECORDED_SEEDS
from raftkv.store.lease import Lessor
from raftkv.store.watch import WatchHub, WatchStream, hub
from raftkv.store.watch.history import HistoryBatch
from raftkv.system.resources import UNLIMITED
from tests.simulation.mutants.registry import replaces, searched

# Watches


@searched(seeds=2000, faults="slow-cpu,client-partition", soak=True)
@replaces(WatchHub, "_queue_all_events")
def progress_overtakes_events(original: Any) -> Any:
    """Progress is sent while events are queued (etcd #15220)."""
    return lambda self, stream: True


@searched("I14", seeds=100, faults="isolation", seconds=8, first=RECORDED_SEEDS + 115)
@replaces(WatchStream, "_lacks_only_progress")
def eager_progress_overtakes_events(original: Any) -> Any:
    """After a progress request, new revisions are also reported to watchers that are unsynced or have a backlog."""
    return lambda self, watcher, revision: watcher.next_revision <= revision


@searched("I14", seeds=200, faults="isolation,pause,slow-cpu", first=RECORDED_SEEDS + 36)
@replaces(WatchStream, "_lacks_only_progress")
def eager_progress_precedes_start(original: Any) -> Any:
    """After a progress request, new revisions are also reported to watchers that start in the future."""
    return lambda self, watcher, revision: watcher.start_revision > revision or original(self, watcher, revision)


@searched(seeds=2000, seconds=8, soak=True)
@replaces(WatchHub, "join")
def future_watches_start_early(original: Any) -> Any:
    """A watch that starts at a future revision receives earlier events (etcd #20221)."""
    return lambda self, watcher, start: original(self, watcher, start if start <= self.revision else 0)


@searched(seeds=2000, faults="defragmentation,isolation,crash", soak=True)
@replaces(WatchHub, "store_replaced")
def watches_skip_snapshot(original: Any) -> Any:
    """Watchers do not receive the changes that a snapshot contains (etcd #15271)."""

    def store_replaced(self: WatchHub) -> None:
        self.revision, self._position = self._store.revision, self._store.position

    return store_replaced


@searched(seeds=2000, seconds=8, soak=True)
@replaces(WatchHub, "_cancel_compacted")
def silent_gaps_after_compaction(original: Any) -> Any:
    """A slow watcher continues after the compacted revision instead of being cancelled (etcd #17529)."""

    def cancel_compacted(self: WatchHub, watcher: Any) -> None:
        watcher.next_revision = self._store.compacted_revision

    return cancel_compacted


@searched(seeds=2000, faults="purge", soak=True)
@replaces(HistoryBatch, "__init__")
def compaction_drops_deletions(original: Any) -> Any:
    """A deletion at the compacted revision is missing for watchers that start there (etcd #18089, #19179)."""

    def init(self: HistoryBatch, store: Any, first: int, *arguments: Any) -> None:
        if first == store.compacted_revision < store.revision:
            first += any(not size for *_, size in store.backend.view().sizes(first, first + 1))
        original(self, store, first, *arguments)

    return init


@searched("I14", seeds=40, faults="crash", first=3)
@replaces(hub, "next_batch")
def watch_responses_merge_revisions(original: Any) -> Any:
    """Revisions that are applied together share a response, of which some programs read only the first event."""
    return lambda *arguments: original(*arguments, UNLIMITED)


# Leases and locks


@searched("I16", seeds=100, faults="paused-leader", first=17)
@replaces(LeaseManager, "renew_here")
def renews_without_quorum(original: Any) -> Any:
    """A leader renews leases without confirming that it still leads."""

    async def renew_here(self: LeaseManager, lease_ids: Sequence[int], *, wait_for_log: bool) -> list[int]:
        await self._primary_term()
        for lease_id in lease_ids:
            self.lessor.renew(lease_id)
        leases = [self.store.get(lease_id) for lease_id in lease_ids]
        return [0 if lease is None else lease.ttl for lease in leases]

    return renew_here


@searched("I16", seeds=120, first=7)
@replaces(LeaseManager, "renew_here")
def renews_expired_leases(original: Any) -> Any:
    """The renewal of an expired lease succeeds (etcd PR 20615)."""

    async def renew_here(self: LeaseManager, lease_ids: Sequence[int], *, wait_for_log: bool) -> list[int]:
        return [ttl or 2 for ttl in await original(self, lease_ids, wait_for_log=wait_for_log)]

    return renew_here


@searched(seeds=2000, seconds=8, soak=True)
@replaces(Lessor, "_start_timer")
def new_leaders_do_not_extend_leases(original: Any) -> Any:
    """A new leader ignores renewals that the previous one granted."""

    def take_up(self: Lessor, lease: Any) -> None:
        if lease.id not in self._expiry:
            self._set_expiry(lease.id, self.now() + lease.ttl / 3)

    return take_up


@searched("I27", seeds=40, faults="long-stall", first=2)
@replaces(LeaseManager, "renew_here")
def renewals_wait_for_each_other(original: Any) -> Any:
    """A batch of renewals waits for the log if one of its leases has a checkpoint."""
    return lambda self, lease_ids, wait_for_log: original(self, lease_ids, wait_for_log=True)


@searched("I16", seeds=40)
@replaces(Lessor, "now")
def leases_expire_early(original: Any) -> Any:
    """The clock that expires leases runs a tenth too fast."""
    return lambda self: original(self) * 1.1


@searched(seeds=2000, seconds=8, soak=True)
@replaces(ReplicatedState, "_expire_leases")
def accepts_old_lease_expiries(original: Any) -> Any:
    """An expiry that was proposed by a deposed leader is applied (etcd #15247)."""

    return lambda self, request: self.leases.expire(request.ids, request.grants)


@searched(seeds=2000, seconds=8, soak=True)
@replaces(QueuePlace, "wait")
def locks_for_expired_leases(original: Any) -> Any:
    """A waiting client acquires a lock although its lease has expired (etcd #11456)."""

    async def wait(self: QueuePlace) -> bool:
        await original(self)
        self.revision = self._replica.state.store.revision
        return True

    return wait


# The drain


@searched("I21", seeds=100, faults="partition,pause,stalled-disk", first=RECORDED_SEEDS + 45)
@replaces(call_checks, "with_quorum")
def refuses_proposed_writes(original: Any) -> Any:
    """The wait for a quorum also limits the call itself, so a proposed write gets the refusal that Go repeats."""

    async def with_quorum(leadership: Any, start: Any) -> Any:
        try:
            async with asyncio.timeout(drain.QUORUM_SECONDS):
                await leadership.wait_for_quorum()
                return await start()
        except TimeoutError:
            raise drain.Drained(Code.UNAVAILABLE, GO_RETRY_MESSAGE) from None

    return with_quorum
