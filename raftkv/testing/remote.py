"""Calls between a test process and its host process, as pickles on a pair of sockets that only these two have."""

import contextlib
import pickle
import socket
import threading
import traceback
from collections.abc import Callable
from typing import Any


class Disconnected(ConnectionError):
    """The other process has ended, or has closed the connection."""


class Connection:
    """One end of a pair of sockets. One end makes calls, and the other one answers them in order.

    A call names a method by the function in its class, so that the other process can import it.
    """

    def __init__(self, end: socket.socket) -> None:
        """Take ownership of a socket."""
        end.settimeout(None)
        self._socket = end
        self._incoming = end.makefile("rb")
        self._lock = threading.Lock()
        self._calls = 0

    def send(self, item: object) -> None:
        """Send any object that can be pickled.

        Raises:
            Disconnected: the other end is closed.
        """
        try:
            self._socket.sendall(pickle.dumps(item))
        except ConnectionError as error:
            raise Disconnected from error

    def receive(self) -> Any:
        """Wait for the next object.

        Raises:
            Disconnected: the other end is closed.
        """
        try:
            return pickle.load(self._incoming)
        except (EOFError, ConnectionError) as error:
            raise Disconnected from error

    def call(self, method: Callable[..., Any], *arguments: object) -> Any:
        """Call a method of the other end's target, and return its result or raise its exception. Thread-safe.

        Raises:
            Disconnected: the other end is closed.
        """
        with self._lock:
            self._calls += 1
            self.send((self._calls, method, arguments))
            number = 0
            # Skip the answers to calls that were interrupted, for example by the timeout of a test.
            while number != self._calls:
                number, result, error = self.receive()
        if error is not None:
            raise error
        return result

    def notify(self, method: Callable[..., None], *arguments: object) -> None:
        """Call a method that raises no exceptions, without waiting for it. Thread-safe.

        Raises:
            Disconnected: the other end is closed.
        """
        with self._lock:
            self.send((0, method, arguments))

    def answer(self, target: object) -> None:
        """Apply the other end's calls to `target`, until either end hangs up."""
        with contextlib.suppress(Disconnected):
            while True:
                number, method, arguments = self.receive()
                result = failure = None
                try:
                    result = method(target, *arguments)
                except Exception as error:
                    failure = _portable(error)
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


def _portable(error: Exception) -> Exception:
    """Return a copy of an exception, or its traceback in a RuntimeError if it does not survive pickling."""
    try:
        copy: Exception = pickle.loads(pickle.dumps(error))
    except Exception:
        return RuntimeError("".join(traceback.format_exception(error)))
    return copy
