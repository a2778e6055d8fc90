"""Virtual time: one heap of events for the whole cluster, and an asyncio event loop per process on top of it.

Each process has its own loop, which can be paused or killed with it and has its own clock. A loop runs callbacks in
iterations, as asyncio does. Between two iterations virtual time passes, and other events may affect the process. Idle
time costs nothing: the clock jumps to the next event.
"""

import asyncio
import inspect
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context
from functools import partial
from heapq import heappop, heappush
from typing import Any, cast

from raftkv.testing.checkers.violation import Violation

SECOND = 1_000_000_000
"""Nanoseconds in a second. The scheduler counts whole nanoseconds, a loop the seconds of its own clock."""
NO_LOOP = -1
ITERATION_NS = 20_000
"""Virtual time that an iteration of an event loop takes on a healthy machine."""
MERGED_ITERATIONS = 4
"""Maximum number of loop iterations run as a single event, if each takes at most `ITERATION_NS`."""


class ScheduledEvent:
    """A planned callback. Of `asyncio.Handle`, it implements only `cancel`."""

    __slots__ = ("args", "callback", "loop")

    def __init__(self, loop: ProcessLoop | None, callback: Callable[..., object], args: tuple[Any, ...]) -> None:
        self.loop = loop
        self.callback: Callable[..., object] | None = callback
        self.args = args

    def cancel(self) -> None:
        """Prevent the callback from running."""
        self.callback = None


class Scheduler:
    """The events of a run, ordered by time. Events at the same time are in the order in which they were scheduled.

    `digest` is a hash of all events so far. Equal runs have equal digests under any PYTHONHASHSEED.
    """

    def __init__(self) -> None:
        self.now = 0
        self.events = 0
        self.digest = 0
        self.stopped = False
        self.bound: ProcessLoop | None = None
        """The loop that `asyncio.get_running_loop` returns."""
        self._planned = 0
        self._heap: list[tuple[int, int, ScheduledEvent]] = []
        self._cleared: list[tuple[int, int, ScheduledEvent]] = []

    def at(self, when: int, callback: Callable[..., object], *args: Any) -> ScheduledEvent:
        """Call `callback` at a time (ns)."""
        return self.plan(when, ScheduledEvent(None, callback, args))

    def after(self, seconds: float, callback: Callable[..., object], *args: Any) -> ScheduledEvent:
        """Call `callback` after a delay."""
        return self.plan(self.now + int(seconds * SECOND), ScheduledEvent(None, callback, args))

    def plan(self, when: int, event: ScheduledEvent) -> ScheduledEvent:
        """Add an event at a time (ns), or now if that has passed."""
        self._planned += 1
        heappush(self._heap, (when if when > self.now else self.now, self._planned, event))
        return event

    def note(self, *numbers: int) -> None:
        """Add numbers to the digest."""
        self.digest = hash((self.digest, *numbers))

    def run(self, until: int) -> None:
        """Run events up to a time (ns), or until `stop` is called."""
        heap = self._heap
        try:
            while heap and heap[0][0] <= until and not self.stopped:
                self.now, _, event = heappop(heap)
                callback = event.callback
                if callback is None:
                    continue
                self.events += 1
                loop = event.loop
                self.digest = hash((self.digest, self.now, NO_LOOP if loop is None else loop.number))
                if loop is None:
                    callback(*event.args)
                else:
                    loop.take(event)
        finally:
            self.bind(None)
        if not self.stopped:
            self.now = max(self.now, until)

    def clear(self) -> None:
        """Cancel all planned events."""
        # Keep the events, because freeing the coroutines that wait for them would run their `finally` blocks.
        self._cleared += self._heap
        self._heap.clear()

    def stop(self) -> None:
        """Run no further events."""
        self.stopped = True

    def bind(self, loop: ProcessLoop | None) -> None:
        """Make a loop the one that `asyncio.get_running_loop` returns."""
        # asyncio documents this function for implementations of event loops.
        asyncio._set_running_loop(None if loop is None else loop.as_asyncio)
        self.bound = loop


class ProcessLoop:
    """The event loop of a process, with the part of asyncio's interface that members use.

    Invariants:
    1. A dead loop runs nothing; its remaining events are dropped.
    2. A paused loop runs nothing until it resumes, and then everything that was due in the meantime.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        number: int,
        *,
        rate: float = 1.0,
        offset: float = 0.0,
        iteration_ns: int = ITERATION_NS,
        on_error: Callable[[str], None],
        after_iteration: Callable[[], None] = lambda: None,
    ) -> None:
        """Create an idle loop.

        Args:
            number: identifies the loop in the digest.
            rate: seconds by which the loop's clock advances per second of virtual time.
            offset: seconds that the loop's clock shows at virtual time 0.
            iteration_ns: the virtual time that one iteration takes.
            on_error: called with a description when a callback fails.
            after_iteration: called after each iteration, or group of merged iterations.
        """
        self.scheduler = scheduler
        self.number = number
        self.as_asyncio = cast(asyncio.AbstractEventLoop, self)
        self.rate = rate
        self.offset = offset
        self.iteration_ns = iteration_ns
        self.dead = False
        self.paused = False
        self.executor: Callable[[Callable[[], Any]], asyncio.Future[Any]] | None = None
        """Runs the work of `asyncio.to_thread`."""
        self._on_error = on_error
        self._after_iteration = after_iteration
        self._ready: deque[ScheduledEvent] = deque()
        self._busy_until = 0
        self._iteration_planned = False
        self._iterating = False

    # Control by the simulation

    def take(self, event: ScheduledEvent) -> None:
        """Run an event that is due, now or after the current iteration."""
        if not self.dead:
            self._ready.append(event)
            self._iterate_if_ready()

    def _iterate_if_ready(self) -> None:
        if self.paused or self._iteration_planned or not self._ready:
            return
        if self._busy_until <= self.scheduler.now:
            self._iterate()
        else:
            self._plan_iteration()

    def _plan_iteration(self) -> None:
        self._iteration_planned = True
        scheduler = self.scheduler
        when = self._busy_until if self._busy_until > scheduler.now else scheduler.now
        scheduler.plan(when, ScheduledEvent(None, self._start_planned, ()))

    def _start_planned(self) -> None:
        self._iteration_planned = False
        if not self.paused and not self.dead:
            self._iterate()

    def _iterate(self) -> None:
        """Run one iteration, or a few if they are short."""
        ready = self._ready
        iterations = MERGED_ITERATIONS if self.iteration_ns <= ITERATION_NS else 1
        if self.scheduler.bound is not self:
            self.scheduler.bind(self)
        self._iterating = True
        while ready and iterations:
            iterations -= 1
            for _ in range(len(ready)):
                event = ready.popleft()
                callback = event.callback
                if callback is not None:
                    try:
                        callback(*event.args)
                    except Violation as violation:
                        self._on_error(str(violation))
                    except Exception as error:
                        self._on_error(f"a callback failed: {error!r}")
                if self.dead:
                    return
        self._iterating = False
        self._busy_until = self.scheduler.now + self.iteration_ns
        if ready:
            self._plan_iteration()
        self._after_iteration()

    def run_in(self, callback: Callable[..., object], *args: Any) -> None:
        """Call `callback` in the next iteration; for callers outside the loop."""
        self.take(ScheduledEvent(self, callback, args))

    def settle(self, done: Callable[[], bool]) -> None:
        """Run iterations without letting time pass, until `done()` is true or the process has to wait."""
        while self._ready and not self.dead and not done():
            self._iterate()

    def kill(self) -> None:
        """Stop immediately, without cancelling tasks."""
        self.dead = True
        for event in self._ready:
            task = getattr(event.callback, "__self__", None)
            if isinstance(task, asyncio.Task):
                _close_if_unstarted(task.get_coro())
        self._ready.clear()

    def set_iteration_ns(self, iteration_ns: int) -> None:
        """Set the virtual time that one iteration takes."""
        self.iteration_ns = iteration_ns

    def pause(self) -> None:
        """Stop running callbacks, as after SIGSTOP. The clock keeps running."""
        self.paused = True

    def resume(self) -> None:
        """Continue after `pause`."""
        self.paused = False
        if not self.dead:
            self._iterate_if_ready()

    # The interface of asyncio.AbstractEventLoop

    def time(self) -> float:
        return self.offset + self.scheduler.now * self.rate / SECOND

    def get_debug(self) -> bool:
        return False

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> Any:
        event = ScheduledEvent(self, callback, args)
        if not self.dead:
            self._ready.append(event)
            if not self._iteration_planned and not self._iterating:
                self._plan_iteration()
        return event

    def call_later(
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Any:
        """Schedule a callback after a delay, and return its `ScheduledEvent`.

        Args:
            delay: seconds on this loop's clock.
            context: ignored.
        """
        event = ScheduledEvent(self, callback, args)
        if not self.dead:
            self.scheduler.plan(self.scheduler.now + int(delay * SECOND / self.rate) + 1, event)
        return event

    def call_at(self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None) -> Any:
        """Schedule a callback at a time, and return its `ScheduledEvent`.

        Args:
            when: the time (s) on this loop's clock.
            context: ignored.
        """
        return self.call_later(when - self.time(), callback, *args)

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self.as_asyncio)

    def create_task(
        self, coro: Coroutine[Any, Any, Any], *, name: object = None, context: Context | None = None, **_: Any
    ) -> asyncio.Task[Any]:
        if self.dead:
            # The `finally` blocks of a killed task may create tasks, which will never run.
            _close_if_unstarted(coro)
        return asyncio.Task(coro, loop=self.as_asyncio)

    def run_in_executor(self, executor: None, work: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        assert self.executor is not None
        return self.executor(partial(work, *args))

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if not self.dead:
            self._on_error(f"{context.get('message')}: {context.get('exception')!r}")


def _close_if_unstarted(coroutine: Any) -> None:
    """Close a coroutine that has never run.

    Python would otherwise warn when it frees the coroutine, which would fail whichever test runs then.
    """
    if inspect.iscoroutine(coroutine) and inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
        coroutine.close()
