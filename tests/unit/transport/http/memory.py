"""An HTTP/2 connection without a socket: the test is the client, and the server's output is kept."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

import hpack

from raftkv.load.accounts import Account
from raftkv.transport.grpc import App as GrpcApp
from raftkv.transport.http import ServerLoad, frames
from raftkv.transport.http.connection import Connection
from raftkv.transport.http.exchange import Application, Exchange
from raftkv.transport.http.requests import ConnectionInfo, Request
from tests.support.budgets import server_load
from tests.support.serving import application

GET = [(":method", "GET"), (":scheme", "http"), (":path", "/"), (":authority", "x")]
POST = [(":method", "POST"), *GET[1:]]


class Transport(asyncio.Transport):
    """Keeps what is written. Set `stuck` for a client that does not read."""

    def __init__(self) -> None:
        super().__init__()
        self.protocol: Any = None
        self.written = bytearray()
        self.waiting = 0
        self.stuck = False
        self.reading = True
        self.ended = False
        self.closing = False

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self.protocol = protocol

    def write(self, data: bytes | bytearray | memoryview) -> None:
        assert not self.closing, "write to a closed connection"
        assert not self.ended
        self.written += data
        if self.stuck:
            self.waiting += len(data)
            if self.waiting > 256 << 10:
                self.protocol.pause_writing()

    def read(self) -> None:
        """Let the client read everything."""
        self.stuck, self.waiting = False, 0
        self.protocol.resume_writing()

    def get_write_buffer_size(self) -> int:
        return self.waiting

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self.ended = True

    def is_closing(self) -> bool:
        return self.closing

    def close(self) -> None:
        self.abort()

    def abort(self) -> None:
        if not self.closing:
            self.closing = True
            asyncio.get_running_loop().call_soon(self.protocol.connection_lost, None)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return ("127.0.0.1", 1) if name in ("peername", "sockname") else default


@dataclass
class Frame:
    """A frame sent by the server."""

    kind: int
    flags: int
    stream: int
    payload: bytes


@dataclass
class Client:
    """Sends frames to a `Connection`."""

    app: Application | GrpcApp
    max_streams: int = 1 << 20
    settings: list[tuple[int, int]] = field(default_factory=list)
    forgotten: int = 0
    load: ServerLoad | None = None
    ping_seconds: float = 0.0
    account: Account | None = None

    def __post_init__(self) -> None:
        self.transport = Transport()
        load = self.load or server_load()
        info = ConnectionInfo(self.account or Account(load.memory), ("127.0.0.1", 1))
        self.connection = Connection(
            application(self.app), self.transport, info, load, self.max_streams, self._forget, self.ping_seconds
        )
        self.transport.protocol = self.connection
        self.encoder = hpack.Encoder()
        self.decoder = hpack.Decoder()
        self._taken = 0
        self.connection.data_received(frames.PREFACE + frames.settings(self.settings))

    def _forget(self, connection: Connection) -> None:
        self.forgotten += 1

    def send(self, *data: bytes) -> None:
        self.connection.data_received(b"".join(data))

    def headers(self, stream: int, headers: list[tuple[str, str]], *, end: bool = True) -> bytes:
        """Return an encoded HEADERS frame."""
        return frames.frame(
            frames.HEADERS, frames.END_HEADERS | (frames.END_STREAM if end else 0), stream, self.encoder.encode(headers)
        )

    def received(self) -> list[Frame]:
        """Return the frames sent since the last call."""
        found, data = [], self.transport.written
        while self._taken < len(data):
            high, low, kind, flags, stream = frames.FRAME_HEADER.unpack_from(data, self._taken)
            self._taken += frames.FRAME_HEADER.size
            size = high << 16 | low
            found.append(Frame(kind, flags, stream, bytes(data[self._taken : self._taken + size])))
            self._taken += size
        assert self._taken == len(data), "incomplete frame"
        return found

    def resets(self) -> list[tuple[int, int]]:
        """Return the streams reset since the last call, with the error codes."""
        return [
            (frame.stream, int.from_bytes(frame.payload, "big"))
            for frame in self.received()
            if frame.kind == frames.RST_STREAM
        ]

    def goaway(self) -> tuple[int, int] | None:
        """Return the last stream and the error code of a GOAWAY sent since the last call."""
        found = None
        for frame in self.received():
            if frame.kind == frames.GOAWAY:
                found = int.from_bytes(frame.payload[:4], "big"), int.from_bytes(frame.payload[4:8], "big")
        return found

    def status(self, stream: int) -> str:
        """Return the status of the only response on a stream since the last call."""
        blocks = [f for f in self.received() if f.kind == frames.HEADERS and f.stream == stream]
        assert len(blocks) == 1, blocks
        return dict(self.decoder.decode(blocks[0].payload, raw=True))[b":status"].decode()


class App:
    """Responds as each test needs; `requests` holds those that it was called with."""

    def __init__(self, answer: Callable[[Exchange], Awaitable[None]] | None = None) -> None:
        self.answer = answer or plain(b"ok")
        self.requests: list[Request] = []
        self.ended = 0
        self.cancelled = 0

    def stop_streams(self) -> None:
        pass

    async def start(self, exchange: Exchange) -> None:
        self.requests.append(exchange.request)
        try:
            await self.answer(exchange)
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
        finally:
            self.ended += 1


def plain(body: bytes, status: int = 200) -> Callable[[Exchange], Awaitable[None]]:
    """Return an application that responds immediately."""

    async def answer(exchange: Exchange) -> None:
        exchange.start(status, ())
        exchange.end(body)

    return answer


async def read_all(exchange: Exchange) -> None:
    """Read the whole request, and respond with its size."""
    size = len(await exchange.read())
    while not exchange.request_ended:
        size += len(await exchange.read())
    await plain(b"%d" % size)(exchange)


async def wait(exchange: Exchange) -> None:
    """Wait until the client disconnects."""
    while True:
        await exchange.read()


async def run_iterations(count: int = 5) -> None:
    """Let the event loop run `count` iterations."""
    for _ in range(count):
        await asyncio.sleep(0)


async def all_processed(client: Client) -> None:
    """Run the event loop until all received data is processed."""
    while client.connection._deferred:
        await asyncio.sleep(0)


async def silent(exchange: Exchange) -> None:
    return


async def broken(exchange: Exchange) -> None:
    raise ZeroDivisionError


async def started(exchange: Exchange) -> None:
    exchange.start(200, ())


async def broken_later(exchange: Exchange) -> None:
    await started(exchange)
    exchange.write(b"x")
    await exchange.drain()
    raise ZeroDivisionError
