"""The simulated network: messages that can be lost, duplicated, delayed and reordered, and ordered streams.

An endpoint is a number: members count from 0, clients are negative. Links have a direction, so a partition can be
one-way or affect only some pairs of endpoints.
"""

import random
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from raftkv.tools.simulation.scheduler import SECOND, Scheduler

MIN_RETRY_NS, MAX_RETRY_NS = 20_000_000, 160_000_000
"""Delay until a stream retries a cut link; it doubles with each attempt."""

Link = tuple[int, int]
"""Source and target of messages."""


@dataclass(slots=True)
class LinkConditions:
    """Behaviour of links that are not cut: probabilities per message, and times in seconds."""

    latency: float = 0.0005
    jitter: float = 0.0005
    loss: float = 0.0
    duplicate: float = 0.0
    late: float = 0.0
    late_seconds: float = 1.0
    """Maximum additional delay of a late message."""
    ordered: bool = True
    """Whether messages arrive in the order in which they were sent."""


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
        """Time (ns) at which the last held message arrives."""
        self._last: dict[Link, int] = {}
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

    def post(
        self, link: Link, deliver: Callable[[], None], lost: Callable[[], None] = lambda: None, *, once: bool = False
    ) -> None:
        """Send a message.

        Args:
            link: the source and the target.
            deliver: called when the message arrives; twice if it is duplicated.
            lost: called if the link is cut, which a sender notices as a broken connection. Random losses are not
                reported.
            once: whether the message must not be duplicated.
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
            when = self.scheduler.now + self.latency()
            if conditions.ordered:
                when = max(when, self._last.get(link, 0) + 1)
                self._last[link] = when
            self.scheduler.at(when, self._arrive, link, deliver, lost)

    def _arrive(self, link: Link, deliver: Callable[[], None], lost: Callable[[], None]) -> None:
        if self.cuts.get(link):
            self.lost += 1
            lost()
        else:
            deliver()


class Channel:
    """One direction of a stream: ordered and lossless. Data waits while the link is cut.

    Everything sent at the same time arrives at the same time.
    """

    def __init__(self, network: SimulatedNetwork, link: Link) -> None:
        self._network = network
        self._scheduler = network.scheduler
        self._link = link
        self._sent_at = -1
        self._last = 0
        self._queue: deque[tuple[int, Callable[..., None], tuple[Any, ...]]] = deque()
        self._retry_ns = MIN_RETRY_NS
        self._closed = False

    def put(self, callback: Callable[..., None], *args: Any) -> None:
        """Call `callback` at the other end."""
        if self._closed:
            return
        now = self._scheduler.now
        if now != self._sent_at or not self._queue:
            self._sent_at = now
            self._last = max(self._last + 1, now + self._network.latency())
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
        while queue and queue[0][0] <= now:
            _, callback, args = queue[0]
            callback(*args)
            if not queue:
                # The callback closed the channel.
                return
            queue.popleft()
        if queue:
            self._scheduler.at(queue[0][0], self._deliver)
