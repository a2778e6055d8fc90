"""Paces the delivery of events to large groups of watchers (`raftkv.store.watch`), and of eager progress notifications.

Most of the cost of an event is the write to its client's socket, whatever the size. Under sustained load, delivery
therefore pauses between its steps. Several events then share a write, and the other work of the member keeps its time.

The scheduler cannot do this. It only spreads work over iterations, and never leaves the processor idle.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from raftkv.load.policy import FAN_OUT_SAVED_SECONDS, FAN_OUT_STEP_SECONDS, FAN_OUT_TIME_SHARE
from raftkv.replica.runtime.fail_stop import FailStop


@dataclass(eq=False, repr=False)
class FanOut:
    """Runs one kind of delivery, one step in two event loop iterations at most. It does not read the store."""

    has_work: Callable[[], bool]
    """Returns whether a step is needed."""
    deliver: Callable[[int], int]
    """Takes one step within a budget, and returns its cost."""
    fail_stop: FailStop
    budget: int
    """The cost of one step."""
    rate: float
    """The maximum cost per second on average."""

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._running = False
        self._paid_until = float("-inf")
        """Loop time (seconds) at which the steps so far are within the rate and `FAN_OUT_TIME_SHARE`."""

    def start(self) -> None:
        """Take steps until no work is left. Safe to call at any time."""
        if self._running or not self.has_work():
            return
        self._running = True
        pause = self._paid_until - self._loop.time()
        if pause > 0:
            self._loop.call_later(pause, self.fail_stop.run, self._step)
        else:
            self._loop.call_soon(self.fail_stop.run, self._step)

    def _step(self) -> None:
        cost = self.deliver(self.budget)
        # The streams write in the next iteration, and the loop's clock may advance only between iterations.
        self._loop.call_soon(self._loop.call_soon, self.fail_stop.run, partial(self._pay, cost, self._loop.time()))

    def _pay(self, cost: int, began: float) -> None:
        # A small step pays only for its part of the iterations, or other work would delay the events of a small group.
        elapsed = min(self._loop.time() - began, FAN_OUT_STEP_SECONDS) * min(cost / self.budget, 1.0)
        seconds = max(cost / self.rate, elapsed / FAN_OUT_TIME_SHARE)
        self._paid_until = max(self._paid_until, began - FAN_OUT_SAVED_SECONDS) + seconds
        self._running = False
        self.start()
