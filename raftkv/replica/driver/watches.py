"""Runs the tasks of the watch hub on the event loop, in turns with the applier.

The hub has two kinds of task. `notify` sends new events to the synced watchers, and `sync` sends one batch of history
to the unsynced ones. Either may take several event loop iterations, for a large revision or a cold disk. No entry is
applied meanwhile, so the hub is never more than one batch of entries behind, and an unsynced watcher can catch up.

`Watches` and `Applier` exclude each other like the users of a fair lock:

1. The applier checks `busy`. If a task has the turn, the applier queues with `when_idle`.
2. Otherwise it applies entries and calls `notify`. Both happen in one callback, so no task can start in between.
3. If a `sync` has been waiting, it follows that `notify`. Then the applier is next, so neither starves.

One watcher on a slow disk could stop all writes in this way. A `sync` that takes too long is therefore *parked*: it
gives up its turn, and continues in a later one.
"""

import asyncio
import enum
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from raftkv.load.policy import EAGER_PROGRESS_BUDGET, EAGER_PROGRESS_RATE, FAN_OUT_RATE, WATCH_BUDGET
from raftkv.load.tasks import Task, advance
from raftkv.replica.driver.fan_out import FanOut
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.protocols import RunJob
from raftkv.replica.runtime.wakeup import Wakeup
from raftkv.store.watch import WatchHub

PARK_AFTER_SECONDS: Final = 0.1
"""Time after which a `sync` is parked, if it waits for the disk or the applier waits for it."""


class _NextSync(enum.Enum):
    """The state of the next `sync`, which is the parked one if there is any."""

    NOT_REQUESTED = enum.auto()
    WAITS_FOR_TURN = enum.auto()
    WAITS_FOR_DISK = enum.auto()


@dataclass(eq=False, repr=False)
class Watches:
    """Decides when the hub's tasks run, and when the applier must wait for them.

    Invariants:
    1. At most one `sync` exists: it is either `_task` or `_parked`.
    2. `_next_sync` is WAITS_FOR_DISK exactly while a thread reads for `_parked`.
    3. While the applier waits, a `sync` starts only directly after a `notify`.
    """

    hub: WatchHub
    unsynced: Wakeup
    run_job: RunJob
    """Runs the disk reads of a task in a thread."""
    fail_stop: FailStop
    budget: int = WATCH_BUDGET
    """The cost that a task may spend in one event loop iteration."""

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._fan_out = FanOut(
            lambda: self.hub.can_fan_out, self.hub.fan_out, self.fail_stop, self.budget, FAN_OUT_RATE
        )
        self._eager_progress = FanOut(
            self.hub.has_eager_progress,
            self.hub.send_eager_progress,
            self.fail_stop,
            EAGER_PROGRESS_BUDGET,
            EAGER_PROGRESS_RATE,
        )
        self._task: Task[None] | None = None
        """The task that has the turn. Callbacks check it, because their own task may have been parked or abandoned."""
        self._is_notify = False
        """Whether `_task` is a `notify`, and not a `sync`."""
        self._next_sync = _NextSync.NOT_REQUESTED
        self._parked: Task[None] | None = None
        self._park_at = 0.0
        """Loop time (seconds) from which the current `sync` may be parked."""
        self._resume_applier: Callable[[], None] | None = None
        """The applier's callback, while it waits for its turn."""
        self.unsynced.subscribe(self._request_sync)
        self.unsynced.subscribe(self._fan_out.start)

    @property
    def busy(self) -> bool:
        """Whether a task has the turn, so that no entry may be applied."""
        return self._task is not None

    def when_idle(self, then: Callable[[], None]) -> None:
        """Call `then` once, when entries may be applied again. Call this only while `busy`."""
        self._resume_applier = then

    def notify(self, *, overloaded: bool) -> None:
        """Start `WatchHub.notify` for the entries that were just applied. Do not call this while `busy`."""
        assert not self.busy, "entries were applied out of turn"
        self._start_turn(self.hub.notify(overloaded=overloaded), is_notify=True)

    def store_replaced(self) -> None:
        """Abandon all tasks, because a snapshot has replaced the store that they read, and inform the hub."""
        for task in (self._task, self._parked):
            if task is not None:
                task.close()
        self._parked = None
        if self._next_sync is _NextSync.WAITS_FOR_DISK:
            self._next_sync = _NextSync.NOT_REQUESTED
        self.hub.store_replaced()
        self._end_turn()

    # Turns

    def _start_turn(self, task: Task[None], *, is_notify: bool) -> None:
        self._task, self._is_notify = task, is_notify
        self._continue(task)

    def _continue(self, task: Task[None]) -> None:
        if task is not self._task:
            return
        if self._is_notify:
            self._advance_notify(task)
        elif self._resume_applier is not None and self._loop.time() >= self._park_at:
            self._park(task, _NextSync.WAITS_FOR_TURN)
        else:
            self._advance_sync(task)

    def _end_turn(self) -> None:
        self._task = None
        if self._resume_applier is not None:
            self._loop.call_soon(self.fail_stop.run, self._run_applier)
        elif self.hub.can_sync:
            self.unsynced.set()

    def _run_applier(self) -> None:
        resume, self._resume_applier = self._resume_applier, None
        if resume is not None:
            resume()
        if self._next_sync is _NextSync.WAITS_FOR_TURN or self.hub.can_sync:
            self.unsynced.set()

    # New events

    def _advance_notify(self, task: Task[None]) -> None:
        left, job = advance(task, self.budget)
        self._fan_out.start()
        self._eager_progress.start()
        if job is not None:
            self.run_job(job, lambda: self.fail_stop.run(self._continue, task))
        elif left is None:
            self._loop.call_soon(self.fail_stop.run, self._continue, task)
        elif self._next_sync is _NextSync.WAITS_FOR_TURN:
            self._start_sync()
        else:
            self._end_turn()

    # History

    def _request_sync(self) -> None:
        if self._next_sync is _NextSync.WAITS_FOR_DISK:
            return
        if not self.busy and self._resume_applier is None:
            self._start_sync()
        else:
            self._next_sync = _NextSync.WAITS_FOR_TURN

    def _start_sync(self) -> None:
        task = self._parked or self.hub.sync()
        self._parked, self._next_sync = None, _NextSync.NOT_REQUESTED
        self._park_at = self._loop.time() + PARK_AFTER_SECONDS
        self._start_turn(task, is_notify=False)

    def _advance_sync(self, task: Task[None]) -> None:
        left, job = advance(task, self.budget)
        if job is not None:
            delay = max(0.0, self._park_at - self._loop.time())
            timer = self._loop.call_later(delay, self.fail_stop.run, self._park, task, _NextSync.WAITS_FOR_DISK)
            self.run_job(job, lambda: self.fail_stop.run(self._history_read, task, timer))
        elif left is None:
            self._loop.call_soon(self.fail_stop.run, self._continue, task)
        else:
            self._end_turn()

    def _park(self, task: Task[None], state: _NextSync) -> None:
        if task is self._task:
            self._parked, self._next_sync = task, state
            self._end_turn()

    def _history_read(self, task: Task[None], park_timer: asyncio.TimerHandle) -> None:
        park_timer.cancel()
        if task is self._parked:
            self._next_sync = _NextSync.WAITS_FOR_TURN
            self._request_sync()
        else:
            self._continue(task)
