"""Paces the delivery of events to large groups of watchers (docs/decisions/0004).

Most of the cost of an event is the write to its client's socket, whatever the size. Under sustained load, delivery
therefore pauses between its steps. Several events then share a write, and the other work of the member keeps its time.
"""

import asyncio

from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.store.watch import WatchHub

COST_PER_SECOND = 500_000
"""Cost that delivery may spend per second on average: about half of the event loop's time, or 20,000 writes."""
BURST_SECONDS = 0.5
"""Time for which unused cost is saved. An occasional change reaches 10,000 streams without a pause."""


class FanOut:
    """Runs `WatchHub.fan_out`, one step per event loop iteration at most. It reads no store, so it needs no turn."""

    def __init__(self, hub: WatchHub, fail_stop: FailStop, budget: int) -> None:
        """`budget` is the cost of one step."""
        self._loop = asyncio.get_running_loop()
        self._hub = hub
        self._fail_stop = fail_stop
        self._budget = budget
        self._running = False
        self._paid_until = float("-inf")
        """Loop time (seconds) at which the steps so far are within `COST_PER_SECOND`."""

    def start(self) -> None:
        """Deliver the hub's backlogs until none is left. Safe to call at any time."""
        if self._running or not self._hub.can_fan_out:
            return
        self._running = True
        pause = self._paid_until - self._loop.time()
        if pause > 0:
            self._loop.call_later(pause, self._fail_stop.run, self._step)
        else:
            self._loop.call_soon(self._fail_stop.run, self._step)

    def _step(self) -> None:
        cost = self._hub.fan_out(self._budget)
        self._paid_until = max(self._paid_until, self._loop.time() - BURST_SECONDS) + cost / COST_PER_SECOND
        self._running = False
        self.start()
