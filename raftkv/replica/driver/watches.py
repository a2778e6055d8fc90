"""Runs the steps of a watch hub on the event loop. The hub itself does not know the loop."""

import asyncio
from collections.abc import Callable

from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.protocols import RunJob
from raftkv.replica.runtime.wakeup import Wakeup
from raftkv.store.cooperative import Steps, advance
from raftkv.store.watch import Hub

WATCH_BUDGET = 8_000
"""Cost of the steps in one event loop iteration. It covers the events of the small writes applied in one iteration."""
PATIENCE_SECONDS = 0.1
"""Time after which a slice of history lets entries continue, at its next pause."""


class Watches:
    """Notifies synced watchers after writes, and gives unsynced ones a slice of history in each event loop iteration.

    Both may take several iterations, for a large revision or a cold disk. No entry may be applied meanwhile. So the hub
    is never more than one batch of entries behind, and a watcher that reads history can catch up. The exception is a
    slice of history that takes long. It is parked, because otherwise one watcher could stop all writes.
    """

    def __init__(
        self, hub: Hub, unsynced: Wakeup, *, run_job: RunJob, fail_stop: FailStop, budget: int = WATCH_BUDGET
    ) -> None:
        """The hub sets `unsynced` when it has history to send."""
        self._loop = asyncio.get_running_loop()
        self._hub = hub
        self._unsynced = unsynced
        self._run_job = run_job
        self._fail_stop = fail_stop
        self._budget = budget
        self._steps: Steps[None] | None = None
        self._sync_due = False
        """Whether unsynced watchers wait for the steps in progress, or for the caller of `when_idle`."""
        self._park_at = 0.0
        """Loop time (seconds) from which the slice of history in progress is parked."""
        self._parked: Steps[None] | None = None
        """The steps of a slice of history that entries no longer wait for."""
        self._reading = False
        """Whether the parked steps wait for the disk."""
        self._waiting: Callable[[], None] | None = None
        unsynced.subscribe(self._sync)

    @property
    def busy(self) -> bool:
        """Whether steps are in progress."""
        return self._steps is not None

    def when_idle(self, then: Callable[[], None]) -> None:
        """Call `then` once, as soon as the steps in progress have ended, and before others begin."""
        self._waiting = then

    def notify(self, *, overloaded: bool) -> None:
        """Start `Hub.notify`. No steps may be in progress."""
        assert self._steps is None
        steps = self._steps = self._hub.notify(overloaded=overloaded)
        self._continue(steps, True)

    def store_replaced(self) -> None:
        """Abandon the steps in progress, and call `Hub.store_replaced`."""
        for steps in (self._steps, self._parked):
            if steps is not None:
                steps.close()
        self._parked, self._reading = None, False
        self._hub.store_replaced()
        self._end()

    def _sync(self) -> None:
        if self._reading:
            return
        self._sync_due = self._steps is not None or self._waiting is not None
        if not self._sync_due:
            self._start_sync()

    def _start_sync(self) -> None:
        steps = self._steps = self._parked or self._hub.sync()
        self._parked, self._sync_due = None, False
        self._park_at = self._loop.time() + PATIENCE_SECONDS
        self._continue(steps, False)

    def _continue(self, steps: Steps[None], notifying: bool) -> None:
        if steps is not self._steps:
            return
        if not notifying and self._waiting is not None and self._loop.time() >= self._park_at:
            self._park(steps, False)
            return
        left, job = advance(steps, self._budget)
        if job is not None and not notifying:
            patience = max(0.0, self._park_at - self._loop.time())
            timer = self._loop.call_later(patience, self._fail_stop.run, self._park, steps, True)
            self._run_job(job, lambda: self._fail_stop.run(self._history_read, steps, timer))
        elif job is not None:
            self._run_job(job, lambda: self._fail_stop.run(self._continue, steps, notifying))
        elif left is None:
            self._loop.call_soon(self._fail_stop.run, self._continue, steps, notifying)
        elif notifying and self._sync_due:
            # History and writes alternate, so that neither starves.
            self._start_sync()
        else:
            self._end()

    def _park(self, steps: Steps[None], reading: bool) -> None:
        if steps is self._steps:
            self._parked, self._reading, self._sync_due = steps, reading, not reading
            self._end()

    def _history_read(self, steps: Steps[None], timer: asyncio.TimerHandle) -> None:
        timer.cancel()
        if steps is self._parked:
            self._reading = False
            self._sync()
        else:
            self._continue(steps, False)

    def _end(self) -> None:
        self._steps = None
        if self._waiting is not None:
            self._loop.call_soon(self._fail_stop.run, self._hand_over)
        elif self._hub.can_sync:
            self._unsynced.set()

    def _hand_over(self) -> None:
        then, self._waiting = self._waiting, None
        if then is not None:
            then()
        if self._sync_due or self._hub.can_sync:
            self._unsynced.set()
