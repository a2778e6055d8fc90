"""Calls between a test process and its host process, as lines of JSON on a pair of sockets that only these two have."""

import contextlib
import json
import socket
import threading
import traceback
from collections.abc import Callable
from typing import Any

from raftkv.server.config.settings import ConfigError, StartError

_ERRORS = {kind.__name__: kind for kind in (ConfigError, StartError, TimeoutError, OSError, ValueError, RuntimeError)}
"""The classes with which exceptions reach the caller, most specific first."""


class Disconnected(ConnectionError):
    """The other process has ended, or has closed the connection."""


class Connection:
    """One end of a pair of sockets. One end makes calls, and the other one answers them in order.

    A call gives a method as the function in its class, so that its types are checked. Only its name is sent. Arguments
    and results must be JSON values, and a tuple arrives as a list.
    """

    def __init__(self, end: socket.socket) -> None:
        """Take ownership of a socket."""
        end.settimeout(None)
        self._socket = end
        self._incoming = end.makefile("rb")
        self._lock = threading.Lock()
        self._calls = 0

    def send(self, item: object) -> None:
        """Send a JSON value.

        Raises:
            Disconnected: the other end is closed.
        """
        try:
            self._socket.sendall(json.dumps(item).encode() + b"\n")
        except ConnectionError as error:
            raise Disconnected from error

    def receive(self) -> Any:
        """Wait for the next value.

        Raises:
            Disconnected: the other end is closed.
        """
        try:
            line = self._incoming.readline()
        except ConnectionError as error:
            raise Disconnected from error
        if not line.endswith(b"\n"):
            raise Disconnected
        return json.loads(line)

    def call(self, method: Callable[..., Any], *arguments: object) -> Any:
        """Call a method of the other end's target, and return its result or raise its exception. Thread-safe.

        Raises:
            Disconnected: the other end is closed.
        """
        with self._lock:
            self._calls += 1
            self.send((self._calls, method.__name__, arguments))
            number = 0
            # Skip the answers to calls that were interrupted, for example by the timeout of a test.
            while number != self._calls:
                number, result, error = self.receive()
        if error is not None:
            kind, text = error
            raise _ERRORS[kind](text)
        return result

    def notify(self, method: Callable[..., None], *arguments: object) -> None:
        """Call a method that raises no exceptions, without waiting for it. Thread-safe.

        Raises:
            Disconnected: the other end is closed.
        """
        with self._lock:
            self.send((0, method.__name__, arguments))

    def answer(self, target: object) -> None:
        """Apply the other end's calls to `target`, until either end hangs up."""
        with contextlib.suppress(Disconnected):
            while True:
                number, method, arguments = self.receive()
                result = failure = None
                try:
                    result = getattr(target, method)(*arguments)
                except Exception as error:
                    failure = _encode_error(error)
                if number:
                    self.send((number, result, failure))

    def hang_up(self) -> None:
        """End all waiting at both ends, even if a fork has inherited the socket."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the socket, which no other thread may be using."""
        self._incoming.close()
        self._socket.close()


def _encode_error(error: Exception) -> tuple[str, str]:
    """Return a name in `_ERRORS` and a message. An unexpected exception becomes a RuntimeError with its traceback."""
    for name, kind in _ERRORS.items():
        if isinstance(error, kind) and kind is not RuntimeError:
            return name, str(error)
    return RuntimeError.__name__, "".join(traceback.format_exception(error))
