"""Connections leave no reference cycles, because the garbage collector would delay all others while it frees them."""

import asyncio
import gc
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import pytest

from raftkv.system.listening import listen
from raftkv.transport.grpc import App as GrpcApp
from raftkv.transport.http import Tls, frames
from raftkv.transport.http.exchange import Exchange
from tests.support.certificates import Authority, trusting
from tests.support.serving import http_server
from tests.unit.transport.grpc.service import Service
from tests.unit.transport.grpc.wire import message
from tests.unit.transport.http.memory import GET, POST, App, plain, read_all, wait
from tests.unit.transport.http.sockets import HANDSHAKE, requests


async def begin(exchange: Exchange) -> None:
    """Respond with a part of the body, and wait until the client disconnects."""
    exchange.start(200, ())
    exchange.write(b"x")
    await exchange.drain()
    await wait(exchange)


CLOSED = frames.settings([(frames.INITIAL_WINDOW_SIZE, 0)])
CALL = [(":authority", "x"), ("content-type", "application/grpc"), ("te", "trailers")]
TALK = [*POST[:2], (":path", "/test.Service/Talk"), *CALL]
# Compressed calls are not handled inline.
ECHO = [*POST[:2], (":path", "/test.Service/Echo"), *CALL, ("grpc-encoding", "gzip")]


def data(body: bytes) -> Callable[[int], bytes]:
    return lambda stream: frames.frame(frames.DATA, frames.END_STREAM, stream, body)


def observed(app: GrpcApp) -> GrpcApp:
    for method in app.methods.values():
        method.on_sent = lambda *_: None
    return app


TALKS: dict[str, tuple[Callable[[Exchange], Awaitable[None]] | GrpcApp, bytes, bool]] = {
    "answered": (plain(b"ok"), HANDSHAKE + requests(5, GET), True),
    "gone before the application runs": (plain(b"ok"), HANDSHAKE + requests(5, GET), False),
    "gone while the application waits": (wait, HANDSHAKE + requests(5, GET), True),
    "gone in the midst of a body": (read_all, HANDSHAKE + requests(5, POST), True),
    "gone with closed windows": (plain(b"x" * 1000), HANDSHAKE + CLOSED + requests(5, GET), True),
    "gone in the midst of a large answer": (plain(b"x" * (1 << 20)), HANDSHAKE + requests(5, GET), True),
    "gone in the midst of a frame": (plain(b"ok"), HANDSHAKE + requests(5, GET)[:-3], True),
    "ended for what it sent": (plain(b"ok"), HANDSHAKE + requests(5, GET) + frames.frame(frames.DATA, 0, 0), True),
    "HTTP/1.1": (plain(b"ok"), b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", True),
    "HTTP/1.1, gone in the midst of an answer": (begin, b"POST / HTTP/1.1\r\nHost: x\r\n\r\n", True),
    "streams that end amid a message": (Service().app(), HANDSHAKE + requests(5, TALK, data(message(b"x")[:-1])), True),
    "calls that are refused": (Service().app(), HANDSHAKE + requests(5, ECHO, data(message(b"refuse"))), True),
    "a stream of calls": (observed(Service().app()), HANDSHAKE + requests(5, TALK), True),
}


@pytest.fixture
def garbage() -> Iterator[list[object]]:
    """Return the list of objects that only the garbage collector could free, which is filled by `gc.collect`."""
    # Objects of earlier tests may become garbage at any time, for example when a thread ends. They must not count.
    gc.collect()
    gc.freeze()
    gc.set_debug(gc.DEBUG_SAVEALL)
    yield gc.garbage
    gc.set_debug(0)
    gc.garbage.clear()


@pytest.mark.parametrize(
    ("name", "secure"),
    [*((name, False) for name in TALKS), ("a stream of calls", True), ("ended for what it sent", True)],
)
@pytest.mark.deadline(60)
async def test_connections_are_freed_without_the_garbage_collector(
    name: str, secure: bool, garbage: list[object], tmp_path: Path
) -> None:
    handler, said, hears = TALKS[name]
    app = handler if isinstance(handler, GrpcApp) else App(handler)
    tls = context = None
    if secure:
        authority = Authority(tmp_path)
        certificate, key = authority.issue("server")
        tls, context = Tls(certificate=certificate, key=key), trusting(authority.file)
    server = http_server(app, listen("127.0.0.1", 0), grace_seconds=5.0, tls=tls)
    await server.start()
    reader, writer = await asyncio.open_connection(*server.address.split(":"), ssl=context)
    writer.write(said)
    if hears:
        await reader.read(1)
        for _ in range(10):
            await asyncio.sleep(0)
    writer.transport.abort()
    async with asyncio.timeout(30):
        while server.load.connections:
            await asyncio.sleep(0)
    del reader, writer
    gc.collect()
    left = {kind.__name__ for kind in map(type, garbage) if kind.__module__.startswith("raftkv")}
    garbage.clear()
    await server.stop()
    assert left == set()
