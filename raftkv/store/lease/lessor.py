"""The leader's clock for leases.

Only the primary keeps time: the leader, once it has applied an entry of its own term. By then it knows every renewal
that earlier leaders confirmed to a client. Times are seconds of the lease clock. A new primary continues it from the
last reading in the log, so it never runs ahead of real time.

A lease never expires early. A new primary gives every lease the time that is left according to the log, counted from
now, plus an election timeout. A renewal counts at least from the moment it was requested, and is confirmed to the
client only after leadership was confirmed later than that, so every later primary is elected after it. Expiries and
checkpoints that a primary proposes are void in any other term.

A lease does not live forever either. In etcd, without checkpoints, each election restores the full time of every lease.
Here the primary logs the deadline of a lease that has not been renewed for a while, and from then on only the clock.
The first renewal after that resets the deadline before it is confirmed.

Expiries and checkpoints are scheduled in two lazy heaps: a renewal does not change them, and an entry that comes due
too early is put back. Each call handles a limited number of entries, because a hundred thousand renewed leases may
become due together. Entries of revoked leases stay until they are due, or until they outnumber the others. A new
primary starts the timers of its leases in batches, or when a lease is used; the lease's time counts from then.
"""

import heapq
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Protocol

from raftkv.load.tasks import SORT_COST, Ranking, Task, batches
from raftkv.store.lease.store import Lease, LeaseStore

LONGEST_CHECKPOINT_SECONDS = 60.0
"""Maximum time without a renewal before a checkpoint, and the interval at which the clock is logged afterwards."""
LATENESS_SECONDS = 3.0
"""Minimum time by which a renewal after half of the TTL may be late without causing a checkpoint."""
SHORTEST_CHECKPOINTED_TTL = 12
"""TTL (seconds) below which a checkpoint would come too shortly before the expiry to be worth an entry."""
ALIGNED_CHECKPOINT_SECONDS = 20.0
"""Interval at which the checkpoints of long leases are taken together. Spread over time, they would cost an entry in
each tick, and a write of the store in each flush."""
LOOK_LEASES = 500
"""Default number of heap entries handled per call, which takes a few milliseconds."""
OUTDATED = 1000
"""Outdated entries that a heap may hold in addition to one per lease."""

type Due = tuple[float, int]
"""A time, and the lease to look at then."""


def checkpoint_interval(ttl: int) -> float:
    """Return the seconds without a renewal after which a lease gets a checkpoint; 0: never.

    Clients renew after a third or half of the TTL, so an active lease needs no checkpoints unless its TTL is long.
    """
    if ttl < SHORTEST_CHECKPOINTED_TTL:
        return 0.0
    return min(max(ttl * 2 / 3, ttl / 2 + LATENESS_SECONDS), LONGEST_CHECKPOINT_SECONDS)


class ClockKeeper(Protocol):
    """Carries the lease clock from one process to the next (docs/design.md#leases)."""

    def resume(self, term: int) -> tuple[float, float]:
        """Return a reading that the previous primary has reached, and seconds that have passed since its last one.

        Both are 0 if they are unknown. `term` is that of the new primary.
        """

    def record(self, term: int, reading: float) -> None:
        """Note a reading of the primary, before a grant or a renewal counts from it."""


class Lessor:
    """Keeps the time of leases while this member is primary.

    Invariants:
    1. While `term` is 0, there are no timers. Otherwise every lease has an expiry or is in `_not_started`.
    2. A lease with an expiry has an entry in `_expiries` at or before it, or is in `_expiring`.
    3. `_pending_checkpoints` counts the checkpoints of a lease that were proposed, but neither applied nor refused.
    """

    def __init__(self, *, clock: Callable[[], float], slack_seconds: float) -> None:
        """`clock` is monotonic. `slack_seconds` is the election timeout, which a new primary adds to each lease."""
        self._leases: Mapping[int, Lease] = {}
        """All leases by ID; empty unless this member is primary."""
        self._clock = clock
        self._slack = slack_seconds
        self.term = 0
        self.keeper: ClockKeeper | None = None
        """With a keeper, a new primary also gives no more time to a lease that is past its deadline."""
        self._skipped = 0.0
        """Seconds that count between the previous primary and this one."""
        self._last_reading = 0.0
        self._time = 0.0
        self._not_started: list[int] = []
        self._expiry: dict[int, float] = {}
        self._expiries: list[Due] = []
        self._expiring: set[int] = set()
        self._checkpoints: list[Due] = []
        self._pending_checkpoints: dict[int, tuple[int, float]] = {}
        """Their number for each lease, and the time of the newest."""
        self._store: LeaseStore | None = None
        self._frozen = False
        self.checkpoints_paused = False
        """Set while the log is slow. A checkpoint would make the next renewal wait for it."""

    def promote(self, term: int, store: LeaseStore) -> None:
        """Become primary, as the leader of a term that has applied all earlier entries. `start_timers` must follow.

        `store` is the one that this lessor observes.
        """
        self.demote()
        self.term, self._leases, self._store = term, store.leases, store
        self._last_reading, self._time = self._clock(), float(store.clock)
        if self.keeper is not None:
            reading, self._skipped = self.keeper.resume(term)
            self._time = max(self._time, reading) + self._skipped
            # The run may end before the first tick. Without a record of this term, the time after it would not count.
            self.keeper.record(term, self._time)
        self._not_started = list(store.leases)

    def start_timers(self, limit: int) -> bool:
        """Start the timers of up to `limit` leases, and return whether others are left."""
        for _ in range(min(limit, len(self._not_started))):
            lease = self._leases.get(self._not_started.pop())
            if lease is not None:
                self._start_timer(lease)
        return bool(self._not_started)

    def _start_timer(self, lease: Lease) -> None:
        if lease.id not in self._expiry:
            now = self.now()
            self._set_expiry(lease.id, now + self._inherited_seconds(lease, now))
            self._schedule_checkpoint(lease)

    def _inherited_seconds(self, lease: Lease, now: float) -> float:
        """Return the time that a new primary gives to a lease."""
        if self.keeper is None:
            return (lease.remaining_ttl(int(now)) or lease.ttl) + self._slack
        left = lease.deadline - now if lease.deadline else lease.ttl - self._skipped
        # With slack, an overdue lease would outlast any number of short runs.
        return left + self._slack if left > 0 else 0.0

    def demote(self) -> None:
        """Stop all timers: another member is the primary now."""
        self.term, self._leases = 0, {}
        self._not_started, self._expiry, self._expiries, self._expiring = [], {}, [], set()
        self._checkpoints, self._pending_checkpoints = [], {}

    def set_frozen(self, *, frozen: bool) -> None:
        """Stop the time while no client may renew, or let it continue. Nothing is due meanwhile."""
        self.now()
        self._frozen = frozen

    def now(self) -> float:
        """Return the time for leases (seconds). It excludes pauses of this process, when no client could renew."""
        reading = self._clock()
        if not self._frozen:
            self._time += min(reading - self._last_reading, self._slack)
        self._last_reading = reading
        if self.keeper is not None and self.term:
            self.keeper.record(self.term, self._time)
        return self._time

    # `LeaseObserver`: called by the store when an entry is applied

    def granted(self, lease: Lease) -> None:
        """Start the timer of a new lease, if this member is primary."""
        if self.term:
            self._set_expiry(lease.id, self.now() + lease.ttl)
            self._schedule_checkpoint(lease)

    def revoked(self, lease_id: int) -> None:
        """Drop the timer of a lease that was revoked or has expired."""
        self._expiry.pop(lease_id, None)
        self._expiring.discard(lease_id)
        self._pending_checkpoints.pop(lease_id, None)
        self._prune()

    def _prune(self) -> None:
        """Rebuild a heap with too many outdated entries: a lease may be revoked years before its time."""
        limit = 2 * len(self._expiry) + OUTDATED
        if len(self._expiries) > limit:
            self._expiries = [(expiry, lease_id) for lease_id, expiry in self._expiry.items()]
            heapq.heapify(self._expiries)
        if len(self._checkpoints) > limit:
            self._checkpoints = []
            self.checkpoints_failed(self._expiry)

    def checkpointed(self, lease: Lease) -> None:
        """Record an applied checkpoint, or schedule the next one after a reset."""
        if lease.deadline:
            self._end_pending(lease.id)
        else:
            self._schedule_checkpoint(lease)

    def _end_pending(self, lease_id: int) -> None:
        count, taken_at = self._pending_checkpoints.pop(lease_id, (0, 0.0))
        if count > 1:
            self._pending_checkpoints[lease_id] = count - 1, taken_at

    def _count_pending(self, lease_id: int) -> int:
        """Return the number of checkpoints of a lease that may still be applied."""
        count, taken_at = self._pending_checkpoints.get(lease_id, (0, 0.0))
        # These entries keep their order, so a later clock in the log proves that the missing ones were dropped.
        return 0 if self._store is None or self._store.clock > taken_at else count

    # Renewals

    def renew(self, lease_id: int) -> bool:
        """Extend a lease to its full time from now, unless it is expiring. This never shortens it.

        Return whether an applied or pending checkpoint records a shorter time, which a new leader would use. In that
        case a checkpoint of 0 must be applied before the renewal is confirmed to the client.
        """
        lease = self._leases.get(lease_id)
        if lease is None or lease_id in self._expiring:
            return False
        self._start_timer(lease)
        self._expiry[lease_id] = max(self._expiry[lease_id], self.now() + lease.ttl)
        return bool(lease.deadline or self._count_pending(lease_id))

    def is_expiring(self, lease_id: int) -> bool:
        """Return whether `take_expired` has selected the lease for revocation. It can then no longer be renewed."""
        return lease_id in self._expiring

    def remaining(self, lease: Lease) -> float:
        """Return the seconds left, at least 0. Only for the primary."""
        self._start_timer(lease)
        return max(0.0, self._expiry[lease.id] - self.now())

    def soonest_first(self, lease_ids: Iterable[int]) -> Task[Ranking[tuple[float, int]]]:
        """Return (expiry, ID) for each lease, sorted by expiry, or by ID if this member is not primary.

        `lease_ids` is copied in the task's first step.
        """
        ranking = Ranking[tuple[float, int]]()
        ids, expiry = list(lease_ids), self._expiry.copy()
        for some in batches(ids):
            ranking.add([(expiry.get(lease_id, math.inf), lease_id) for lease_id in some])
            yield SORT_COST * len(some)
        return ranking

    def postpone_renewed(self) -> None:
        """Reschedule the first entries of both heaps if they are due, but their leases have been renewed since."""
        if not self.term:
            return
        now = self.now()
        for heap in (self._expiries, self._checkpoints):
            for _ in range(LOOK_LEASES):
                if not heap:
                    break
                scheduled, lease_id = heap[0]
                if scheduled > now or (lease := self._leases.get(lease_id)) is None:
                    break
                due = self._expiry[lease.id] if heap is self._expiries else self._checkpoint_due(lease)
                if due <= now:
                    break
                heapq.heapreplace(heap, (due, lease.id))

    def has_due(self, due_at: float = math.inf) -> bool:
        """Return whether `take_expired` or `take_checkpoints` has something to do that was due by `due_at`."""
        now = min(self.now(), due_at) if self.term else 0.0
        heaps = [self._expiries] if self.checkpoints_paused else [self._expiries, self._checkpoints]
        if self._frozen:
            return False
        for heap in heaps:
            if heap:
                scheduled, _lease_id = heap[0]
                if scheduled <= now:
                    return True
        return False

    # Expiry

    def take_expired(self, max_keys: int, looks: int = LOOK_LEASES, due_at: float = math.inf) -> list[int]:
        """Return expired leases to be revoked, with up to `max_keys` keys in total, or a single larger lease.

        Examine at most `looks` heap entries. Leave the leases that expired after `due_at`, an earlier result of `now`.
        """
        if not self.term:
            return []
        now, size, taken = min(self.now(), due_at), 0, list[int]()
        for _ in range(looks):
            if not self._expiries:
                break
            scheduled, lease_id = self._expiries[0]
            if scheduled > now:
                break
            lease = self._leases.get(lease_id)
            if lease is None:
                heapq.heappop(self._expiries)
                continue
            expiry = self._expiry[lease_id]
            if expiry > now:
                heapq.heapreplace(self._expiries, (expiry, lease_id))
                continue
            # The revocation itself counts as one key.
            size += 1 + len(lease.keys)
            if taken and size > max_keys:
                break
            heapq.heappop(self._expiries)
            self._expiring.add(lease_id)
            taken.append(lease_id)
        return taken

    def revocations_failed(self, lease_ids: Iterable[int]) -> None:
        """Make `take_expired` return these leases again, because the outcome of their revocation is unknown.

        They still cannot be renewed, because the first revocation may yet be applied.
        """
        for lease_id in lease_ids:
            if lease_id in self._expiring:
                heapq.heappush(self._expiries, (self._expiry[lease_id], lease_id))

    # Checkpoints

    def clock_is_due(self, store: LeaseStore) -> bool:
        """Return whether the clock must be logged, even if no lease needs a new checkpoint."""
        return bool(self.term and store.checkpointed) and self.now() >= store.clock + LONGEST_CHECKPOINT_SECONDS

    def take_checkpoints(self, limit: int, looks: int = LOOK_LEASES) -> list[tuple[int, int]]:
        """Return leases that have not been renewed for a while, with their deadlines, rounded up.

        Examine at most `looks` heap entries.
        """
        if not self.term or self.checkpoints_paused:
            return []
        now, taken = self.now(), list[tuple[int, int]]()
        for _ in range(looks):
            if not self._checkpoints or len(taken) >= limit:
                break
            scheduled, lease_id = self._checkpoints[0]
            if scheduled > now:
                break
            heapq.heappop(self._checkpoints)
            lease = self._leases.get(lease_id)
            if lease is None or lease.deadline or self._expiry[lease_id] <= now:
                continue
            if self._checkpoint_due(lease) > now:
                self._schedule_checkpoint(lease)
                continue
            taken.append(self._take_checkpoint(lease_id))
        return taken

    def take_checkpoints_of(self, lease_ids: Iterable[int]) -> list[tuple[int, int]]:
        """Return the deadlines of these leases as `take_checkpoints` does, even if they have just been renewed."""
        taken = []
        for lease_id in lease_ids:
            lease = self._leases.get(lease_id)
            if lease is not None and self.remaining(lease) and not lease.deadline:
                taken.append(self._take_checkpoint(lease_id))
        return taken

    def _take_checkpoint(self, lease_id: int) -> tuple[int, int]:
        self._pending_checkpoints[lease_id] = self._count_pending(lease_id) + 1, self._time
        return lease_id, math.ceil(self._expiry[lease_id])

    def checkpoints_refused(self, lease_ids: Sequence[int]) -> None:
        """Schedule new checkpoints for these leases. Their pending checkpoints will never be applied."""
        for lease_id in lease_ids:
            self._end_pending(lease_id)
        self.checkpoints_failed(lease_ids)

    def checkpoints_failed(self, lease_ids: Iterable[int]) -> None:
        """Schedule new checkpoints for these leases. Their pending checkpoints may or may not be applied."""
        for lease_id in lease_ids:
            lease = self._leases.get(lease_id)
            if lease is not None:
                self._schedule_checkpoint(lease)

    def _checkpoint_due(self, lease: Lease) -> float:
        due = self._expiry[lease.id] - lease.ttl + checkpoint_interval(lease.ttl)
        if lease.ttl <= 3 * LONGEST_CHECKPOINT_SECONDS:
            # An earlier checkpoint could precede the client's next renewal.
            return due
        return due // ALIGNED_CHECKPOINT_SECONDS * ALIGNED_CHECKPOINT_SECONDS

    def _schedule_checkpoint(self, lease: Lease) -> None:
        # A lease without a timer is scheduled when its timer starts.
        if lease.id in self._expiry and not lease.deadline and checkpoint_interval(lease.ttl):
            heapq.heappush(self._checkpoints, (self._checkpoint_due(lease), lease.id))

    def _set_expiry(self, lease_id: int, expiry: float) -> None:
        self._expiry[lease_id] = expiry
        heapq.heappush(self._expiries, (expiry, lease_id))
