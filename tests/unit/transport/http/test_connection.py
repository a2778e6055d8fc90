"""HTTP/2 connections: protocol errors of clients, flow control, and shutdown."""

import asyncio
import gc
from collections.abc import Awaitable, Callable

import pytest

from raftkv.transport.http import connection as module
from raftkv.transport.http import frames, http2
from raftkv.transport.http.exchange import Exchange
from raftkv.transport.http.frames import ErrorCode
from raftkv.transport.http.stream import Stream
from tests.unit.transport.http.memory import (
    GET,
    POST,
    App,
    Client,
    all_processed,
    broken,
    broken_later,
    plain,
    read_all,
    run_iterations,
    silent,
    started,
    wait,
)

pytestmark = pytest.mark.deadline(90)

H, D = frames.HEADERS, frames.DATA
END, WHOLE = frames.END_STREAM, frames.END_HEADERS


def raw(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return frames.frame(kind, flags, stream, payload)


PROTOCOL, SIZE, FLOW = ErrorCode.PROTOCOL_ERROR, ErrorCode.FRAME_SIZE_ERROR, ErrorCode.FLOW_CONTROL_ERROR
CALM, COMPRESSION = ErrorCode.ENHANCE_YOUR_CALM, ErrorCode.COMPRESSION_ERROR
MAX = frames.MAX_WINDOW

FATAL = {
    "headers on stream 0": (raw(H, WHOLE, 0, b"\x82"), PROTOCOL),
    "headers on an even stream": (raw(H, WHOLE, 2, b"\x82"), PROTOCOL),
    "headers too short for a priority": (raw(H, WHOLE | 0x20, 3, b"\0\0\0"), SIZE),
    "headers of nothing but padding": (raw(H, WHOLE | 0x8, 3, b"\x05abc"), PROTOCOL),
    "padded headers without a length": (raw(H, WHOLE | 0x8, 3), SIZE),
    "headers of no table entry": (raw(H, WHOLE, 3, b"\xff\xff\x7f"), COMPRESSION),
    "truncated headers": (raw(H, WHOLE, 3, b"\x40\x0aab"), COMPRESSION),
    "an integer without end": (raw(H, WHOLE, 3, b"\xff" + b"\xff" * 40), COMPRESSION),
    "a table larger than allowed": (raw(H, WHOLE, 3, b"\x3f\xff\xff\x03\x82"), COMPRESSION),
    "a header list too large": (raw(H, WHOLE, 3, b"\x40\x01a\x7f\xa1\x1e" + b"b" * 4000 + b"\xbe" * 80), COMPRESSION),
    "data on stream 0": (raw(D, 0, 0, b"x"), PROTOCOL),
    "data on an even stream": (raw(D, 0, 2, b"x"), PROTOCOL),
    "data of a stream to come": (raw(D, 0, 9, b"x"), PROTOCOL),
    "more padding than data": (raw(D, 0x8, 1, b"\x09abc"), PROTOCOL),
    "a continuation of nothing": (raw(frames.CONTINUATION, WHOLE, 1, b"\x82"), PROTOCOL),
    "a continuation of another": (raw(H, 0, 3, b"\x82") + raw(frames.CONTINUATION, WHOLE, 5, b"\x82"), PROTOCOL),
    "a ping amid headers": (raw(H, 0, 3, b"\x82") + raw(frames.PING, 0, 0, bytes(8)), PROTOCOL),
    "empty continuations": (raw(H, 0, 3, b"\x82") + raw(frames.CONTINUATION, 0, 3), CALM),
    "endless continuations": (raw(H, 0, 3, b"\x82") + raw(frames.CONTINUATION, 0, 3, bytes(16_000)) * 17, CALM),
    "priority of stream 0": (raw(frames.PRIORITY, 0, 0, bytes(5)), PROTOCOL),
    "a short priority": (raw(frames.PRIORITY, 0, 1, bytes(4)), SIZE),
    "a reset of stream 0": (raw(frames.RST_STREAM, 0, 0, bytes(4)), PROTOCOL),
    "a reset of a stream to come": (raw(frames.RST_STREAM, 0, 9, bytes(4)), PROTOCOL),
    "a reset of an even stream": (raw(frames.RST_STREAM, 0, 2, bytes(4)), PROTOCOL),
    "a short reset": (raw(frames.RST_STREAM, 0, 1, bytes(3)), SIZE),
    "settings on a stream": (raw(frames.SETTINGS, 0, 1), PROTOCOL),
    "truncated settings": (raw(frames.SETTINGS, 0, 0, bytes(5)), SIZE),
    "an acknowledgement that says more": (raw(frames.SETTINGS, frames.ACK, 0, bytes(6)), SIZE),
    "a push of 2": (frames.settings([(frames.ENABLE_PUSH, 2)]), PROTOCOL),
    "a window of 2^31": (frames.settings([(frames.INITIAL_WINDOW_SIZE, MAX + 1)]), FLOW),
    "frames too small": (frames.settings([(frames.MAX_FRAME_SIZE, 16_383)]), PROTOCOL),
    "frames too large": (frames.settings([(frames.MAX_FRAME_SIZE, 1 << 24)]), PROTOCOL),
    "a push": (raw(frames.PUSH_PROMISE, WHOLE, 1, bytes(5)), PROTOCOL),
    "a ping on a stream": (raw(frames.PING, 0, 1, bytes(8)), PROTOCOL),
    "a short ping": (raw(frames.PING, 0, 0, bytes(7)), SIZE),
    "a goaway on a stream": (raw(frames.GOAWAY, 0, 1, bytes(8)), PROTOCOL),
    "a short goaway": (raw(frames.GOAWAY, 0, 0, bytes(7)), SIZE),
    "a window that does not grow": (frames.number_frame(frames.WINDOW_UPDATE, 0, 0), PROTOCOL),
    "a connection's window too large": (frames.number_frame(frames.WINDOW_UPDATE, 0, MAX), FLOW),
    "a window of a stream to come": (frames.number_frame(frames.WINDOW_UPDATE, 9, 1), PROTOCOL),
    "a window of an even stream": (frames.number_frame(frames.WINDOW_UPDATE, 2, 1), PROTOCOL),
    "a short window": (raw(frames.WINDOW_UPDATE, 0, 1, bytes(3)), SIZE),
    "a stream's window that its setting makes too large": (
        frames.number_frame(frames.WINDOW_UPDATE, 1, MAX - 65_535)
        + frames.settings([(frames.INITIAL_WINDOW_SIZE, 65_536)]),
        FLOW,
    ),
    "a frame too large": (b"\0\x40\x01" + bytes(6) + bytes(16_385), SIZE),
}


@pytest.mark.parametrize("name", FATAL)
async def test_a_fatal_error_is_sent_in_goaway_and_ends_the_connection(name: str) -> None:
    data, code = FATAL[name]
    app = App(wait)
    client = Client(app)
    client.send(client.headers(1, POST, end=False))
    await run_iterations()
    client.received()
    client.send(data)
    assert client.goaway() == (1, code)
    client.send(client.headers(11, GET))
    assert client.transport.ended, "the output is sent before the connection closes"
    await run_iterations()
    assert (len(app.requests), app.ended) == (1, 1), "the running request is cancelled, and the new one never starts"
    client.transport.abort()
    await run_iterations()
    assert client.forgotten == 1


STREAM = {
    "content shorter than said": ([*POST, ("content-length", "3")], raw(D, END, 1, b"ab"), PROTOCOL),
    "content longer than said": ([*POST, ("content-length", "3")], raw(D, 0, 1, b"abcd"), PROTOCOL),
    "no content where some was said": ([*POST, ("content-length", "3")], raw(D, END, 1), PROTOCOL),
    "a window that does not grow": (POST, frames.number_frame(frames.WINDOW_UPDATE, 1, 0), PROTOCOL),
    "a window too large": (POST, frames.number_frame(frames.WINDOW_UPDATE, 1, MAX), FLOW),
    "headers that do not end the request": (POST, raw(H, WHOLE, 1, b"\0\x01a\x01b"), PROTOCOL),
    "a method among trailers": (POST, raw(H, WHOLE | END, 1, b"\x82"), PROTOCOL),
    "a name in capitals among trailers": (POST, raw(H, WHOLE | END, 1, b"\0\x01A\x01b"), PROTOCOL),
    "more than its window": (POST, raw(D, 0, 1, bytes(16_384)) * 257, FLOW),
}


@pytest.mark.parametrize("name", STREAM)
async def test_a_stream_error_does_not_affect_other_streams(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    headers, data, code = STREAM[name]
    monkeypatch.setattr(http2, "FRAMES_PER_WORK", 10.0)
    app = App(wait)
    client = Client(app)
    client.send(client.headers(1, headers, end=False))
    await run_iterations()
    app.answer = plain(b"ok")
    client.send(data, client.headers(3, GET))
    assert client.resets() == [(1, code)]
    await run_iterations()
    assert client.status(3) == "200"
    assert (app.cancelled, client.transport.ended) == (1, False)


@pytest.mark.parametrize("late", [raw(D, 0, 1, b"x"), raw(H, WHOLE | END, 1, b"\0\x01a\x01b")], ids=["data", "headers"])
async def test_frames_after_the_end_of_a_request_reset_its_stream(late: bytes) -> None:
    client = Client(App(wait))
    client.send(client.headers(1, GET), late)
    assert client.resets() == [(1, ErrorCode.STREAM_CLOSED)]
    client.send(late)
    assert client.goaway() is None, "the client may have sent it before the reset"


@pytest.mark.parametrize("stream", [3, 5], ids=["skipped", "used"])
@pytest.mark.parametrize("end", [True, False])
async def test_a_request_needs_a_higher_stream_id_than_all_earlier_ones(stream: int, end: bool) -> None:
    app = App()
    client = Client(app)
    client.send(client.headers(5, GET))
    await run_iterations()
    assert client.status(5) == "200"
    client.send(client.headers(stream, POST, end=end))
    assert client.goaway() == (5, PROTOCOL)
    await run_iterations()
    assert (len(app.requests), client.transport.ended) == (1, True)


MALFORMED = [
    [*GET, ("connection", "close")],
    [*GET, ("te", "gzip")],
    [*GET, ("Upper", "x")],
    [*GET, ("with space", "x")],
    [*GET, ("", "x")],
    [*GET, ("x", "a\r\nb")],
    [*GET, ("x", "a\0b")],
    [*GET, ("x", " a")],
    [*GET, ("content-length", "1"), ("content-length", "2")],
    [*GET, ("content-length", "-1")],
    [*GET, ("content-length", "9" * 5000)],
    [*GET, (":method", "GET")],
    [*GET, ("x", "y"), (":authority", "late")],
    [*GET, (":protocol", "websocket")],
    GET[1:],
    [*GET[:1], *GET[2:]],
    [GET[0], GET[1], (":path", "")],
    [GET[0], GET[1], (":path", "relative")],
    [GET[0], GET[1], (":path", "/a\r\nb")],
]


@pytest.mark.parametrize("headers", MALFORMED)
async def test_malformed_headers_reset_their_stream(headers: list[tuple[str, str]]) -> None:
    app = App()
    client = Client(app)
    for stream in (1, 3, 5):
        client.send(client.headers(stream, headers))
        assert client.resets() == [(stream, PROTOCOL)]
        await all_processed(client)
    assert app.requests == []
    client.send(client.headers(7, GET))
    await run_iterations()
    assert client.status(7) == "200"


async def test_the_authority_replaces_the_host_header() -> None:
    app = App()
    client = Client(app)
    client.send(client.headers(1, [*GET, ("host", "other")]))
    await run_iterations()
    assert app.requests[0].headers == [(b"host", b"x")]


async def test_cached_blocks_follow_the_dynamic_table() -> None:
    """Within one block, two entries may replace the only entry of a full table, and have the same size."""
    app = App()
    client = Client(app)
    ask = b"\x82\x86\x84\xbe"  # GET, http, /, and the newest entry of the table

    def entry(value: bytes) -> bytes:
        return b"\x40\x01n" + b"\x7f\xb1\x1e" + value * 4016

    for stream in range(1, 80, 4):
        new = b"%c" % (ord("a") + stream % 26)
        client.send(raw(H, WHOLE | END, stream, b"\x82\x86\x84" + entry(b"?") + entry(new)))
        client.send(raw(H, WHOLE | END, stream + 2, ask))
        await run_iterations()
        assert app.requests[-1].headers[-1] == (b"n", new * 4016)


async def test_a_block_is_not_cached_while_the_table_is_too_small_for_it() -> None:
    app = App()
    client = Client(app)
    keep = b"\x82\x86\x84\x40\x01n\x01v"
    client.send(raw(H, WHOLE | END, 1, b"\x20" + keep), raw(H, WHOLE | END, 3, keep))
    client.send(raw(H, WHOLE | END, 5, b"\x3f\xe1\x1f\x82\x86\x84"), raw(H, WHOLE | END, 7, keep))
    client.send(raw(H, WHOLE | END, 9, b"\x82\x86\x84\xbe"))
    await run_iterations()
    assert [request.headers for request in app.requests[-2:]] == [[(b"n", b"v")]] * 2


async def test_repeated_malformed_requests_use_no_memory() -> None:
    client = Client(App())
    for stream in range(1, 2000, 2):
        client.send(client.headers(stream, GET[1:]))
    gc.collect()
    before = len(gc.get_objects())
    for stream in range(2001, 6000, 2):
        client.send(client.headers(stream, GET[1:]))
        client.transport.written.clear()
    gc.collect()
    assert len(gc.get_objects()) - before < 500


# Unusual responses


async def twice(exchange: Exchange) -> None:
    await started(exchange)
    await started(exchange)


async def body_first(exchange: Exchange) -> None:
    exchange.end(b"x")


@pytest.mark.parametrize("answer", [silent, broken, started, twice, body_first])
async def test_a_failure_before_the_response_is_status_500(answer: Callable[..., Awaitable[None]]) -> None:
    client = Client(App(answer))
    client.send(client.headers(1, GET))
    await run_iterations()
    assert client.status(1) == "500"


async def test_a_failure_during_the_response_resets_the_stream() -> None:
    client = Client(App(broken_later))
    client.send(client.headers(1, GET))
    await run_iterations()
    assert client.resets() == [(1, ErrorCode.INTERNAL_ERROR)]


@pytest.mark.parametrize(("method", "status"), [("HEAD", 200), ("GET", 204), ("GET", 304)])
async def test_responses_without_a_body(method: str, status: int) -> None:
    client = Client(App(plain(b"body", status)))
    client.send(client.headers(1, [(":method", method), *GET[1:]]))
    await run_iterations()
    found = client.received()
    assert b"".join(frame.payload for frame in found if frame.kind == D) == b""
    assert found[-1].flags & END


# Windows


async def large(exchange: Exchange) -> None:
    await plain(b"x" * 1000)(exchange)


def data_of(client: Client) -> dict[int, int]:
    sizes: dict[int, int] = {}
    for frame in client.received():
        if frame.kind == D:
            sizes[frame.stream] = sizes.get(frame.stream, 0) + len(frame.payload)
    return sizes


@pytest.mark.parametrize("size", [0, 3])
async def test_a_window_shrinks_while_the_stream_waits_for_the_connections_window(size: int) -> None:
    client = Client(App(plain(b"x" * 65_000)))
    client.send(*[client.headers(stream, GET) for stream in (1, 3)])
    await run_iterations()
    assert data_of(client) == {1: 65_000, 3: 535}
    client.send(frames.settings([(frames.INITIAL_WINDOW_SIZE, size)]))
    client.send(frames.number_frame(frames.WINDOW_UPDATE, 0, 100_000))
    assert data_of(client) == {}
    client.send(frames.number_frame(frames.WINDOW_UPDATE, 3, 540))
    assert data_of(client) == {3: 540 + size - 535}
    client.send(frames.settings([(frames.INITIAL_WINDOW_SIZE, 65_535)]))
    assert sum(data_of(client).values()) == 65_000 - 535 - (540 + size - 535)


async def test_large_answers_starved_a_watch_on_the_same_connection() -> None:
    """etcd 15402. All streams share a window that the client opens, however much data some of them have."""
    begun = asyncio.Event()

    async def answer(exchange: Exchange) -> None:
        if exchange.request.path == "/large":
            await plain(bytes(1 << 20))(exchange)
            return
        exchange.start(200, ())
        await begun.wait()
        exchange.write(b"event")
        await exchange.drain()
        await wait(exchange)

    client = Client(App(answer), settings=[(frames.INITIAL_WINDOW_SIZE, MAX)])
    ask = [(name, "/large" if name == ":path" else value) for name, value in GET]
    client.send(*[client.headers(stream, ask) for stream in (1, 3, 5)], client.headers(7, GET))
    await run_iterations()
    begun.set()
    await run_iterations()
    assert 7 not in data_of(client)
    client.send(frames.number_frame(frames.WINDOW_UPDATE, 0, 4 * frames.FRAME_BYTES))
    assert data_of(client)[7] == len(b"event")


async def test_a_response_that_never_waits_yields_to_the_event_loop() -> None:
    """Neither a window nor the socket makes the application wait."""
    chunk = b"x" * (128 << 10)

    async def much(exchange: Exchange) -> None:
        exchange.start(200, ())
        for _ in range(100):
            exchange.write(chunk)
            await exchange.drain()
        exchange.end(chunk)

    app = App(much)
    client = Client(app, settings=[(frames.INITIAL_WINDOW_SIZE, MAX)])
    client.send(frames.number_frame(frames.WINDOW_UPDATE, 0, MAX - frames.DEFAULT_WINDOW), client.headers(1, GET))
    most = 0
    while not app.ended:
        before = len(client.transport.written)
        await asyncio.sleep(0)
        most = max(most, len(client.transport.written) - before)
    await run_iterations()
    body = b"".join(frame.payload for frame in client.received() if frame.kind == D)
    assert body == chunk * 101
    assert most < 1 << 20


async def test_thousands_of_settings_visit_the_streams_once(monkeypatch: pytest.MonkeyPatch) -> None:
    client = Client(App(large), settings=[(frames.INITIAL_WINDOW_SIZE, 0)])
    streams = range(1, 2001, 2)
    for stream in streams:
        client.send(client.headers(stream, GET))
    await all_processed(client)
    await run_iterations()
    assert data_of(client) == {}
    asked = 0
    queue = client.connection._enqueue

    def counted(stream: object) -> None:
        nonlocal asked
        asked += 1
        queue(stream)  # type: ignore[arg-type]

    monkeypatch.setattr(client.connection, "_enqueue", counted)
    client.send(frames.settings([(frames.INITIAL_WINDOW_SIZE, n % 2) for n in range(2000)]) * 20)
    assert data_of(client) == dict.fromkeys(streams, 1)
    assert asked < 5 * len(streams)


@pytest.mark.slow
async def test_a_client_that_does_not_read_is_not_read() -> None:
    client = Client(App(large))
    client.transport.stuck = True
    sent = 0
    ping = frames.frame(frames.PING, 0, 0, bytes(8)) * 1000
    while client.transport.reading and sent < 100:
        client.send(ping)
        client.send(*[client.headers(sent * 200 + n * 2 + 1, GET[1:]) for n in range(100)])
        await all_processed(client)
        sent += 1
    assert not client.transport.reading
    assert len(client.transport.written) < module.STREAM_WINDOW_BYTES
    client.transport.read()
    await all_processed(client)
    assert client.transport.reading
    client.send(client.headers(100_001, GET))
    await run_iterations()
    client.transport.read()
    assert any(f.stream == 100_001 for f in client.received())


@pytest.mark.slow
async def test_unread_responses_pause_reading() -> None:
    app = App(plain(b""))
    client = Client(app)
    client.transport.stuck = True
    stream = 1
    while client.transport.reading and stream < 400_000:
        client.send(client.headers(stream, GET))
        stream += 2
        # An exhausted share would also pause reading.
        if not client.connection.load.scheduler.input.has_room():
            await run_iterations()
    await run_iterations()
    assert not client.transport.reading
    assert len(client.transport.written) < 2 << 20


async def test_a_client_has_a_limited_share_of_an_iteration() -> None:
    app = App(wait)
    client = Client(app)
    client.send(*[client.headers(stream, GET) for stream in range(1, 2001, 2)])
    begun = []
    while len(app.requests) < 1000:
        before = len(app.requests)
        await asyncio.sleep(0)
        begun.append(len(app.requests) - before)
        assert client.transport.reading == (len(client.connection._streams) == 1000)
    assert max(begun) <= module.ITERATION_WORK
    assert client.transport.reading


# Shutdown


async def answer_ping(client: Client, *before: bytes) -> None:
    """Expect the first step of a shutdown, and answer it after some frames that were on their way."""
    await run_iterations()
    goaway, ping = client.received()[-2:]
    assert raw(goaway.kind, 0, 0, goaway.payload) == frames.goaway((1 << 31) - 1, ErrorCode.NO_ERROR)
    assert (ping.kind, ping.flags) == (frames.PING, 0)
    client.send(*before, raw(frames.PING, frames.ACK, 0, ping.payload))
    await run_iterations()


async def test_requests_that_cross_the_first_goaway_are_served() -> None:
    app = App()
    client = Client(app)
    client.connection.shutdown()
    client.connection.shutdown()
    await answer_ping(client, client.headers(1, GET), raw(frames.PING, frames.ACK, 0, bytes(8)), client.headers(3, GET))
    found = client.received()
    assert [frame.payload for frame in found if frame.kind == frames.GOAWAY] == [b"\0\0\0\3\0\0\0\0"]
    assert {frame.stream for frame in found if frame.kind == D and frame.flags & END} == {1, 3}
    assert client.transport.ended


@pytest.mark.loop("virtual")
async def test_a_client_that_ignores_the_ping_gets_the_final_goaway_later() -> None:
    client = Client(App())
    client.connection.shutdown()
    await asyncio.sleep(0.9 * module.GOAWAY_SECONDS)
    assert not client.transport.ended
    await asyncio.sleep(0.2 * module.GOAWAY_SECONDS)
    assert (client.goaway(), client.transport.ended) == ((0, 0), True)


async def test_requests_after_the_final_goaway_are_ignored() -> None:
    release = asyncio.Event()

    async def held(exchange: Exchange) -> None:
        await release.wait()
        await plain(b"ok")(exchange)

    app = App(held)
    client = Client(app)
    client.send(client.headers(1, GET))
    await run_iterations()
    client.connection.shutdown()
    await answer_ping(client)
    assert client.goaway() == (1, 0)
    client.send(
        client.headers(3, POST, end=False), raw(D, END, 3, b"x"), frames.number_frame(frames.WINDOW_UPDATE, 3, 9)
    )
    client.send(frames.number_frame(frames.RST_STREAM, 3, 8), client.headers(5, POST, end=False))
    client.send(client.headers(5, [("some", "trailer")]))
    release.set()
    await run_iterations()
    assert client.status(1) == "200"
    assert len(app.requests) == 1
    assert client.transport.ended


async def test_a_connection_that_shuts_down_closes_after_its_last_response() -> None:
    """Even if the application finished long ago, and only the client's window delayed the response."""
    client = Client(App(large), settings=[(frames.INITIAL_WINDOW_SIZE, 10)])
    client.send(client.headers(1, GET), client.headers(3, GET))
    await run_iterations()
    client.connection.shutdown()
    client.send(raw(frames.PING, frames.ACK, 0, module.GOAWAY_PING))
    await run_iterations()
    assert not client.transport.ended
    client.send(frames.number_frame(frames.WINDOW_UPDATE, 1, 5000), frames.number_frame(frames.RST_STREAM, 3, 8))
    await run_iterations()
    assert data_of(client) == {1: 1000, 3: 10}
    assert client.transport.ended


async def test_a_client_that_sends_goaway_receives_its_responses_and_a_goaway() -> None:
    client = Client(App())
    client.send(client.headers(1, GET), frames.goaway(0, ErrorCode.NO_ERROR), client.headers(3, GET))
    await run_iterations()
    found = client.received()
    assert {frame.stream for frame in found if frame.kind == H} == {1}
    assert [frame.payload[:4] for frame in found if frame.kind == frames.GOAWAY] == [b"\0\0\0\1"]
    assert client.transport.ended


async def test_a_lost_connection_is_closed_after_its_requests_have_ended() -> None:
    release = asyncio.Event()

    async def tidy(exchange: Exchange) -> None:
        try:
            await wait(exchange)
        finally:
            await release.wait()

    app = App(tidy)
    client = Client(app)
    client.send(client.headers(1, GET))
    await run_iterations()
    client.transport.abort()
    await run_iterations()
    assert client.forgotten == 0
    release.set()
    await run_iterations()
    assert client.forgotten == 1


@pytest.mark.slow
async def test_requests_reset_in_the_same_read_never_start() -> None:
    app = App(wait)
    client = Client(app)
    for stream in range(1, 20_001, 2):
        client.send(client.headers(stream, POST, end=False) + frames.number_frame(frames.RST_STREAM, stream, 8))
        await all_processed(client)
    await run_iterations()
    assert app.requests == []
    for stream in range(20_001, 24_001, 2):
        client.send(client.headers(stream, POST, end=False))
        await run_iterations(1)
        client.send(frames.number_frame(frames.RST_STREAM, stream, 8))
    await run_iterations()
    assert app.ended == len(app.requests) == 2000
    assert not client.connection._streams
    assert not client.connection._running


async def test_long_response_headers_are_not_cached() -> None:
    async def long(exchange: Exchange) -> None:
        exchange.start(200, ((b"echo", exchange.request.path.encode()),))
        exchange.end()

    client = Client(App(long))
    before = frames.cached_header_block.cache_info().currsize
    for stream in range(1, 41, 2):
        client.send(client.headers(stream, [*GET[:2], (":path", f"/{stream}" + "x" * 3000)]))
    await run_iterations()
    assert frames.cached_header_block.cache_info().currsize - before < 5


async def test_the_body_callback_runs_in_the_iteration_that_receives_the_data() -> None:
    taken: list[tuple[bytes, bool]] = []

    async def fed(exchange: Exchange) -> None:
        assert isinstance(exchange, Stream)
        exchange.on_body(lambda data, last: taken.append((data, last)))
        await wait(exchange)

    app = App(fed)
    client = Client(app)
    client.send(client.headers(1, POST, end=False), raw(D, 0x8, 1, b"\x02abc\0\0"))
    await run_iterations()
    client.send(raw(D, 0, 1, b"d"))
    assert taken == [(b"abc", False), (b"d", False)]
    client.send(raw(D, END, 1, b"e"))
    assert taken[2:] == [(b"e", False), (b"", True)]
    client.send(frames.number_frame(frames.RST_STREAM, 1, 8))
    await run_iterations()
    assert app.ended == 1


async def test_window_is_returned_exactly_once() -> None:
    client = Client(App(read_all))
    sent = 0
    for stream in range(1, 61, 2):
        client.send(client.headers(stream, POST, end=False))
        for _ in range(255):
            client.send(raw(D, 0, stream, bytes(16_384)))
            sent += 16_384
        if stream % 4 == 1:
            await run_iterations()
        client.send(raw(D, END, stream) if stream % 3 else frames.number_frame(frames.RST_STREAM, stream, 8))
        await run_iterations()
    given = sum(
        int.from_bytes(frame.payload, "big")
        for frame in client.received()
        if frame.kind == frames.WINDOW_UPDATE and frame.stream == 0
    )
    assert given - (module.CONNECTION_WINDOW_BYTES - frames.DEFAULT_WINDOW) + client.connection._unacknowledged == sent
