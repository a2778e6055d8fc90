"""How a stopping server hands over its clients, and treats connections whose first request has not arrived."""

import asyncio
import contextlib
import re
from pathlib import Path

import hpack
import pytest

from raftkv.system.listening import listen
from raftkv.transport.http import HttpServer, Tls, frames
from tests.support.certificates import Authority, trusting
from tests.support.serving import http_server
from tests.unit.transport.http.memory import GET, App, run_iterations
from tests.unit.transport.http.sockets import HANDSHAKE, WAIT_SECONDS, connect, read_to_end, serving
from tests.unit.transport.http.tls_server import tell_user

pytestmark = pytest.mark.deadline(WAIT_SECONDS)

REQUEST = b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n"
UPGRADE = (
    b"GET /v3/watch HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)


async def start(authority: Authority | None, grace_seconds: float) -> HttpServer:
    tls = None
    if authority is not None:
        certificate, key = authority.issue("server")
        tls = Tls(certificate=certificate, key=key)
    server = http_server(App(tell_user), listen("127.0.0.1", 0), grace_seconds=grace_seconds, tls=tls)
    await server.start()
    return server


async def accepted(server: HttpServer) -> None:
    while not server.load.connections:
        await run_iterations(1)
    await run_iterations(10)


@pytest.mark.parametrize(("tls", "early_bytes"), [(False, 0), (False, 10), (True, 0)])
@pytest.mark.parametrize(
    ("sent", "expected"), [(REQUEST, rb"200 .*connection: close"), (UPGRADE, rb"503 ")], ids=["get", "upgrade"]
)
async def test_the_first_request_is_answered(
    tmp_path: Path, tls: bool, early_bytes: int, sent: bytes, expected: bytes
) -> None:
    authority = Authority(tmp_path) if tls else None
    server = await start(authority, 3 * WAIT_SECONDS)
    reader, writer = await asyncio.open_connection(*server.address.split(":"))
    writer.write(sent[:early_bytes])
    await accepted(server)
    stopping = asyncio.create_task(server.stop())
    await run_iterations(10)
    if authority is not None:
        await writer.start_tls(trusting(authority.file), server_hostname="127.0.0.1")
    writer.write(sent[early_bytes:])
    assert re.match(rb"(?is)HTTP/1.1 " + expected, await reader.read())
    writer.close()
    await stopping


@pytest.mark.parametrize("tls", [False, True])
async def test_a_silent_connection_is_closed(tmp_path: Path, tls: bool) -> None:
    server = await start(Authority(tmp_path) if tls else None, 0.3)
    async with connect(server) as silent:
        await accepted(server)
        await server.stop()
        assert not server.load.connections
        assert await read_to_end(silent) == b""


async def test_the_latest_caller_is_handed_over_first_and_the_others_are_still_served(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("raftkv.transport.http.server.HAND_OVER_PER_SECOND", 1e-6)
    monkeypatch.setattr("raftkv.transport.http.server.MAX_HAND_OVER_SECONDS", 1e6)

    async def wait_for(reader: asyncio.StreamReader, wanted: int) -> None:
        kind = None
        while kind != wanted:
            _, size, kind, _, _ = frames.FRAME_HEADER.unpack(await reader.readexactly(frames.FRAME_HEADER_BYTES))
            await reader.readexactly(size)
            assert kind != frames.GOAWAY or kind == wanted

    async def call(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, stream: int) -> None:
        flags = frames.END_HEADERS | frames.END_STREAM
        writer.write(frames.frame(frames.HEADERS, flags, stream, hpack.Encoder().encode(GET)))
        await wait_for(reader, frames.HEADERS)

    async with serving(App()) as server, contextlib.AsyncExitStack() as stack:
        clients = [await asyncio.open_connection(*server.address.split(":")) for _ in range(20)]
        for reader, writer in clients:
            stack.callback(writer.close)
            writer.write(HANDSHAKE)
            await call(reader, writer, 1)
        latest = clients.pop(7)
        # Let the clock advance, however coarse it is.
        await asyncio.sleep(0.02)
        await call(*latest, 3)
        stack.callback(asyncio.create_task(server.hand_over()).cancel)
        await wait_for(latest[0], frames.GOAWAY)
        for client in clients:
            await call(*client, 3)
