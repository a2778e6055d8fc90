"""The host process: a child of the test process that runs its single members and the proxies of its clusters.

Extension modules often keep the interpreter lock while they wait for a response, so no thread of the test process may
be on the path of a request. The first `Guest` starts the host, and later ones share it, which saves them the imports.
`host_main` is its program.
"""

import atexit
import contextlib
import os
import socket
import tempfile
import threading
from collections.abc import Callable
from typing import Concatenate, Protocol

from raftkv.supervision.program import Program, member_environment
from raftkv.system import files, socket_passing
from raftkv.testing.remote import Connection, Disconnected

_LAST_LINES = 10
_LOG_MARGIN_BYTES = 1 << 20
"""Bytes to read beyond the known end of the log. On Windows, the host continues to write where a read has ended."""


class Closeable(Protocol):
    """An object that the host can run."""

    def close(self) -> None:
        """Release everything. Safe to call twice."""


class _Host:
    def __init__(self) -> None:
        self._exit = contextlib.ExitStack()
        atexit.register(self._exit.close)
        self.output = self._exit.enter_context(tempfile.TemporaryFile()).fileno()  # noqa: SIM115
        command = [*Program.python("raftkv.testing.host_main").command, str(os.getpid())]
        # The host must not get the Ctrl-C after which fixtures still clean up.
        self.receiver = socket_passing.Receiver(command, member_environment({}), self.output)
        self._exit.callback(self.receiver.close)
        self.process = self.receiver.process


_hosts: list[_Host] = []
"""The hosts that this process has started or inherited. Only the last one can be running."""
_hosts_lock = threading.Lock()


def _running_host() -> _Host:
    with _hosts_lock:
        if not _hosts or _hosts[-1].process.poll() is not None:
            _hosts.append(_Host())
        return _hosts[-1]


class Guest[G: Closeable]:
    """An object in the host process. Thread-safe."""

    def __init__(self, kind: type[G], *arguments: object, listener: object = None) -> None:
        """Let the host create an object.

        Args:
            kind: its class, which `host_main` must list.
            arguments: JSON values for its constructor. It also gets a `Connection` that leads back to `listener`.
            listener: if given, a thread of this process applies the object's calls to it.
        """
        self._host = _running_host()
        self._owner = os.getpid()
        self._log_offset = os.fstat(self._host.output).st_size
        self._exit = contextlib.ExitStack()
        self.closed = False
        (calls, their_calls), (events, their_events) = socket.socketpair(), socket.socketpair()
        self._calls, self._events = Connection(calls), Connection(events)
        self._exit.callback(self._calls.close)
        self._exit.callback(self._events.close)
        # If the host has just ended, the first call reports that.
        with their_calls, their_events, contextlib.suppress(ConnectionError):
            self._host.receiver.send([their_calls, their_events])
            self._calls.send((kind.__name__, arguments))
        if listener is not None:
            thread = threading.Thread(target=self._events.answer, args=(listener,), name="raftkv-testing", daemon=True)
            thread.start()
            self._exit.callback(thread.join)
        self._exit.callback(self._calls.hang_up)
        self._exit.callback(self._events.hang_up)

    def call[**P, T](self, method: Callable[Concatenate[G, P], T], *arguments: P.args, **_: P.kwargs) -> T:
        """Call a method of the object with positional arguments, and return its result or raise its exception.

        Raises:
            RuntimeError: the host has ended.
        """
        try:
            result: T = self._calls.call(method, *arguments)
        except Disconnected:
            ended = f"the host process {self._host.process.pid} of raftkv.testing has ended. Its log ends with:"
            raise RuntimeError("\n".join([ended, *self.log().splitlines()[-_LAST_LINES:]])) from None
        return result

    def log(self) -> str:
        """Return the output of the host since the object was created, including that of other guests."""
        size = os.fstat(self._host.output).st_size - self._log_offset + _LOG_MARGIN_BYTES
        return files.read_at(self._host.output, size, self._log_offset).decode(errors="replace")

    def close(self) -> None:
        """Close the object, and wait for that. It does nothing the second time, or in a fork of this process.

        Raises:
            RuntimeError: the host has ended.
        """
        if not self.closed and os.getpid() == self._owner:
            self.closed = True
            with self._exit:
                self.call(Closeable.close)
