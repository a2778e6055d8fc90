"""The connections through which a supervisor and the attached processes wake each other, so that neither has to poll.

The supervisor sends a byte when a file of the run directory has changed. Each side sees the end of the connection when
the other one leaves or is killed. A wakeup is only a reason to look at the files and locks, which alone are
authoritative. So a process without a connection still works, by polling.
"""

import contextlib
import os
import selectors
import socket
import threading
from pathlib import Path

from raftkv.system import signals, sockets
from raftkv.system.short_paths import ShortPath

MAX_SUBSCRIBERS = 128
"""Number of connections at which the supervisor stops listening, because it needs descriptors to restart the member."""
_READ_BYTES = 4096


class Subscribers:
    """The supervisor's side. Create it in the main thread, while holding the supervisor's lock."""

    def __init__(self, path: Path) -> None:
        """Listen on a Unix socket. If that is impossible, there will be no subscribers."""
        self._path = path
        self._connections: set[socket.socket] = set()
        self._selector = selectors.DefaultSelector()
        self._signals = signals.open_wakeup_pipe()
        self._selector.register(self._signals, selectors.EVENT_READ)
        self._listener = socket.socket(sockets.unix_family())
        self._listener.setblocking(False)
        with contextlib.suppress(OSError), ShortPath(str(path)) as short:
            path.unlink(missing_ok=True)
            self._listener.bind(short)
            self._listener.listen()
            self._selector.register(self._listener, selectors.EVENT_READ, self._listener)

    def __len__(self) -> int:
        return len(self._connections)

    def wait(self, seconds: float) -> None:
        """Wait until a process connects or disconnects, a child exits or a signal arrives, but at most `seconds`."""
        for key, _ in self._selector.select(seconds):
            if key.fd == self._signals:
                os.read(self._signals, _READ_BYTES)
            elif key.data is self._listener:
                self._accept()
            else:
                # Subscribers send nothing, so this is the end of the connection.
                self._drop(key.data)

    def notify(self) -> None:
        """Wake all subscribers, without waiting for any."""
        for connection in self._connections:
            with contextlib.suppress(OSError):
                connection.send(b"!")

    def remove_socket(self) -> None:
        """Delete the socket's file, which would hinder tools that copy the directory."""
        with contextlib.suppress(OSError):
            self._path.unlink()

    def _accept(self) -> None:
        try:
            connection, _ = self._listener.accept()
        except BlockingIOError, ConnectionError:
            return
        connection.setblocking(False)
        self._connections.add(connection)
        self._selector.register(connection, selectors.EVENT_READ, connection)
        if len(self._connections) >= MAX_SUBSCRIBERS:
            self._selector.unregister(self._listener)
            self._listener.close()

    def _drop(self, connection: socket.socket) -> None:
        self._connections.remove(connection)
        self._selector.unregister(connection)
        connection.close()


class Subscription:
    """The side of an attached process. One thread uses it, and any other may `interrupt` that one."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._connection: socket.socket | None = None
        self._closing = threading.Lock()
        """Keeps `interrupt` from using a descriptor that `close` has just released."""

    def open(self) -> bool:
        """Connect unless that has been done, and return whether there is a connection."""
        if self._connection is None:
            self._connection = socket.socket(sockets.unix_family())
            try:
                self._connection.setblocking(False)
                with ShortPath(str(self._path)) as short:
                    self._connection.connect(short)
            except OSError:
                self.close()
        return self._connection is not None

    def wait(self, seconds: float) -> None:
        """Wait for a notification or the end of the connection, but at most `seconds`. Call `open` first."""
        assert self._connection is not None
        try:
            self._connection.settimeout(seconds)
            if not self._connection.recv(_READ_BYTES):
                self.close()
        except TimeoutError:
            pass
        except OSError:
            self.close()

    def interrupt(self) -> None:
        """End the current or next `wait` on this connection."""
        with self._closing, contextlib.suppress(OSError):
            if self._connection is not None:
                self._connection.shutdown(socket.SHUT_RD)

    def close(self) -> None:
        """Disconnect, which wakes the supervisor."""
        with self._closing:
            connection, self._connection = self._connection, None
            if connection is not None:
                connection.close()

    def forked(self) -> None:
        """In a child, leave the connection to the parent."""
        self._closing = threading.Lock()
        self.close()
