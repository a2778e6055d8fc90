"""Divides each iteration of the event loop among the groups of work that clients cause.

1. Work runs at once while its group has room. Otherwise it waits in the group's queue, and long work queues again.
2. Each iteration renews a group's share (`policy`). Some shares grow with the other work that makes iterations long.
3. If the busy groups want more than `SLICE_COST` together, the largest are cut to an equal size.

Ticks, Raft and the applier belong to no group, and never wait here. The peer port and the metrics port each have an
instance of their own, so members and probes never queue behind clients.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from raftkv.load import policy

RENEWAL_COST: Final = 320
"""Cost that a group spends before its share is renewed. A callback for each request would add latency."""


type Step = Callable[[], int]
"""Does some work and returns its cost."""


class Group:
    """One kind of work: its queue, and its room in this iteration."""

    def __init__(self, share: policy.Share, scheduler: Scheduler) -> None:
        self.share = share
        self.left = share.cost
        """Cost that may still be spent in this iteration. The last step may exceed it."""
        self.spent = 0
        self.earned = 0
        """Cost up to which the next share grows."""
        self.waiting: deque[Step] = deque()
        self._scheduler = scheduler
        self._paused = False

    def has_room(self) -> bool:
        """Return whether a step would run at once."""
        return self.left > 0 and not self.waiting

    def spend(self, cost: int) -> None:
        """Count work that the caller has done itself."""
        self.left -= cost
        self.spent += cost
        if self.needs_renewal():
            self._scheduler.renew_soon()

    def run(self, step: Step) -> None:
        """Run a step now if there is room, and otherwise in its turn."""
        if self.has_room():
            self.spend(step())
        else:
            self.defer(step)

    def defer(self, step: Step) -> None:
        """Add a step to the end of the queue."""
        self.waiting.append(step)
        self._scheduler.renew_soon()

    async def admit(self, cost: int) -> None:
        """Wait for the turn of work that the caller does itself, and count it."""
        admitted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        # In compiled code, a nested function would form a reference cycle with this coroutine.
        self.run(partial(_admit, admitted, cost))
        await admitted

    def run_waiting(self) -> None:
        """Run the steps in the queue until no room is left."""
        while self.waiting and self.left > 0:
            self.spend(self.waiting.popleft()())

    def needs_renewal(self) -> bool:
        """Return whether the scheduler must run in the next iteration."""
        return self.spent >= RENEWAL_COST or not self.has_room()

    def renew(self) -> int:
        """Begin an iteration. Return the cost that the group is expected to spend in it."""
        share, was_enough = self.share, self.has_room()
        self._paused = share.pauses and bool(self.waiting) and not self._paused
        if self._paused:
            self.left = 0
        else:
            shares = max(1, math.ceil(self.earned / share.cost))
            self.left = min(shares * share.cost, int(share.growth * share.cost))
            self.earned = 0
        spent, self.spent = self.spent, 0
        return min(spent, self.left) if was_enough else self.left


class Scheduler:
    """The groups of a member. Their queues run in the order below."""

    def __init__(self) -> None:
        self._groups: list[Group] = []
        self._scheduled = False
        self.watch_bytes = self._add(policy.WATCH_BYTES)
        self.watch_streams = self._add(policy.WATCH_STREAMS)
        self.json_events = self._add(policy.JSON_EVENTS)
        self.floods = self._add(policy.FLOODS)
        self.input = self._add(policy.INPUT)
        self.bursts = self._add(policy.BURSTS)
        self.checks = self._add(policy.CHECKS)
        self.new_reads = self._add(policy.NEW_READS)
        self.long_reads = self._add(policy.LONG_READS)
        self.shared_ranges = self._add(policy.SHARED_RANGES)
        self.json_ranges = self._add(policy.JSON_RANGES)
        self.large_responses = self._add(policy.LARGE_RESPONSES)
        self.signatures = self._add(policy.SIGNATURES)
        self.confirmed_reads = self._add(policy.CONFIRMED_READS)
        self.endings = self._add(policy.ENDINGS)
        self.urgent_streams = self._add(policy.URGENT_STREAMS)
        self.streams = self._add(policy.STREAMS)
        self.handshakes = self._add(policy.HANDSHAKES)
        self._arrivals = [self.urgent_streams, self.streams, self.handshakes, self.signatures]
        assert policy.CONFIRMED_READS.cost <= policy.SLICE_COST // len(self._groups), "renewals must never be cut"

    def _add(self, share: policy.Share) -> Group:
        self._groups.append(Group(share, self))
        return self._groups[-1]

    def received(self, cost: int) -> None:
        """Let the shares grow that keep pace with new requests."""
        self.floods.earned += cost
        self.large_responses.earned += cost * policy.RESPONSES_PER_INPUT

    def applied(self, puts: int) -> None:
        """Let the shares grow that keep pace with writes."""
        for group in (self.long_reads, self.shared_ranges):
            if group.waiting:
                group.earned += puts * policy.PUT_COST
        self._grow_arrivals(puts * policy.PUT_COST)

    def _grow_arrivals(self, cost: int) -> None:
        for group in self._arrivals:
            if not group.has_room():
                group.earned += cost // policy.WORK_PER_ARRIVAL

    def end_calls[T](self, calls: Sequence[T], end: Callable[[T], object]) -> None:
        """Call `end` for each call: now for at least one, and for the others as `endings` has room."""
        self.endings.spend(self._end_some(calls, end, 0))

    def _end_some[T](self, calls: Sequence[T], end: Callable[[T], object], start: int) -> int:
        stop = min(start + max(1, self.endings.left // policy.END_COST), len(calls))
        if stop < len(calls):
            self.endings.defer(partial(self._end_some, calls, end, stop))
        for call in calls[start:stop]:
            end(call)
        return (stop - start) * policy.END_COST

    def renew_soon(self) -> None:
        """Renew the shares and run the queues in the next iteration."""
        if not self._scheduled:
            asyncio.get_running_loop().call_soon(self._iterate)
            self._scheduled = True

    def _busy_groups(self) -> list[Group]:
        return [group for group in self._groups if group.spent or group.waiting or group.left <= 0]

    def _iterate(self) -> None:
        busy = self._busy_groups()
        self._grow_arrivals(sum([group.spent for group in busy if group not in self._arrivals]))
        limit = _equal_limit([group.renew() for group in busy])
        for group in busy:
            group.left = min(group.left, limit)
        try:
            for group in busy:
                group.run_waiting()
        finally:
            # Schedule last, so that the tasks which these steps have woken run before the next steps.
            self._scheduled = False
            if any(group.needs_renewal() for group in self._busy_groups()):
                self.renew_soon()


def _admit(admitted: asyncio.Future[None], cost: int) -> int:
    if admitted.cancelled():
        return 1
    admitted.set_result(None)
    return cost


def _equal_limit(costs: list[int]) -> int:
    """Return the size to which the largest costs must be cut, so that all fit into the slice."""
    left = policy.SLICE_COST
    for index, cost in enumerate(sorted(costs)):
        equal = left // (len(costs) - index)
        if cost > equal:
            return equal
        left -= cost
    return policy.SLICE_COST
