"""The simulated network: messages that can be lost, duplicated, delayed and reordered, and ordered streams.

An endpoint is a number: members count from 0, clients are negative. Links have a direction, so a partition can be
one-way or affect only some pairs of endpoints. Like the real transport, a link has an urgent and a bulk lane, which
overtake each other. Its bandwidth is unlimited unless it has a `Bottleneck`.
"""

import random
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from raftkv.simulation.options import LinkConditions
from raftkv.simulation.world.scheduler import SECOND, Scheduler

MIN_RETRY_NS, MAX_RETRY_NS = 20_000_000, 160_000_000
"""Delay until a stream retries a cut link; it doubles with each attempt."""

type Link = tuple[int, int]
"""Source and target of messages."""


@dataclass(slots=True)
class Bottleneck:
    """The limited bandwidth of a link, and the queue before it.

    Bulk data waits for all earlier data. Most of that is still in its sender's buffers, so other connections wait only
    for the part that fits into the queue.
    """

    bytes_per_second: int
    queue_ns: int
    """Time that the link needs to empty a full queue."""
    until: int
    """Time (ns) at which the limit ends, and everything that still waits passes."""
    busy_until: int = 0

    def transmit(self, now: int, size_bytes: int, *, bulk: bool) -> int:
        """Queue data, and return the time (ns) at which its last byte has passed."""
        duration = size_bytes * SECOND // self.bytes_per_second
        self.busy_until = max(self.busy_until, now) + duration
        passed = self.busy_until if bulk else min(self.busy_until, now + self.queue_ns + duration)
        return max(now, min(passed, self.until))


class SimulatedNetwork:
    """All links of a cluster."""

    def __init__(self, scheduler: Scheduler, rng: random.Random, conditions: LinkConditions) -> None:
        self.scheduler = scheduler
        self._random = rng.random
        self.conditions = replace(conditions)
        self.cuts: Counter[Link] = Counter()
        """Number of faults that cut each link."""
        self.held: dict[Link, int] = {}
        """Links whose messages are held back, each with the time (ns) at which they arrive, even if it is cut."""
        self.held_until = 0
        """Time (ns) at which the last held or queued message arrives."""
        self.bottlenecks: dict[Link, Bottleneck] = {}
        self.fragile: dict[Link, int] = {}
        """Links whose connections for entries and snapshots break, each with the bytes that a connection carries."""
        self._last: dict[tuple[Link, bool], int] = {}
        """Time (ns) of the last arrival in each lane of a link."""
        self.sent = self.lost = 0

    def calm(self) -> None:
        """Stop losing, duplicating and delaying messages."""
        self.conditions.loss = self.conditions.duplicate = self.conditions.late = 0.0

    def latency(self) -> int:
        """Draw the delay (ns) of a message."""
        conditions = self.conditions
        seconds = conditions.latency + conditions.jitter * self._random()
        if conditions.late and self._random() < conditions.late:
            seconds += conditions.late_seconds * self._random()
        return int(seconds * SECOND)

    def transmit(self, link: Link, size_bytes: int, *, bulk: bool) -> int:
        """Return the time (ns) at which data that is sent now has passed the link's bottleneck, if there is one."""
        bottleneck = self.bottlenecks.get(link)
        if bottleneck is None:
            return self.scheduler.now
        passed = bottleneck.transmit(self.scheduler.now, size_bytes, bulk=bulk)
        self.held_until = max(self.held_until, passed)
        return passed

    def post(
        self,
        link: Link,
        deliver: Callable[[], None],
        lost: Callable[[], None] = lambda: None,
        *,
        once: bool = False,
        bulk: bool = False,
        size_bytes: int = 0,
    ) -> None:
        """Send a message.

        Args:
            deliver: called when the message arrives; twice if it is duplicated.
            lost: called if the link is cut, which a sender notices as a broken connection. Random losses are not
                reported.
            once: whether the message must not be duplicated.
            bulk: whether it travels in the bulk lane.
            size_bytes: its size, which matters only at a bottleneck.
        """
        self.sent += 1
        conditions = self.conditions
        if conditions.loss and self._random() < conditions.loss:
            self.lost += 1
            return
        copies = 1
        if conditions.duplicate and not once and self._random() < conditions.duplicate:
            copies = 2
        if link in self.held:
            self.held_until = max(self.held_until, self.held[link])
            self.scheduler.at(self.held[link], deliver)
            return
        for _ in range(copies):
            when = self.transmit(link, size_bytes, bulk=bulk) + self.latency()
            if conditions.ordered:
                when = max(when, self._last.get((link, bulk), 0) + 1)
                self._last[link, bulk] = when
            self.scheduler.at(when, self._arrive, link, deliver, lost)

    def _arrive(self, link: Link, deliver: Callable[[], None], lost: Callable[[], None]) -> None:
        if self.cuts.get(link):
            self.lost += 1
            lost()
        else:
            deliver()


class Channel:
    """One direction of a stream: ordered and lossless. Data waits while the link is cut.

    Everything sent at the same time arrives at the same time, except behind a bottleneck.
    """

    def __init__(self, network: SimulatedNetwork, link: Link, *, bulk: bool = False) -> None:
        self._bulk = bulk
        self._network = network
        self._scheduler = network.scheduler
        self._link = link
        self._sent_at = -1
        self._last = 0
        self._queue: deque[tuple[int, Callable[..., None], tuple[Any, ...]]] = deque()
        self._retry_ns = MIN_RETRY_NS
        self._closed = False

    def put(self, callback: Callable[..., None], *args: Any, size_bytes: int = 0) -> None:
        """Call `callback` at the other end, once `size_bytes` have arrived there."""
        if self._closed:
            return
        passed = self._network.transmit(self._link, size_bytes, bulk=self._bulk)
        if passed != self._sent_at or not self._queue:
            self._sent_at = passed
            self._last = max(self._last + 1, passed + self._network.latency())
        self._queue.append((self._last, callback, args))
        if len(self._queue) == 1:
            self._scheduler.at(self._last, self._deliver)

    def close(self) -> None:
        """Discard everything in flight and everything sent later."""
        self._closed = True
        self._queue.clear()

    def _deliver(self) -> None:
        if self._closed:
            return
        now = self._scheduler.now
        if self._network.cuts.get(self._link):
            self._scheduler.at(now + self._retry_ns, self._deliver)
            self._retry_ns = min(2 * self._retry_ns, MAX_RETRY_NS)
            return
        self._retry_ns = MIN_RETRY_NS
        queue = self._queue
        while queue:
            due, callback, args = queue[0]
            if due > now:
                self._scheduler.at(due, self._deliver)
                return
            callback(*args)
            if not queue:
                # The callback closed the channel.
                return
            queue.popleft()
