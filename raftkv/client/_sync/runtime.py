"""Waiting and background work with threads. `raftkv.client._async.runtime` has the same names for asyncio.

A signal handler can raise an exception in the main thread after almost any instruction. That can leave the lock of a
`threading.Condition` or `Event` acquired for ever, so nothing here shares one with another thread.
"""

import contextlib
import queue
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

from raftkv.client._process.threads import spawn

FINALIZERS_CAN_WAIT = True
"""Whether the cleanup of a dropped generator can wait. It runs in the thread that drops the generator."""

_MAX_WAIT_SECONDS = 3600.0
_MAX_MAIN_WAIT_SECONDS = 0.5
"""Maximum time of one wait in the main thread. On Windows, Ctrl-C takes effect only between waits."""


def running_loop() -> Any:
    """Return None: all threads share the same connections, whether or not they run an event loop."""


def sleep(seconds: float) -> None:
    """Block the calling thread."""
    time.sleep(seconds)


def run_blocking[**P, T](function: Callable[P, T], /, *arguments: P.args, **options: P.kwargs) -> T:
    """Call a function that may block."""
    return function(*arguments, **options)


def current_owner() -> object:
    """Return what identifies the calling thread."""
    return threading.current_thread()


def running_owners() -> set[object]:
    """Return the `current_owner` of each thread that has not finished."""
    return set(threading.enumerate())


class Signal:
    """Wakes the threads that wait for a condition. Any thread may notify it, and so may a finalizer."""

    def __init__(self) -> None:
        self._waiters: set[queue.SimpleQueue[None]] = set()

    def notify(self) -> None:
        """Let all waiters evaluate their conditions again."""
        for waiter in tuple(self._waiters):
            waiter.put(None)

    def block_for(self, condition: Callable[[], object], deadline: float) -> None:
        """Wait as `wait_for` does, in a function that cannot wait in the asyncio client."""
        self.wait_for(condition, deadline)

    def wait_for(self, condition: Callable[[], object], deadline: float) -> bool:
        """Wait until `condition` returns a true value, or until a time on the monotonic clock. Return the condition."""
        if condition():
            return True
        longest = _MAX_MAIN_WAIT_SECONDS if threading.current_thread() is threading.main_thread() else _MAX_WAIT_SECONDS
        waiter: queue.SimpleQueue[None] = queue.SimpleQueue()
        try:
            self._waiters.add(waiter)
            while not condition():
                if (seconds := deadline - time.monotonic()) <= 0:
                    return False
                with contextlib.suppress(queue.Empty):
                    waiter.get(timeout=min(seconds, longest))
            return True
        finally:
            self._waiters.discard(waiter)


class Background:
    """A function that runs at most once, in a thread of its own."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._claimed = threading.Lock()
        self._finished = False
        self._changed = Signal()

    def start(self, function: Callable[[], None]) -> None:
        """Start the function, unless it has been started before."""

        def run_once() -> None:
            # Callers that race, or that were interrupted here, may start several threads.
            if self._claimed.acquire(blocking=False):
                try:
                    function()
                finally:
                    self._finished = True
                    self._changed.notify()

        if not self._claimed.locked():
            # A daemon thread: a client that was never closed must not keep the process alive.
            spawn(self._name, run_once)

    def join(self, deadline: float) -> None:
        """Wait until the function has returned, if it is running, or until a time on the monotonic clock."""
        # While the interpreter exits, daemon threads no longer run.
        if self._claimed.locked() and not sys.is_finalizing():
            self._changed.wait_for(lambda: self._finished, deadline)
