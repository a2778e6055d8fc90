"""Binding the URLs of a member.

The command binds the client URLs before it imports the server, so this module must import little.
"""

import contextlib
import socket
from collections.abc import Iterable, Iterator
from ipaddress import ip_address
from urllib.parse import urlsplit

from raftkv.server.config.flag_types import socket_path
from raftkv.system.listening import listen, listen_unix


def bind(url: str) -> socket.socket:
    """Return a socket that listens at a URL of a --listen-... flag.

    Raises:
        OSError: the address is in use, not local or not permitted.
    """
    parts, path = urlsplit(url), socket_path(url)
    return listen_unix(path) if path else listen(_host(parts.hostname), parts.port or 0)


def _host(name: str | None) -> str:
    """Return the host to bind. As in etcd, 0.0.0.0 and :: both stand for all addresses of IPv4 and IPv6."""
    return name if name and (name == "localhost" or not ip_address(name).is_unspecified) else ""


@contextlib.contextmanager
def bound_in_advance(urls: Iterable[str]) -> Iterator[dict[str, socket.socket]]:
    """Yield a listening socket for each URL that can be bound now. Connections wait in the kernel's backlog.

    The member takes the sockets out of the result, and those that remain are closed at the end of the block. It binds
    the other URLs itself, and reports their errors. By then, a previous process may have released them.
    """
    bound: dict[str, socket.socket] = {}
    try:
        for url in dict.fromkeys(urls):
            with contextlib.suppress(OSError):
                bound[url] = bind(url)
        yield bound
    finally:
        for listener in bound.values():
            listener.close()
