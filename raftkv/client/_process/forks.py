"""Make clients survive `os.fork` (docs/decisions/0022).

grpcio runs threads of its own, and a child inherits their locks but not the threads. They end when the last channel
is closed. So before a fork, this module holds back new calls, lets running ones finish, closes the channels of all
clients and waits for those threads. Both processes open new channels when they need them.

Nothing here uses a lock, because a signal handler may fork or raise an exception at any point.
"""

import functools
import gc
import os
import sys
import threading
import time
import traceback
import weakref
from collections.abc import Callable
from enum import Enum
from typing import Protocol

from raftkv.client._process.threads import are_greenlets, spawn
from raftkv.system import clocks, processes

POLL_SECONDS = 0.002
"""Time between checks of a condition, both in a fork and in the calls that wait for it."""
GRACE_SECONDS = 1.0
"""Maximum time that a fork waits for reads, and for renewals that are due."""
WRITE_SECONDS = 3.0
"""Maximum time that a fork waits for writes. It never cancels them."""
STOP_SECONDS = 2.0
"""Maximum time that a fork waits for the end of grpcio's threads."""
BRIEF_SECONDS = 0.2
"""That time if they outlasted the previous fork, and the time allowed for work whose end cannot be observed."""

INHERITED = "it belongs to the parent process, which goes on using it: create a new one after the fork"

_NATIVE_THREADS = ("grpc_", "event_engine", "lifeguard")
"""Beginnings of the names of grpcio's threads."""
_SHUTDOWN_THREAD = "grpc_shutdown"
"""A thread that holds the lock that a new channel needs."""
_ASYNC_THREAD = "(_poll_wrapper)"
"""End of the name of the thread of `grpc.aio`."""


class Inheritance(Enum):
    """The state in which a process has inherited grpcio. The value is the message of a client that cannot work."""

    STOPPED = ""
    """grpcio was not running."""
    RUNNING = (
        "gRPC was still in use when this process was forked, by the watches, leases or calls of an AsyncClient, or by "
        "another library: close them before the fork, or start processes with the method 'spawn' or 'forkserver'"
    )
    """grpcio has restarted its threads itself. Blocking calls usually work, but need a time limit of their own."""
    DAMAGED = (
        "gRPC could not be stopped when this process was forked, because a call was in progress or another library "
        "was using it: fork between calls, or start processes with the method 'spawn' or 'forkserver'"
    )
    """Any use of grpcio could hang, or disturb the connections of the parent."""


class Gate:
    """Tracks calls of one kind, and holds new ones back during a fork."""

    def __init__(self) -> None:
        self.calls: dict[object, int | None] = {}
        """The thread of each running call; None: it is held back. Callers remove their own entries.

        They use no method for that, because a signal handler can raise an exception when a function is entered.
        """
        self._forking: set[int] = set()

    def admits(self, call: object) -> bool:
        """Register a call, and return whether it may begin. If not, it asks again after `POLL_SECONDS`."""
        self.calls[call] = thread = threading.get_ident()
        # A signal handler that runs during the fork would otherwise wait for itself.
        if self._forking and thread not in self._forking:
            self.calls[call] = None
            return False
        return True

    def threads(self) -> set[int]:
        """Return the threads that have running calls."""
        return {thread for thread in tuple(self.calls.values()) if thread is not None}

    def close(self) -> None:
        """Hold back new calls. Those from the previous fork begin first, so that a loop of forks cannot starve them."""
        _wait(lambda: None not in tuple(self.calls.values()), BRIEF_SECONDS)
        self._forking.add(threading.get_ident())

    def open(self) -> None:
        """Undo the `close` of this thread."""
        self._forking.discard(threading.get_ident())

    def reset(self) -> None:
        """Forget the threads of the parent process."""
        self.calls.clear()
        self._forking.clear()


WRITES = Gate()
"""Blocking calls that cannot be repeated."""
READS = Gate()
"""Blocking calls that are sent again if a fork cancels them."""
ASYNC = Gate()
"""Calls and streams of `grpc.aio`. They end only while their event loop runs, so not if that one forks."""


class Session(Protocol):
    """A client's part in a fork."""

    def is_behind(self) -> bool:
        """Return whether the shared streams have work that should not wait for new channels."""

    def interrupt_streams(self) -> None:
        """End the streams that closing the channels cannot end. They are opened again after the fork."""

    def detach_channels(self) -> list[Callable[[], None]]:
        """Stop using the current channels if that is possible, and return the functions that close them."""

    def forked(self) -> None:
        """Replace everything that belongs to the parent process."""


class Process:
    """The clients of this process, and the state of grpcio in it."""

    def __init__(self) -> None:
        self.inheritance = Inheritance.STOPPED
        self._sessions: set[weakref.ref[Session]] = set()
        self._used = False
        """Whether a channel was opened since the last fork."""
        self._patience = STOP_SECONDS
        self._bequests: dict[int, Inheritance] = {}
        """What the child of each forking thread will inherit."""

    def add(self, session: Session) -> None:
        """Include a session in all forks, for as long as it exists."""
        self._sessions.add(weakref.ref(session, self._sessions.discard))

    def channel_opened(self) -> None:
        """Record that grpcio is running."""
        self._used = True

    def before_fork(self) -> None:
        """Stop grpcio if that is possible. Python forks even if a signal handler raises an exception here."""
        while self.inheritance is not Inheritance.DAMAGED:
            process, bequest = os.getpid(), self._stop_grpc()
            # If another greenlet has forked in the meantime, this one also exists in that child, and starts again.
            if process == os.getpid():
                self._bequests[threading.get_ident()] = bequest
                return

    def after_fork_in_parent(self) -> None:
        """Let calls go on."""
        for gate in (WRITES, READS, ASYNC):
            gate.open()
        self._bequests.pop(threading.get_ident(), None)

    def after_fork_in_child(self) -> None:
        """Give all clients new connections."""
        self.inheritance = self._bequests.get(threading.get_ident(), Inheritance.DAMAGED)
        if self.inheritance is Inheritance.RUNNING and len(processes.thread_names() or ()) == 1:
            # grpcio's own support for forks is disabled.
            self.inheritance = Inheritance.DAMAGED
        self._bequests.clear()
        for gate in (WRITES, READS, ASYNC):
            gate.reset()
        for session in self._living():
            session.forked()

    def _living(self) -> list[Session]:
        return [session for reference in tuple(self._sessions) if (session := reference()) is not None]

    def _stop_grpc(self) -> Inheritance:
        this_thread = {threading.get_ident()}
        if this_thread & (WRITES.threads() | READS.threads()):
            # A signal handler has interrupted a call. If grpcio had not sent it yet, both processes would do so.
            time.sleep(BRIEF_SECONDS)
            return Inheritance.DAMAGED
        if not this_thread & ASYNC.threads():
            _wait(lambda: not any(session.is_behind() for session in self._living()), GRACE_SECONDS)
        # Reads go on for now, so that a lease can move to another member while a write is slow.
        WRITES.close()
        if not _wait(lambda: not WRITES.threads(), WRITE_SECONDS):
            return Inheritance.DAMAGED
        READS.close()
        ASYNC.close()
        # If grpcio restarts its threads in the child, they often crash on a stream of `grpc.aio`.
        for session in self._living():
            session.interrupt_streams()
        _wait(lambda: not READS.threads() and ASYNC.threads() <= this_thread, GRACE_SECONDS)
        if not ASYNC.threads() <= this_thread or not self._close_channels():
            return Inheritance.DAMAGED
        if ASYNC.threads():
            # The event loop is paused, so grpcio soon has no request left that the child would send too.
            time.sleep(BRIEF_SECONDS)
        elif self._threads_end():
            return Inheritance.STOPPED
        return Inheritance.DAMAGED if _SHUTDOWN_THREAD in (processes.thread_names() or ()) else Inheritance.RUNNING

    def _close_channels(self) -> bool:
        """Close the channels, and return whether that has ended all blocking calls in time."""
        closing = [close for session in self._living() for close in session.detach_channels()]
        if closing:
            spawn("raftkv-channel", functools.partial(run_all, closing))
        return _wait(lambda: not closing and not READS.threads(), STOP_SECONDS)

    def _threads_end(self) -> bool:
        """Wait for the end of grpcio's threads, if they may be ending. Return whether they have ended."""
        if not self._used:
            return not _grpc_is_running()
        if not _wait(lambda: not _aio_is_running(), POLL_SECONDS):
            # `grpc.aio` runs until its last object is freed, and calls that failed are part of reference cycles.
            gc.collect()
        if processes.thread_names() is None:
            time.sleep(BRIEF_SECONDS)
        ended = _wait(lambda: not _grpc_is_running(), self._patience)
        # Under gevent, grpcio also waits in the thread pool, and takes a lock there when its last channel is closed.
        _wait(lambda: not are_greenlets() or not len(sys.modules["gevent"].get_hub().threadpool), GRACE_SECONDS)
        self._used, self._patience = False, STOP_SECONDS if ended else BRIEF_SECONDS
        return ended


def run_all(functions: list[Callable[[], None]]) -> None:
    """Call the functions, and remove each from the list when it has returned."""
    while functions:
        functions[-1]()
        functions.pop()


def _aio_is_running() -> bool:
    return any(thread.name.endswith(_ASYNC_THREAD) for thread in threading.enumerate())


def _grpc_is_running() -> bool:
    if _aio_is_running() or any(name.startswith(_NATIVE_THREADS) for name in processes.thread_names() or ()):
        return True
    # A thread that is finishing a call may hold a lock that all channels share.
    return any(
        frame.f_globals.get("__name__", "").startswith("grpc.")
        for innermost in sys._current_frames().values()
        for frame, _ in traceback.walk_stack(innermost)
    )


def _wait(condition: Callable[[], bool], seconds: float) -> bool:
    """Wait until a condition holds, and return whether it does. Tests that freeze the clock cannot prolong this."""
    deadline = clocks.real_monotonic() + seconds
    while not condition():
        if clocks.real_monotonic() >= deadline:
            return False
        time.sleep(POLL_SECONDS)
    return True


PROCESS = Process()
processes.register_at_fork(
    before=PROCESS.before_fork, after_in_parent=PROCESS.after_fork_in_parent, after_in_child=PROCESS.after_fork_in_child
)
