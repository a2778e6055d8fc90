"""Socket options, Unix sockets, port reservation, and finding the process behind a connection."""

import contextlib
import errno
import os
import socket
import struct
import sys
from collections.abc import Collection
lazy import asyncio
lazy import random

if sys.platform != "linux":
    lazy import psutil

_CLOSED_STATES = (7, 8)
"""Linux's numbers of the TCP states CLOSE and CLOSE_WAIT: the peer reset the connection or closed its half."""
_RESERVABLE_PORTS = range(13_000, 22_000)
"""Ports that neither the kernel nor `raftkv cluster` chooses by itself."""
_NO_UNIX_SOCKETS = "Unix sockets are not available on Windows: use HOST:PORT"
_SOCK_DIAG, _BY_FAMILY = 4, 20
_IS_REQUEST = 1
_ALL_STATES = 0xFFFFFFFF
_DIAG_REQUEST = struct.Struct("=IHH8x BB2xI")
"""Start of a request of sock_diag(7): size, type and flags, then family, protocol and states. Other fields are zero."""
_DIAG_INODE = slice(16 + 68, 16 + 72)
"""Position of the inode in a response of sock_diag(7)."""


def unix_family() -> socket.AddressFamily:
    """Return AF_UNIX, which Python lacks on Windows."""
    if sys.platform == "win32":
        raise OSError(errno.EAFNOSUPPORT, _NO_UNIX_SOCKETS)
    else:
        return socket.AF_UNIX


async def open_unix_connection(path: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect to a Unix socket, like `asyncio.open_unix_connection`."""
    if sys.platform == "win32":
        raise OSError(errno.EAFNOSUPPORT, _NO_UNIX_SOCKETS)
    else:
        return await asyncio.open_unix_connection(path)


def allow_restart(listener: socket.socket) -> None:
    """Let a socket bind a port on which only the closed connections of an earlier process remain.

    Windows always allows this. There, SO_REUSEADDR would share the port with another listener.
    """
    if sys.platform == "win32":
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_EXCLUSIVEADDRUSE, 1)
    else:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def detect_dead_peers(listener: socket.socket, seconds: int) -> None:
    """Let TCP end idle connections to machines that have not responded for `seconds`. Accepted sockets inherit this.

    TCP_USER_TIMEOUT would cover connections with unsent data too, but Linux also applies it to a live peer whose
    receive window stays closed. A slow reader needs minutes to open it again.
    """
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (
        ("TCP_KEEPALIVE" if sys.platform == "darwin" else "TCP_KEEPIDLE", seconds // 2),
        ("TCP_KEEPINTVL", seconds // 6),
        ("TCP_KEEPCNT", 3),
    ):
        if hasattr(socket, name):
            listener.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def peer_has_closed(connection: socket.socket) -> bool:
    """Return whether the peer has closed a TCP connection, without reading its data. Always False except on Linux."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] in _CLOSED_STATES
    return False


def reserve_port() -> socket.socket:
    """Return a socket that reserves a free TCP port on 127.0.0.1 until it is closed. A server can still bind the port.

    On Linux, a socket that is bound with SO_REUSEADDR but does not listen prevents the kernel from choosing its port
    for a listener or an outgoing connection. On macOS, such a socket would keep the server out. So the port comes from
    a range that the kernel does not use, and the UDP port with the same number keeps other callers away.
    """
    if sys.platform == "linux":
        holder = socket.socket()
        allow_restart(holder)
        holder.bind(("127.0.0.1", 0))
        return holder
    else:
        for port in random.SystemRandom().sample(_RESERVABLE_PORTS, 200):
            holder = socket.socket(type=socket.SOCK_DGRAM)
            with contextlib.suppress(OSError), socket.socket() as trial:
                holder.bind(("127.0.0.1", port))
                trial.bind(("127.0.0.1", port))
                return holder
            holder.close()
        raise OSError(errno.EADDRINUSE, f"no free port from {_RESERVABLE_PORTS[0]} to {_RESERVABLE_PORTS[-1]}")


def connection_owner(pids: Collection[int], source: int, target: int) -> int | None:
    """Return the one of these processes that is connected from one port of 127.0.0.1 to another, or None."""
    if sys.platform == "linux":
        wanted = f"socket:[{_socket_inode(source, target)}]"
        for pid in pids:
            with contextlib.suppress(OSError):
                for name in os.listdir(f"/proc/{pid}/fd"):
                    with contextlib.suppress(OSError):
                        if os.readlink(f"/proc/{pid}/fd/{name}") == wanted:
                            return pid
    else:
        ends = (("127.0.0.1", source), ("127.0.0.1", target))
        for pid in pids:
            with contextlib.suppress(psutil.Error):
                if any((one.laddr, one.raddr) == ends for one in psutil.Process(pid).net_connections("tcp4")):
                    return pid
    return None


if sys.platform == "linux":

    def _socket_inode(source: int, target: int) -> int:
        """Return the inode of the loopback socket that is connected from one port to another (sock_diag(7)), or 0.

        /proc/net/tcp has the same information, but reading it takes seconds after many connections have ended.
        """
        loopback = socket.inet_aton("127.0.0.1") + bytes(12)
        identity = struct.pack("!HH", source, target) + loopback * 2 + bytes(4) + b"\xff" * 8
        size = _DIAG_REQUEST.size + len(identity)
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _SOCK_DIAG) as kernel:
            kernel.settimeout(5.0)
            head = _DIAG_REQUEST.pack(size, _BY_FAMILY, _IS_REQUEST, socket.AF_INET, socket.IPPROTO_TCP, _ALL_STATES)
            kernel.send(head + identity)
            answer = kernel.recv(4096)
        return int.from_bytes(answer[_DIAG_INODE], sys.byteorder) if len(answer) >= _DIAG_INODE.stop else 0


def unsent_bytes(connection: socket.socket) -> int:
    """Return the bytes that the kernel has accepted but not sent yet; 0 unless this is TCP on Linux."""
    if sys.platform == "linux":
        # The position of tcpi_notsent_bytes in struct tcp_info (linux/tcp.h).
        start, end = 144, 148
        with contextlib.suppress(OSError):
            info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, end)
            return int.from_bytes(info[start:end], sys.byteorder)
    return 0
