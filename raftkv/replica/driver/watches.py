"""Runs the steps of a watch hub on the event loop. The hub itself does not know the loop."""

import asyncio
from collections.abc import Callable

from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.protocols import RunJob
from raftkv.replica.runtime.wakeup import Wakeup
from raftkv.store.cooperative import Task, advance
from raftkv.store.watch import WatchHub

WATCH_BUDGET = 8_000
"""Cost of the steps in one event loop iteration. It covers the events of the small writes applied in one iteration."""
PARK_AFTER_SECONDS = 0.1
"""Time after which a batch of history lets entries continue, at its next pause."""


class Watches:
    """Notifies synced watchers after writes, and gives unsynced ones a batch of history in each event loop iteration.

    Both may take several iterations, for a large revision or a cold disk. No entry may be applied meanwhile. So the hub
    is never more than one batch of entries behind, and a watcher that reads history can catch up. The exception is a
    batch of history that takes long. It is parked, because otherwise one watcher could stop all writes.
    """

    def __init__(
        self, hub: WatchHub, unsynced: Wakeup, *, run_job: RunJob, fail_stop: FailStop, budget: int = WATCH_BUDGET
    ) -> None:
        """The hub sets `unsynced` when it has history to send."""
        self._loop = asyncio.get_running_loop()
        self._hub = hub
        self._unsynced = unsynced
        self._run_job = run_job
        self._fail_stop = fail_stop
        self._budget = budget
        self._task: Task[None] | None = None
        self._sync_due = False
        """Whether unsynced watchers wait for the steps in progress, or for the caller of `when_idle`."""
        self._park_at = 0.0
        """Loop time (seconds) from which the batch of history in progress is parked."""
        self._parked: Task[None] | None = None
        """The steps of a batch of history that entries no longer wait for."""
        self._reading = False
        """Whether the parked steps wait for the disk."""
        self._waiting: Callable[[], None] | None = None
        unsynced.subscribe(self._sync)

    @property
    def busy(self) -> bool:
        """Whether steps are in progress."""
        return self._task is not None

    def when_idle(self, then: Callable[[], None]) -> None:
        """Call `then` once, as soon as the steps in progress have ended, and before others begin."""
        self._waiting = then

    def notify(self, *, overloaded: bool) -> None:
        """Start `WatchHub.notify`. No steps may be in progress."""
        assert self._task is None
        task = self._task = self._hub.notify(overloaded=overloaded)
        self._continue(task, True)

    def store_replaced(self) -> None:
        """Abandon the steps in progress, and call `WatchHub.store_replaced`."""
        for task in (self._task, self._parked):
            if task is not None:
                task.close()
        self._parked, self._reading = None, False
        self._hub.store_replaced()
        self._end()

    def _sync(self) -> None:
        if self._reading:
            return
        self._sync_due = self._task is not None or self._waiting is not None
        if not self._sync_due:
            self._start_sync()

    def _start_sync(self) -> None:
        task = self._task = self._parked or self._hub.sync()
        self._parked, self._sync_due = None, False
        self._park_at = self._loop.time() + PARK_AFTER_SECONDS
        self._continue(task, False)

    def _continue(self, task: Task[None], notifying: bool) -> None:
        if task is not self._task:
            return
        if not notifying and self._waiting is not None and self._loop.time() >= self._park_at:
            self._park(task, False)
            return
        left, job = advance(task, self._budget)
        if job is not None and not notifying:
            patience = max(0.0, self._park_at - self._loop.time())
            timer = self._loop.call_later(patience, self._fail_stop.run, self._park, task, True)
            self._run_job(job, lambda: self._fail_stop.run(self._history_read, task, timer))
        elif job is not None:
            self._run_job(job, lambda: self._fail_stop.run(self._continue, task, notifying))
        elif left is None:
            self._loop.call_soon(self._fail_stop.run, self._continue, task, notifying)
        elif notifying and self._sync_due:
            # History and writes alternate, so that neither starves.
            self._start_sync()
        else:
            self._end()

    def _park(self, task: Task[None], reading: bool) -> None:
        if task is self._task:
            self._parked, self._reading, self._sync_due = task, reading, not reading
            self._end()

    def _history_read(self, task: Task[None], timer: asyncio.TimerHandle) -> None:
        timer.cancel()
        if task is self._parked:
            self._reading = False
            self._sync()
        else:
            self._continue(task, False)

    def _end(self) -> None:
        self._task = None
        if self._waiting is not None:
            self._loop.call_soon(self._fail_stop.run, self._resume_waiter)
        elif self._hub.can_sync:
            self._unsynced.set()

    def _resume_waiter(self) -> None:
        then, self._waiting = self._waiting, None
        if then is not None:
            then()
        if self._sync_due or self._hub.can_sync:
            self._unsynced.set()
