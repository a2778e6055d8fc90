"""The proxies, with plain sockets in place of a member and its client."""

import contextlib
import gc
import socket

from raftkv.testing.proxy_server import ProxyServer
from raftkv.testing.remote import Connection


def test_closing_frees_a_connection_whose_client_does_not_read() -> None:
    """A socket that is left open fails the test with a `ResourceWarning`."""

    ours, theirs = socket.socketpair()
    theirs.close()
    with socket.socket() as client, contextlib.closing(Connection(ours)) as callbacks:
        with contextlib.closing(ProxyServer(0, True, callbacks)) as proxies:
            own, advertised = proxies.attach("m")
            with socket.create_server(("127.0.0.1", own.client)) as listener:
                client.connect(("127.0.0.1", advertised.client))
                member, _ = listener.accept()
            member.settimeout(0.5)
            with member, contextlib.suppress(TimeoutError):
                while True:
                    member.sendall(bytes(1 << 20))
        del proxies
        gc.collect()
