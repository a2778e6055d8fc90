"""The hook that lets clients survive `os.fork`. The first client installs it.

grpcio runs threads of its own, and a child inherits their locks but not the threads. They end when the last channel
is closed. So before a fork, this module holds back new calls, lets running ones finish, closes the channels of all
clients and waits for those threads. Both processes open new channels when they need them.

A host such as uWSGI forks without calling Python's hooks. So clients also compare the process ID at each use.

The hooks use no lock, because a signal handler may fork or raise an exception at any point.

grpcio's own support for forks usually works, but children sometimes hang or crash, and it does not cover `grpc.aio`.
The hook first waits for due renewals, and never cancels a write. Each wait is bounded. If grpcio still runs, because a
busy event loop forked or another library has a channel, `Client` relies on grpcio's support in the child, and
`AsyncClient` raises. These limits remain:

- A fork before the first client is not observed. If another library was using grpcio then, clients in the child rely on
  grpcio's support.
- Python can run a signal handler at the first instruction of `__enter__` or `__exit__`, before any `try`. A lock or
  lease whose block is interrupted exactly there is renewed until the program drops it and its handle.
"""

import functools
import os
import threading
import time
import weakref
from collections.abc import Callable
from enum import Enum
from typing import Protocol

from raftkv.client._process import gates, grpc_threads
from raftkv.client._process.threads import POLL_SECONDS, poll_until, run_all, spawn
from raftkv.system import processes

GRACE_SECONDS = 1.0
"""Maximum time that a fork waits for reads, and for renewals that are due."""
WRITE_SECONDS = 3.0
"""Maximum time that a fork waits for writes. It never cancels them."""
STOP_SECONDS = 2.0
"""Maximum time that a fork waits for the end of grpcio's threads."""
SHORT_STOP_SECONDS = 0.2
"""Replaces `STOP_SECONDS` if the threads outlasted the previous fork: another library probably keeps them running."""
SEND_SECONDS = 0.2
"""Pause in which grpcio sends its queued requests, so that the child does not send them too. Its queue is hidden."""

_UWSGI = " (under uWSGI, use --lazy-apps)"
INHERITED = "it belongs to the parent process, which goes on using it: create a new one after the fork"


class Inheritance(Enum):
    """The state in which a process has inherited grpcio. The value is the message of a client that cannot work."""

    STOPPED = ""
    """grpcio was not running."""
    RUNNING = (
        "gRPC was still in use when this process was forked, by the watches, leases or calls of an AsyncClient, or by "
        "another library: close them before the fork, or start processes with the method 'spawn' or 'forkserver'"
    ) + _UWSGI
    """grpcio has restarted its threads itself. Blocking calls usually work, but need a time limit of their own."""
    DAMAGED = (
        "gRPC could not be stopped when this process was forked, because a call was in progress or another library "
        "was using it: fork between calls, or start processes with the method 'spawn' or 'forkserver'"
    ) + _UWSGI
    """Any use of grpcio could hang, or disturb the connections of the parent."""


class ForkParticipant(Protocol):
    """What the hook needs from each client."""

    def is_behind(self) -> bool:
        """Return whether the shared streams have work that should not wait for new channels."""

    def has_channels(self) -> bool:
        """Return whether any channel is open."""

    def interrupt_streams(self) -> None:
        """End the streams that closing the channels cannot end. They are opened again after the fork."""

    def detach_channels(self) -> list[Callable[[], None]]:
        """Stop using the current channels if that is possible, and return the functions that close them."""

    def forked(self) -> None:
        """Replace everything that belongs to the parent process."""


class ForkHook:
    """Stops grpcio before each fork, and gives all clients new connections in the child."""

    def __init__(self) -> None:
        self.inheritance = Inheritance.STOPPED
        """The state of grpcio when this process was forked."""
        self._clients: set[weakref.ref[ForkParticipant]] = set()
        self._child_callbacks: list[Callable[[], None]] = []
        self._installations: list[object] = []
        """A token for each completed call of `_install`."""
        self._opened_channel = False
        """Whether a channel was opened since the last wait for grpcio's threads."""
        self._stop_seconds = STOP_SECONDS
        self._child_states: dict[int, Inheritance] = {}
        """The state that the child will inherit, by the ID of the forking thread."""
        self._pid = os.getpid()
        """The process to which the clients' connections belong."""
        self._noticing: dict[int, int] = {}
        """The thread that is replacing those connections, by the ID of its process."""

    def notice_fork(self) -> None:
        """Give all clients new connections if this process was forked without Python's hooks."""
        while (pid := os.getpid()) != self._pid:
            thread = threading.get_ident()
            if self._noticing.get(pid) == thread:
                return
            try:
                if self._noticing.setdefault(pid, thread) != thread:
                    time.sleep(POLL_SECONDS)
                elif pid != self._pid:
                    self._begin_child()
                    self._pid = pid
            finally:
                if self._noticing.get(pid) == thread:
                    del self._noticing[pid]

    def add(self, client: ForkParticipant) -> None:
        """Include a client in all forks, for as long as it exists."""
        if not self._installations:
            self._install()
        self._clients.add(weakref.ref(client, self._clients.discard))

    def call_in_children(self, callback: Callable[[], None]) -> None:
        """Call a function in each child of this process, as soon as its fork is noticed."""
        if not self._installations:
            self._install()
        self._child_callbacks.append(callback)

    def channel_opened(self) -> None:
        """Record that grpcio is running."""
        self._opened_channel = True

    def _install(self) -> None:
        """Register with Python. Threads may race here, and hooks cannot be removed, so only the first one acts."""
        token = object()

        def if_first(step: Callable[[], None]) -> Callable[[], None]:
            return lambda: step() if self._installations[:1] == [token] else None

        processes.register_at_fork(
            before=if_first(self._before_fork),
            after_in_parent=if_first(self._after_fork_in_parent),
            after_in_child=if_first(self.notice_fork),
        )
        self._installations.append(token)

    def _before_fork(self) -> None:
        self.notice_fork()
        # Python forks even if a signal handler raises an exception here.
        self._child_states[threading.get_ident()] = Inheritance.DAMAGED
        while self.inheritance is not Inheritance.DAMAGED:
            pid, state = os.getpid(), self._stop_grpc()
            # If another greenlet has forked in the meantime, this one also exists in that child, and starts again.
            if pid == os.getpid():
                self._child_states[threading.get_ident()] = state
                return

    def _after_fork_in_parent(self) -> None:
        for gate in gates.ALL:
            gate.open()
        self._child_states.pop(threading.get_ident(), None)

    def _begin_child(self) -> None:
        self.inheritance = self._child_states.get(threading.get_ident()) or self._unprepared_state()
        if self.inheritance is Inheritance.RUNNING and grpc_threads.were_not_restarted():
            self.inheritance = Inheritance.DAMAGED
        self._child_states.clear()
        for gate in gates.ALL:
            gate.reset()
        for client in self._live_clients():
            client.forked()
        for callback in self._child_callbacks:
            callback()

    def _unprepared_state(self) -> Inheritance:
        """Return the state of grpcio after a fork for which it was not stopped."""
        if self.inheritance is Inheritance.DAMAGED or gates.WRITES.threads():
            return Inheritance.DAMAGED
        if any(client.has_channels() for client in self._live_clients()):
            return Inheritance.RUNNING if grpc_threads.wait_for_restart(STOP_SECONDS) else Inheritance.DAMAGED
        return self.inheritance

    def _live_clients(self) -> list[ForkParticipant]:
        return [client for reference in tuple(self._clients) if (client := reference()) is not None]

    def _stop_grpc(self) -> Inheritance:
        """Stop grpcio as far as possible, and return the state that a child would inherit now."""
        if threading.get_ident() in gates.WRITES.threads() | gates.READS.threads():
            # A signal handler is forking in the middle of a call, which cannot end before the handler returns.
            time.sleep(SEND_SECONDS)
            return Inheritance.DAMAGED
        self._let_streams_catch_up()
        if not (self._finish_writes() and self._end_reads_and_streams() and self._close_channels()):
            return Inheritance.DAMAGED
        if gates.ASYNC.threads():
            # An event loop with open calls is forking. They keep grpcio running, but cannot queue new requests.
            time.sleep(SEND_SECONDS)
        elif self._wait_for_threads():
            return Inheritance.STOPPED
        return Inheritance.DAMAGED if grpc_threads.are_shutting_down() else Inheritance.RUNNING

    def _let_streams_catch_up(self) -> None:
        """Wait for due renewals and new watches, which a loop of forks would starve. An event loop cannot wait."""
        if threading.get_ident() not in gates.ASYNC.threads():
            poll_until(lambda: not any(client.is_behind() for client in self._live_clients()), GRACE_SECONDS)

    def _finish_writes(self) -> bool:
        """Hold back new writes, and return whether the running ones have finished in time."""
        # Leave reads enabled for now, so that lease renewals can fail over while the fork waits for a slow write.
        gates.WRITES.close()
        return poll_until(lambda: not gates.WRITES.threads(), WRITE_SECONDS)

    def _end_reads_and_streams(self) -> bool:
        """Hold back all other calls, and return whether the event loops of other threads have ended theirs.

        A slow blocking read may remain. Closing its channel cancels it, and it is sent again after the fork.
        """
        this_thread = {threading.get_ident()}
        gates.READS.close()
        gates.ASYNC.close()
        # End all streams: if grpcio restarts its threads in the child, they often crash on an inherited `grpc.aio`
        # stream.
        for client in self._live_clients():
            client.interrupt_streams()
        poll_until(lambda: not gates.READS.threads() and gates.ASYNC.threads() <= this_thread, GRACE_SECONDS)
        return gates.ASYNC.threads() <= this_thread

    def _close_channels(self) -> bool:
        """Close the channels, and return whether that has ended all blocking calls in time."""
        closing = [close for client in self._live_clients() for close in client.detach_channels()]
        if closing:
            spawn("raftkv-channel", functools.partial(run_all, closing))
        return poll_until(lambda: not closing and not gates.READS.threads(), STOP_SECONDS)

    def _wait_for_threads(self) -> bool:
        """Return whether grpcio's threads have ended. Wait for that only if a channel of ours kept them running."""
        if not self._opened_channel:
            return grpc_threads.have_ended()
        ended = grpc_threads.wait_for_end(self._stop_seconds)
        self._opened_channel, self._stop_seconds = False, STOP_SECONDS if ended else SHORT_STOP_SECONDS
        return ended


HOOK = ForkHook()
