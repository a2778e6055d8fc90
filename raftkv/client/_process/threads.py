"""Start threads from places where `threading.Thread.start` is not safe."""

import _thread
import sys
import threading
from collections.abc import Callable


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
        # A greenlet survives a fork. `threading` would forget it in the child, and then print an error when it ends.
        _thread.start_new_thread(function, ())
    else:
        _thread.start_new_thread(lambda: threading.Thread(target=function, name=name, daemon=True).start(), ())
