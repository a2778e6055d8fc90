"""Starting threads and waiting for them where locks are not safe: in finalizers, signal handlers and fork hooks."""

import _thread
import sys
import threading
import time
from collections.abc import Callable

from raftkv.system import clocks

POLL_SECONDS = 0.002
"""Time between checks of a condition, both in a fork and in the calls that wait for it."""


def are_greenlets() -> bool:
    """Return whether gevent has replaced threads with greenlets."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def spawn(name: str, function: Callable[[], object]) -> None:
    """Run a function in a daemon thread, without waiting for it to start. A finalizer may call this.

    `Thread.start` waits under a lock that the new thread needs. An exception from a signal handler can leave that lock
    acquired, and under gevent a finalizer must not wait at all. So another thread calls it.

    Raises:
        RuntimeError: no thread can be started, for example because the interpreter is exiting.
    """
    if are_greenlets():
        # Bypass `threading`. A greenlet survives a fork, but `threading` would forget it in the child, and print an
        # error when it ends.
        _thread.start_new_thread(function, ())
    else:
        _thread.start_new_thread(lambda: threading.Thread(target=function, name=name, daemon=True).start(), ())


def run_all(functions: list[Callable[[], None]]) -> None:
    """Call the functions, and remove each when it has returned, so that another thread can wait for an empty list."""
    while functions:
        functions[-1]()
        functions.pop()


def poll_until(condition: Callable[[], bool], seconds: float) -> bool:
    """Wait up to `seconds` for a condition, even if a test has frozen time. Return whether it holds."""
    deadline = clocks.real_monotonic() + seconds
    while not condition():
        if clocks.real_monotonic() >= deadline:
            return False
        time.sleep(POLL_SECONDS)
    return True
