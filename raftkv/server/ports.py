"""Binding the URLs of a member.

The command binds the client URLs before it imports the server, so this module must import little.
"""

import contextlib
import socket
from collections.abc import Iterable, Iterator

from raftkv.protocol.urls import listen_address
from raftkv.server.config.flag_types import socket_path
from raftkv.system.listening import listen, listen_unix


def bind(url: str) -> socket.socket:
    """Return a socket that listens at a URL of a --listen-... flag.

    Raises:
        OSError: the address is in use, not local or not permitted.
    """
    path = socket_path(url)
    return listen_unix(path) if path else listen(*listen_address(url))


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
