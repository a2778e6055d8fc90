"""Finds out whether grpcio's threads have ended. All inspection of other threads is in this module.

Closing the last channel only begins grpcio's shutdown, and grpcio has no call that waits for its end. A child that is
forked too early inherits locks that nobody will release. So the threads have to be observed, each kind in its own way:

- Threads of the C core are invisible to Python. Linux lists their names; elsewhere a fixed pause has to do.
- The poller of `grpc.aio` runs compiled code, so it is recognised by its name in `threading`.
- Any Python thread, including the program's own, may still be finishing a call. Only its stack shows that.
"""

import gc
import sys
import threading
import time
import traceback

from raftkv.client._process.threads import POLL_SECONDS, are_greenlets, poll_until
from raftkv.system import processes

_CORE_PREFIXES = ("grpc_", "event_engine", "lifeguard")
_SHUTDOWN_NAME = "grpc_shutdown"
_POLLER_SUFFIX = "(_poll_wrapper)"
_UNOBSERVED_SECONDS = 0.2
"""Time allowed for the shutdown of the C core on systems that do not list threads."""
_POOL_SECONDS = 1.0
"""Maximum time to wait until gevent's thread pool is idle."""


def have_ended() -> bool:
    """Return whether no thread is running grpcio's code, as far as this system can tell."""
    return not (_poller_is_running() or _core_is_running() or _call_is_finishing())


def wait_for_end(seconds: float) -> bool:
    """Give the threads `seconds` to end, after the channels were closed. Return whether they have ended."""
    if not poll_until(lambda: not _poller_is_running(), POLL_SECONDS):
        # `grpc.aio` runs until its last object is freed, and calls that failed are part of reference cycles.
        gc.collect()
    if processes.thread_names() is None:
        time.sleep(_UNOBSERVED_SECONDS)
    ended = poll_until(have_ended, seconds)
    if are_greenlets():
        # grpcio also waits in gevent's thread pool, and takes a lock there when its last channel is closed.
        poll_until(lambda: not len(sys.modules["gevent"].get_hub().threadpool), _POOL_SECONDS)
    return ended


def are_shutting_down() -> bool:
    """Return whether the C core is in the middle of its shutdown, and holds the lock that a new channel needs."""
    return _SHUTDOWN_NAME in (processes.thread_names() or ())


def were_not_restarted() -> bool:
    """Return whether a new child has only one thread, which shows that grpcio's own fork support is disabled."""
    return len(processes.thread_names() or ()) == 1


def wait_for_restart(seconds: float) -> bool:
    """Return whether grpcio has restarted its threads in a child that may have others. Assume so if that is hidden."""
    return processes.thread_names() is None or poll_until(_core_is_running, seconds)


def _poller_is_running() -> bool:
    return any(thread.name.endswith(_POLLER_SUFFIX) for thread in threading.enumerate())


def _core_is_running() -> bool:
    return any(name.startswith(_CORE_PREFIXES) for name in processes.thread_names() or ())


def _call_is_finishing() -> bool:
    # A thread that is finishing a call may hold a lock that all channels share.
    return any(
        frame.f_globals.get("__name__", "").startswith("grpc.")
        for innermost in sys._current_frames().values()
        for frame, _ in traceback.walk_stack(innermost)
    )
