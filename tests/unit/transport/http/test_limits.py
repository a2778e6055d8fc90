"""Timeouts and limits of connections, over real sockets.

Guarantees: overload.
"""

import asyncio
import socket

import pytest

from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import CALL_BYTES, FRAMES_PER_WORK, MAX_OUTPUT_BYTES, READ_SECONDS, Limits
from raftkv.server.config import Config
from raftkv.system.listening import listen
from raftkv.transport.http import connection, frames
from raftkv.transport.http import limits as http_limits
from raftkv.transport.http.exchange import Exchange
from raftkv.transport.http.http1 import Http1
from raftkv.transport.http.http2 import MAX_BLOCK_FRAMES
from raftkv.transport.http.requests import MAX_CACHE_BYTES, ConnectionInfo
from tests.support.budgets import server_load, unlimited_account
from tests.support.serving import http_server
from tests.unit.transport.http.memory import GET, App, Client, Transport, all_processed, plain, run_iterations, wait
from tests.unit.transport.http.sockets import (
    HANDSHAKE,
    WAIT_SECONDS,
    connect,
    get,
    read_to_end,
    requests,
    send_all,
    serving,
)

CALM = frames.ErrorCode.ENHANCE_YOUR_CALM
UNREAD = CALL_BYTES


HALF_FRAME = frames.FRAME_HEADER.pack(0, 100, frames.PING, 0, 0) + b"half"
HALF_HEADERS = frames.frame(frames.HEADERS, 0, 1, b"\x82")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("begun", "more"),
    [
        (HALF_FRAME, b"x"),
        (HALF_HEADERS, frames.frame(frames.CONTINUATION, 0, 1, b"\x86")),
        (frames.PREFACE[:20], b""),
    ],
    ids=["frame", "headers", "preface"],
)
@pytest.mark.deadline(60)
async def test_an_incomplete_frame_times_out(begun: bytes, more: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    """This happens however slowly more data arrives. A connection that is idle between frames stays open."""
    monkeypatch.setattr(http_limits, "FRAME_SECONDS", 0.3)
    async with serving(App()) as server, connect(server) as slow, connect(server) as idle:
        await send_all(idle, HANDSHAKE)
        await send_all(slow, begun if begun == frames.PREFACE[:20] else HANDSHAKE + begun)
        reading = asyncio.create_task(read_to_end(slow))
        async with asyncio.timeout(WAIT_SECONDS):
            while not reading.done():
                if more:
                    await send_all(slow, more)
                await asyncio.sleep(0.02)
        assert b"not completed in time" in reading.result()
        assert (await get(server)).endswith(b"ok\r\n0\r\n\r\n")
        idling = asyncio.create_task(read_to_end(idle))
        await send_all(idle, requests(1, GET))
        await asyncio.sleep(0)
        assert not idling.done()
        idle.shutdown(socket.SHUT_WR)
        assert b"not completed in time" not in await idling


@pytest.mark.loop("virtual")
async def test_an_incomplete_frame_times_out_once_reading_has_resumed(monkeypatch: pytest.MonkeyPatch) -> None:
    client = Client(App())
    monkeypatch.setattr(client.transport, "get_write_buffer_size", lambda: 2 * MAX_OUTPUT_BYTES)
    client.connection.pause_writing()
    client.send(ping(), ping()[:-1])
    await asyncio.sleep(2 * http_limits.FRAME_SECONDS)
    assert not client.connection.closed
    monkeypatch.undo()
    client.connection.resume_writing()
    await asyncio.sleep(2 * http_limits.FRAME_SECONDS)
    assert b"not completed in time" in client.transport.written


@pytest.mark.deadline(60)
async def test_a_busy_connection_does_not_time_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each read of a busy connection may end inside a frame."""
    client = Client(App())
    watched = client.connection
    data = frames.frame(frames.PING, 0, 0, bytes(8)) * 3
    client.send(data[:25])
    for _ in range(5):
        assert watched._frame_timer is not None
        watched._frame_timer.cancel()
        client.send(data[25:], data[:25])
        watched._check_frame()
        assert not client.transport.ended
    watched._frame_timer.cancel()
    watched._check_frame()
    assert client.goaway() == (0, CALM)


def held(client: Client) -> int:
    """Return the bytes that the budget counts for the streams of the only client."""
    return client.connection.load.memory.used_bytes - client.connection.account.fixed_bytes


@pytest.mark.loop("virtual")
async def test_a_response_that_is_not_read_is_reset_but_a_slow_one_is_not() -> None:
    load = server_load()
    client = Client(App(plain(b"x" * 1000)), settings=[(frames.INITIAL_WINDOW_SIZE, 0)], load=load)
    client.send(client.headers(1, GET), client.headers(3, GET))
    await run_iterations()
    assert held(client) == 2 * (1000 + UNREAD)
    client.send(frames.number_frame(frames.WINDOW_UPDATE, 3, 10))
    await asyncio.sleep(READ_SECONDS + 1)
    await run_iterations()
    assert client.resets() == [(1, frames.ErrorCode.CANCEL)]
    assert held(client) == 990 + UNREAD
    for _ in range(5):
        client.send(frames.number_frame(frames.WINDOW_UPDATE, 3, 10))
        await asyncio.sleep(READ_SECONDS + 1)
    await run_iterations()
    assert client.resets() == []
    client.send(frames.number_frame(frames.WINDOW_UPDATE, 3, 1000))
    assert held(client) == 0
    assert not client.connection._streams


@pytest.mark.deadline(60)
async def test_streams_with_closed_windows_are_reset(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.transport.http.stream.READ_SECONDS", 0.2)
    load = server_load()
    server = http_server(App(plain(b"x" * 1000)), listen("127.0.0.1", 0), grace_seconds=WAIT_SECONDS, load=load)
    await server.start()
    async with connect(server) as wild:
        closed = frames.PREFACE + frames.settings([(frames.INITIAL_WINDOW_SIZE, 0)])
        await send_all(wild, closed + requests(1000, GET))
        async with asyncio.timeout(WAIT_SECONDS):
            while server.budget.memory.buffered_bytes < 1000:
                await asyncio.sleep(0)
            while server.budget.memory.buffered_bytes:
                await asyncio.sleep(0.01)
        assert (await get(server)).startswith(b"HTTP/1.1 200")
    await server.stop()
    assert load.connections == 0


@pytest.mark.deadline(60)
async def test_unsent_bytes_are_released_when_the_client_disconnects() -> None:
    load = server_load()
    client = Client(App(plain(b"x" * 1000)), settings=[(frames.INITIAL_WINDOW_SIZE, 0)], load=load)
    client.send(client.headers(1, GET), client.headers(3, GET))
    await run_iterations()
    client.send(frames.number_frame(frames.RST_STREAM, 1, 8))
    assert held(client) == 1000 + UNREAD
    client.connection.connection_lost(None)
    assert load.memory.used_bytes == 0


@pytest.mark.parametrize("name", ["x", "grpc-timeout"])
@pytest.mark.deadline(60)
async def test_large_headers_count_as_in_flight_while_their_stream_is_open(name: str) -> None:
    load, large = server_load(MemoryBudget(Limits(150_000))), [*GET, (name, "1" * 10_000)]
    client = Client(App(wait), load=load)
    for stream, headers in ((1, large), (3, large), (5, large), (7, GET)):
        client.send(client.headers(stream, headers))
        await all_processed(client)
    await run_iterations()
    assert client.resets() == [(5, frames.ErrorCode.REFUSED_STREAM)]
    assert 60_000 < held(client) < 63_000
    assert load.memory.refused_calls == 1
    client.send(frames.number_frame(frames.RST_STREAM, 1, 8))
    assert 30_000 < held(client) < 32_000
    client.connection.connection_lost(None)
    assert load.memory.used_bytes == 0


@pytest.mark.parametrize(
    "small", [frames.settings([]), frames.frame(frames.PRIORITY, 0, 1, bytes(5)), frames.frame(99, 0, 0)]
)
@pytest.mark.deadline(60)
async def test_floods_of_small_frames_are_deferred(small: bytes) -> None:
    """One read may contain tens of thousands of them, which once took 0.1 s in a single iteration."""
    client = Client(App())
    await run_iterations()
    client.received()
    client.send(small * int((connection.ITERATION_WORK + 6 * connection.BATCH_WORK) * FRAMES_PER_WORK), ping())
    for _ in range(3):
        assert not client.transport.reading
        assert not [frame for frame in client.received() if frame.kind == frames.PING]
        await run_iterations(2)
    await all_processed(client)
    assert client.transport.reading
    assert client.received()[-1].kind == frames.PING


@pytest.mark.parametrize("chunks", [MAX_BLOCK_FRAMES, MAX_BLOCK_FRAMES + 1])
@pytest.mark.deadline(60)
async def test_a_header_block_has_a_limited_number_of_frames(chunks: int) -> None:
    client = Client(App())
    block = client.encoder.encode([*GET, ("x", "y" * 1000)])
    first, rest = block[: 1 - chunks], block[1 - chunks :]
    client.send(frames.frame(frames.HEADERS, frames.END_STREAM, 1, first))
    for number in range(chunks - 1):
        last = frames.END_HEADERS if number == chunks - 2 else 0
        client.send(frames.frame(frames.CONTINUATION, last, 1, rest[number : number + 1]))
    await run_iterations()
    if chunks > MAX_BLOCK_FRAMES:
        assert client.goaway() == (0, CALM)
    else:
        assert client.status(1) == "200"


# Pings


def ping() -> bytes:
    return frames.frame(frames.PING, 0, 0, bytes(8))


@pytest.mark.deadline(60)
async def test_too_frequent_pings_close_the_connection_if_there_is_a_limit() -> None:
    client = Client(App(), ping_seconds=5.0)
    client.send(ping() * 3)
    assert client.goaway() is None
    client.send(ping())
    assert client.goaway() == (0, CALM)
    patient = Client(App())
    patient.send(ping() * 1000)
    assert patient.goaway() is None


@pytest.mark.deadline(60)
async def test_pings_between_requests_are_allowed() -> None:
    """Clients send a ping for each part of a response to measure the bandwidth."""
    client = Client(App(), ping_seconds=5.0)
    for stream in range(1, 101, 2):
        client.send(client.headers(stream, GET), ping())
        await run_iterations()
        client.send(ping())
    assert client.goaway() is None


def window(stream: int, size: int) -> bytes:
    return frames.number_frame(frames.WINDOW_UPDATE, stream, size)


@pytest.mark.deadline(60)
async def test_pings_after_data_are_allowed() -> None:
    """A watch sends an event occasionally, and the client answers each with a WINDOW_UPDATE and a ping."""
    events: asyncio.Queue[bytes] = asyncio.Queue()

    async def watch(exchange: Exchange) -> None:
        exchange.start(200, ())
        while True:
            exchange.write(await events.get())
            await exchange.drain()

    client = Client(App(watch), ping_seconds=5.0)
    client.send(client.headers(1, GET), ping())
    for _ in range(50):
        events.put_nowait(bytes(100))
        await run_iterations()
        client.send(window(0, 100), window(1, 100), ping())
    assert client.goaway() is None
    client.send(*[window(0, 1) + window(1, 1) + ping()] * 3)
    assert client.goaway() == (1, CALM), "WINDOW_UPDATE frames do not count as activity"


WATCHES = {
    "as often as may be": (5.0, True),
    "etcdctl, gRPC for Go at its most impatient, this project's clients": (10.0, True),
    "Kubernetes": (30.0, True),
    "without a stream, as often as may be": (5.0, False),
    "gRPC for Go that may ping without a stream": (10.0, False),
    "jetcd": (30.0, False),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", WATCHES)
@pytest.mark.loop("virtual")
async def test_the_keepalives_of_real_clients_are_allowed_for_a_day(name: str) -> None:
    seconds, streaming = WATCHES[name]
    client = Client(App(wait), ping_seconds=Config().grpc_keepalive_min_time_seconds)
    if streaming:
        client.send(client.headers(1, GET, end=False))
    for _ in range(int(86_400 / seconds)):
        client.send(ping())
        assert [frame.kind for frame in client.received() if frame.kind != frames.SETTINGS][-1:] == [frames.PING]
        await asyncio.sleep(seconds)
    if streaming:
        client.connection.abort()


@pytest.mark.parametrize("streaming", [True, False])
@pytest.mark.loop("virtual")
async def test_pings_every_second_close_the_connection(streaming: bool) -> None:
    client = Client(App(wait), ping_seconds=Config().grpc_keepalive_min_time_seconds)
    if streaming:
        client.send(client.headers(1, GET, end=False))
    told = []
    for _ in range(4):
        client.send(ping())
        told.append(client.goaway())
        await asyncio.sleep(1.0)
    assert told == [None, None, None, (int(streaming), CALM)]


@pytest.mark.deadline(60)
async def test_pings_may_be_slightly_early() -> None:
    watch = http_limits.PingLimiter(5.0)
    assert not any(watch.too_many(5.0 * number, (0, 0)) for number in range(100))
    # The client's clock is fast, and the network adds jitter.
    assert not any(watch.too_many(2000 + 4.6 * number, (0, 0)) for number in range(100))
    early = [watch.too_many(4000 + 4.4 * number, (0, 0)) for number in range(5)]
    assert early == [False, False, False, True, True]


@pytest.mark.deadline(60)
async def test_a_ping_flood_ends_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    server = http_server(App(), listen("127.0.0.1", 0), grace_seconds=1.0, ping_seconds=5.0)
    await server.start()
    async with connect(server) as wild:
        reading = asyncio.create_task(read_to_end(wild))
        await send_all(wild, HANDSHAKE + ping() * 100_000)
        async with asyncio.timeout(WAIT_SECONDS):
            assert b"too_many_pings" in await reading
        assert (await get(server)).endswith(b"ok\r\n0\r\n\r\n")
    await server.stop()


@pytest.mark.deadline(60)
async def test_a_pipelined_request_waits_until_the_socket_has_taken_the_previous_response() -> None:
    transport, account = Transport(), unlimited_account()
    transport.stuck = True
    transport.protocol = Http1(
        App(plain(bytes(300_000))), transport, ConnectionInfo(account), lambda _: None, lambda _: None
    )
    transport.protocol.data_received(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n" * 2)
    await run_iterations()
    assert transport.written.count(b"200 OK") == 1
    assert account.buffered_bytes > 300_000
    transport.read()
    await run_iterations()
    assert (transport.written.count(b"200 OK"), account.total_bytes) == (2, 0)


@pytest.mark.deadline(60)
async def test_the_cache_of_headers_is_limited_by_their_decoded_size() -> None:
    client = Client(App())
    for number in range(100):
        client.send(client.headers(2 * number + 1, GET + [("x", "y")] * number))
        await all_processed(client)
    cached = client.connection._header_reader._cache.values()
    assert 0 < sum(one.header_bytes for one in cached) < client.connection.account.fixed_bytes <= MAX_CACHE_BYTES
