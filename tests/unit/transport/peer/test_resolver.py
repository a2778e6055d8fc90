"""Members connect however slow the name server is, and follow a name to its new address."""

import asyncio
import contextlib
import queue
import socket
from typing import Any

import pytest

from raftkv.system.listening import listen
from raftkv.transport.peer import happy_eyeballs, resolver
from raftkv.transport.peer.connection import Dialer, UnaryConnection
from raftkv.transport.peer.resolver import Resolver
from tests.support.serving import grpc_app, http_server

WAIT_SECONDS = 90.0


class NameServer:
    """Each lookup of the name `peer` waits for the next answer of the test. An empty answer fails the lookup."""

    def __init__(self) -> None:
        self.answers: queue.Queue[list[str]] = queue.Queue()
        self._real = socket.getaddrinfo

    def getaddrinfo(self, host: str, *arguments: Any, **options: Any) -> Any:
        addresses = self.answers.get(timeout=WAIT_SECONDS) if host == "peer" else [host]
        if not addresses:
            raise socket.gaierror("unknown name")
        return [entry for address in addresses for entry in self._real(address, *arguments, **options)]


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> NameServer:
    server = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", server.getaddrinfo)
    return server


@pytest.mark.loop("asyncio", "uvloop")
async def test_the_previous_addresses_are_used_only_while_a_lookup_is_slow(
    names: NameServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    addresses = Resolver().addresses
    for _ in range(3):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(addresses("peer"), 0.01)
    # One answer is enough, because all callers have shared one lookup.
    names.answers.put(["127.0.0.1"])
    assert await addresses("peer") == ["127.0.0.1"]
    assert await addresses("peer") == ["127.0.0.1"]
    monkeypatch.setattr(resolver, "REFRESH_SECONDS", WAIT_SECONDS)
    names.answers.put(["127.0.0.2"])
    assert await addresses("peer") == ["127.0.0.2"]
    names.answers.put([])
    with pytest.raises(OSError, match="unknown name"):
        await addresses("peer")


@pytest.mark.slow
@pytest.mark.loop("asyncio", "uvloop")
async def test_a_silent_address_is_not_waited_for_and_is_tried_last_afterwards(
    names: NameServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert happy_eyeballs.ATTEMPT_DELAY_SECONDS < 0.3
    loop = asyncio.get_running_loop()
    dial = Dialer()
    listener = listen("127.0.0.1", 0)
    port = listener.getsockname()[1]
    server = http_server(grpc_app({}), listener, grace_seconds=1.0)
    await server.start()
    # A listener whose backlog is full drops further packets.
    with (
        socket.create_server(("127.0.0.2", port), backlog=0),
        socket.create_connection(("127.0.0.2", port)),
        contextlib.closing(UnaryConnection("peer")) as opened,
    ):
        loop.call_later(0.1, names.answers.put, ["127.0.0.3", "127.0.0.2", "127.0.0.1"])
        try:
            await asyncio.wait_for(dial.connect(f"http://peer:{port}", opened), WAIT_SECONDS)
            monkeypatch.setattr(happy_eyeballs, "ATTEMPT_DELAY_SECONDS", 3600.0)
            names.answers.put(["127.0.0.2", "127.0.0.1"])
            (await asyncio.wait_for(dial.open_socket(f"http://peer:{port}"), WAIT_SECONDS)).close()
        finally:
            await server.stop()
