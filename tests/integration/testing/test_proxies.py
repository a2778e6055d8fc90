"""The proxies, with plain sockets in place of a member and its client."""

import contextlib
import gc
import socket
from types import SimpleNamespace
from typing import Any

from raftkv.testing.addresses import Address
from raftkv.testing.proxies import Proxies


def test_closing_frees_a_connection_whose_client_does_not_read() -> None:
    """A socket that is left open fails the test with a `ResourceWarning`."""

    def create(address: Address) -> Any:
        return SimpleNamespace(name="m", address=address)

    with socket.socket() as client:
        with contextlib.closing(Proxies(0)) as proxies:
            address = proxies.attach("m", create).address
            with socket.create_server(("127.0.0.1", address.ports.client)) as listener:
                client.connect(("127.0.0.1", address.proxies.client))
                member, _ = listener.accept()
            member.settimeout(0.5)
            with member, contextlib.suppress(TimeoutError):
                while True:
                    member.sendall(bytes(1 << 20))
        del proxies
        gc.collect()
