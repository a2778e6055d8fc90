"""The client side of a gRPC stream, against a server built on the h2 library, which enforces the rules of HTTP/2."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Callable

import h2.config
import h2.connection
import h2.events
import h2.settings
import pytest

from raftkv.transport.peer import connection
from raftkv.transport.peer.connection import ClientStream
from tests.support.waiting import until

BOUND_SECONDS = 90.0


class Server:
    """One connection of an h2 server. It returns flow-control credit only when the test calls `widen`."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, window: int, frame: int) -> None:
        config = h2.config.H2Configuration(client_side=False, header_encoding="utf-8")
        self.h2 = h2.connection.H2Connection(config)
        codes = h2.settings.SettingCodes
        values = {codes.INITIAL_WINDOW_SIZE: window, codes.MAX_FRAME_SIZE: frame}
        self.h2.local_settings = h2.settings.Settings(client=False, initial_values=values)
        self.h2.max_inbound_frame_size = frame
        self.h2.initiate_connection()
        self.reader = reader
        self.writer = writer
        self.headers: dict[str, str] = {}
        self.body = bytearray()
        self.frames: list[int] = []
        self.unacknowledged = 0
        self.pings_answered = 0
        self.activity = asyncio.Event()

    async def run(self) -> None:
        self.flush()
        with contextlib.suppress(ConnectionError):
            while data := await self.reader.read(1 << 16):
                for event in self.h2.receive_data(data):
                    self.take(event)
                self.flush()
                self.activity.set()

    def take(self, event: h2.events.Event) -> None:
        match event:
            case h2.events.RequestReceived():
                self.headers = dict(event.headers)
            case h2.events.DataReceived():
                self.body += event.data
                self.frames.append(len(event.data))
                self.unacknowledged += event.flow_controlled_length
            case h2.events.PingAckReceived():
                self.pings_answered += 1

    def widen(self) -> None:
        size, self.unacknowledged = self.unacknowledged, 0
        if size:
            self.h2.acknowledge_received_data(size, 1)
        self.flush()

    def flush(self) -> None:
        self.writer.write(self.h2.data_to_send())


@contextlib.asynccontextmanager
async def connected(
    window: int = 1 << 16, frame: int = 16_384, on_round_trip: Callable[[float], None] = lambda seconds: None
) -> AsyncIterator[tuple[ClientStream, Server, list[bool]]]:
    servers: asyncio.Queue[Server] = asyncio.Queue()
    writable: list[bool] = []

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        server = Server(reader, writer, window, frame)
        servers.put_nowait(server)
        with contextlib.closing(writer):
            await server.run()

    async with asyncio.timeout(BOUND_SECONDS), await asyncio.start_server(accept, "127.0.0.1", 0) as listener:
        call = ClientStream("/s/M", "there", [("some-name", "value")], lambda: writable.append(True), on_round_trip)
        port = listener.sockets[0].getsockname()[1]
        await asyncio.get_running_loop().create_connection(lambda: call, "127.0.0.1", port)
        server = await servers.get()
        await call.ready
        try:
            yield call, server, writable
        finally:
            call.close()
            listener.close()


def framed(message: bytes) -> bytes:
    return b"\0" + len(message).to_bytes(4, "big") + message


async def test_messages_arrive_in_order_within_one_grpc_request() -> None:
    async with connected() as (call, server, _):
        call.write(b"one")
        call.write(b"")
        call.write(b"three" * 100)
        await until(lambda: server.body == framed(b"one") + framed(b"") + framed(b"three" * 100))
        wanted = {":method": "POST", ":path": "/s/M", ":authority": "there", ":scheme": "http", "te": "trailers"}
        assert wanted.items() <= server.headers.items()
        assert server.headers["content-type"] == "application/grpc"
        assert server.headers["some-name"] == "value"


@pytest.mark.parametrize(("window", "frame"), [(100, 16_384), (1 << 16, 16_384), (1 << 24, 1 << 20)])
async def test_flow_control_windows_and_frame_sizes_are_respected(window: int, frame: int) -> None:
    """The h2 library closes the connection if either is exceeded."""
    message = bytes(range(256)) * (40 if window == 100 else 4096)
    async with connected(window, frame) as (call, server, writable):
        writable.clear()
        call.write(message)
        assert call.congested
        await until(lambda: len(server.body) >= min(window, 65_535))
        assert not writable, "the stream must not become writable while the window is closed"
        while len(server.body) < len(message) + 5:
            server.widen()
            before = len(server.body)
            await until(lambda seen=before: len(server.body) > seen)
        assert server.body == framed(message)
        assert max(server.frames) <= frame
        server.widen()
        while call.congested:
            await asyncio.sleep(0)
        assert writable


async def test_a_negative_window_pauses_the_stream() -> None:
    async with connected(1000) as (call, server, _):
        call.write(b"x" * 900)
        await until(lambda: len(server.body) == 905)
        server.h2.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: 10})
        server.flush()
        await until(lambda: server.h2.local_settings.initial_window_size == 10)
        call.write(b"y" * 100)
        server.h2.ping(b"in order")
        server.flush()
        await until(lambda: server.pings_answered == 1)
        assert len(server.body) == 905
        server.h2.increment_flow_control_window(2000, 1)
        server.flush()
        await until(lambda: server.body == framed(b"x" * 900) + framed(b"y" * 100))


@pytest.mark.parametrize("trailers_only", [True, False])
async def test_the_grpc_status_ends_the_call(trailers_only: bool) -> None:
    async with connected() as (call, server, _):
        await until(lambda: server.headers)
        status = [("grpc-status", "9"), ("grpc-message", "not%20you")]
        start = [(":status", "200"), ("content-type", "application/grpc")]
        if trailers_only:
            server.h2.send_headers(1, start + status, end_stream=True)
        else:
            server.h2.send_headers(1, start)
            server.h2.send_headers(1, status, end_stream=True)
        server.flush()
        assert await call.ended == (9, "not you")
        call.write(b"ignored")
        assert not call.congested


async def test_a_failed_call_has_a_reason() -> None:
    async with connected() as (call, server, _):
        await until(lambda: server.headers)
        server.h2.reset_stream(1, 2)
        server.flush()
        assert await call.ended == (None, "the call was reset with HTTP/2 error 2")
    async with connected() as (call, server, _):
        server.writer.transport.abort()
        code, text = await call.ended
        assert (code, text.startswith("the connection was lost")) == (None, True)
    async with connected() as (call, server, _):
        await until(lambda: server.headers)
        server.h2.send_headers(1, [(":status", "404")], end_stream=True)
        server.flush()
        assert await call.ended == (None, "HTTP status 404")
    async with connected() as (call, server, _):
        server.writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        code, text = await call.ended
        assert (code, text) == (None, "the server does not speak HTTP/2: a frame is larger than 16384 bytes")


async def test_a_call_ends_when_a_ping_is_not_answered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "PING_SECONDS", 0.01)
    round_trips: list[float] = []
    async with connected(on_round_trip=round_trips.append) as (call, server, _):
        for _ in range(3):
            server.activity.clear()
            await server.activity.wait()
        while len(round_trips) < 2:
            await asyncio.sleep(0.001)
        assert all(0 < seconds < BOUND_SECONDS for seconds in round_trips)
        assert not call.ended.done()
        monkeypatch.setattr(connection, "PONG_SECONDS", 0.01)
        server.flush = lambda: None  # type: ignore[method-assign]
        code, text = await call.ended
        assert (code, text.startswith("nothing received")) == (None, True)


async def test_a_call_can_be_closed_after_waiting_for_its_end_has_timed_out() -> None:
    async with connected() as (call, server, _):
        await until(lambda: server.headers)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(call.ended, 0.01)
        call.close()
        while not server.reader.at_eof():
            await asyncio.sleep(0)


async def test_a_call_closed_before_it_connects_closes_its_connection() -> None:
    # Nothing accepts the connection, so no socket of a server is left open when the loop ends.
    with socket.create_server(("127.0.0.1", 0)) as listener:
        late = ClientStream("/s/M", "there", [], lambda: None)
        late.close()
        host, port = listener.getsockname()
        transport, _ = await asyncio.get_running_loop().create_connection(lambda: late, host, port)
        assert transport.is_closing()


@pytest.mark.plain_python("subclasses a compiled class")
@pytest.mark.loop("uvloop")
async def test_a_call_can_be_closed_after_connecting_was_cancelled() -> None:
    """An exception raised here used to replace the cancellation, so that a stopping member kept connecting forever."""

    class Interrupted(ClientStream):
        task: asyncio.Task[object]

        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            super().connection_made(transport)
            self.task.cancel()

    loop = asyncio.get_running_loop()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        host, port = listener.getsockname()
        call = Interrupted("/s/M", "there", [], lambda: None)
        call.task = asyncio.ensure_future(loop.create_connection(lambda: call, host, port))
        with pytest.raises(asyncio.CancelledError):
            await call.task
        # uvloop closes the transport one iteration later.
        await asyncio.sleep(0)
        call.close()
        assert call.ended.done()
