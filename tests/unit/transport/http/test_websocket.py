"""WebSockets of hostile clients: the memory for endless input is limited."""

import pytest

from raftkv.transport.http import websocket
from raftkv.transport.http.http1 import Http1
from raftkv.transport.http.requests import ConnectionInfo
from tests.support.budgets import unlimited_account
from tests.unit.transport.http.memory import App, Transport, run_iterations
from tests.unit.transport.http.websocket_frames import UPGRADE, accept, frame

pytestmark = pytest.mark.deadline(90)


async def opened(app: App) -> Transport:
    transport = Transport()
    transport.protocol = Http1(
        app, transport, ConnectionInfo(unlimited_account()), lambda socket: None, lambda connection: None
    )
    transport.protocol.data_received(UPGRADE)
    await run_iterations()
    assert transport.written.startswith(b"HTTP/1.1 101 ")
    return transport


async def test_a_websocket_client_that_does_not_read_is_not_read() -> None:
    transport = await opened(App(accept))
    transport.stuck = True
    for _ in range(1000):
        if not transport.reading:
            break
        transport.protocol.data_received(frame(9, b"x" * 100) * 100)
    assert not transport.reading
    assert len(transport.written) < 1 << 20
    transport.read()
    assert transport.reading


@pytest.mark.parametrize("data", [b"", b"x"])
async def test_the_size_of_a_fragmented_message_is_limited(data: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(websocket, "MAX_MESSAGE_BYTES", 64 << 10)
    app = App(accept)
    transport = await opened(app)
    socket = transport.protocol
    socket.data_received(frame(2, b"x", last=False))
    for _ in range(5000):
        if transport.closing:
            break
        socket.data_received(frame(0, data, last=False))
    assert len(socket._fragments) < 2000
    await run_iterations()
    assert app.ended == (1 if data else 0)


async def test_ping_and_close_are_answered() -> None:
    transport = await opened(App(accept))
    transport.written.clear()
    transport.protocol.data_received(frame(9, b"are you") + frame(8, b"\x03\xe8"))
    assert transport.written == b"\x8a\x07are you\x88\x02\x03\xe8"
    await run_iterations()
    assert transport.closing
