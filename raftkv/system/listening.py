"""Listening sockets for TCP addresses and for paths."""

import contextlib
import errno
import os
import socket
import stat
from functools import partial
from typing import Any

from raftkv.system import files, sockets
from raftkv.system.short_paths import ShortPath

_DEAD_PEER_SECONDS = 60
_BACKLOG = 65_535
"""Maximum connections that wait to be accepted. The kernel lowers it to net.core.somaxconn, which Go uses too."""


def listen(host: str, port: int) -> socket.socket:
    """Bind a TCP listener; port 0 selects a free port.

    As in Go, an empty host means all addresses of IPv4 and IPv6, and a name means its IPv4 address if it has one.

    Raises:
        OSError: the address is in use or not local.
    """
    both = not host and socket.has_dualstack_ipv6()
    found = socket.getaddrinfo("::" if both else host or "0.0.0.0", port, type=socket.SOCK_STREAM)
    family, kind, protocol, _, address = min(found, key=lambda one: one[0] != socket.AF_INET)
    listener = socket.socket(family, kind, protocol)
    sockets.allow_restart(listener)
    if both:
        listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    # Let TCP detect clients that have vanished, because the server sends no HTTP/2 pings.
    sockets.detect_dead_peers(listener, _DEAD_PEER_SECONDS)
    return _bind(listener, address)


def listen_unix(path: str) -> socket.socket:
    """Bind a Unix socket, which replaces that of a dead process.

    Raises:
        OSError: the path is in use.
    """
    # Without the lock, two members that start at once could both find a dead socket, and one remove the other's. Only
    # its owner may read the lock file, because everyone who can read the file could hold the lock.
    with open(f"{path}.lock", "a", opener=partial(os.open, mode=0o600)) as lock, ShortPath(path) as short:
        try:
            files.lock(lock.fileno())
        except BlockingIOError:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE)) from None
        if _is_socket(path):
            with socket.socket(sockets.unix_family()) as probe:
                probe.setblocking(False)
                if probe.connect_ex(short) == errno.ECONNREFUSED:
                    os.unlink(path)
        return _bind(_UnixListener(path), short)


def _is_socket(path: str) -> bool:
    return os.path.exists(path) and stat.S_ISSOCK(os.stat(path).st_mode)


class _UnixListener(socket.socket):
    def __init__(self, path: str) -> None:
        super().__init__(sockets.unix_family())
        self._path = path

    def close(self) -> None:
        """Remove the socket's file, then close the socket. After the close, another process could own the path."""
        with contextlib.suppress(OSError):
            # A socket that is not bound has no name, and the file is that of another process.
            if self.getsockname():
                os.unlink(self._path)
        super().close()


def _bind(listener: socket.socket, address: Any) -> socket.socket:
    try:
        listener.bind(address)
        listener.listen(_BACKLOG)
        listener.setblocking(False)
    except OSError:
        listener.close()
        raise
    return listener
