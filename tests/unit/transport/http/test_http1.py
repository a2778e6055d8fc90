"""HTTP/1.1 connections, with valid and invalid requests."""

import asyncio
import re
import sys
from collections.abc import Awaitable, Callable

import pytest

from raftkv.transport.http import http1
from raftkv.transport.http.exchange import Exchange
from tests.unit.transport.http.http1_client import Client
from tests.unit.transport.http.memory import (
    App,
    broken,
    broken_later,
    plain,
    read_all,
    run_iterations,
    silent,
    wait,
)

pytestmark = pytest.mark.deadline(90)

GET = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"


def post(body: bytes, extra: bytes = b"") -> bytes:
    return b"POST / HTTP/1.1\r\nHost: x\r\n" + extra + b"Content-Length: %d\r\n\r\n" % len(body) + body


async def test_requests_on_a_connection_are_answered_in_order() -> None:
    app = App(read_all)
    client = Client(app)
    answer = await client.ask(post(b"abc"))
    assert answer.startswith(b"HTTP/1.1 200 OK\r\n"), "h2load ignores a status without a reason phrase"
    assert answer.endswith(b"1\r\n3\r\n0\r\n\r\n")
    answers = await client.ask(post(b"a") + GET + post(b"ab"))
    assert answers.count(b"HTTP/1.1 200") == 3
    assert re.findall(rb"\r\n\r\n1\r\n(\d)\r\n0\r\n\r\n", answers) == [b"1", b"0", b"2"]
    assert not client.transport.ended


async def test_a_chunked_request_may_arrive_byte_by_byte() -> None:
    client = Client(App(read_all))
    request = b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2;x=y\r\nde\r\n0\r\n\r\n"
    for byte in request[:-1]:
        client.connection.data_received(bytes([byte]))
    await run_iterations()
    assert client.transport.written == b""
    assert b"\r\n\r\n1\r\n5\r\n0\r\n\r\n" in await client.ask(request[-1:])


MALFORMED = {
    "no HTTP": b"hello\r\n\r\n",
    "no host": b"GET / HTTP/1.1\r\n\r\n",
    "two hosts": b"GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n",
    "another protocol": b"GET / FTP/1.1\r\nHost: x\r\n\r\n",
    "a space before the colon": b"GET / HTTP/1.1\r\nHost: x\r\nContent-Length : 3\r\n\r\n",
    "two lengths": b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\nContent-Length: 4\r\n\r\nabc",
    "a negative length": b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: -3\r\n\r\n",
    "a length in words": b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 0x3\r\n\r\n",
    "a target that is no URL": b"GET http://[::1 HTTP/1.1\r\nHost: x\r\n\r\n",
    "a target that is an authority": b"CONNECT x:443 HTTP/1.1\r\nHost: x\r\n\r\n",
    "a relative target": b"GET ../x HTTP/1.1\r\nHost: x\r\n\r\n",
    "a nul": b"GET / HTTP/1.1\r\nHost: x\r\nx: a\0b\r\n\r\n",
    "a WebSocket asked for by HTTP/1.0": (
        b"GET /v3/watch HTTP/1.0\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
        b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
    ),
    "a TLS hello": b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(40) + b"\r\n\r\n",
}


@pytest.mark.parametrize("name", MALFORMED)
async def test_a_malformed_request_is_status_400(name: str) -> None:
    app = App()
    client = Client(app)
    answer = await client.ask(MALFORMED[name] + GET)
    assert answer.startswith((b"HTTP/1.1 400 ", b"HTTP/1.1 505 ")), answer
    assert answer.count(b"HTTP/1.1 ") == 1
    assert client.transport.ended
    assert app.requests == []


@pytest.mark.parametrize("body", [b"zz\r\n", b"3\r\nabcd\r\n", b"-1\r\n", b"fffffffffffffffffffffff\r\n"])
async def test_a_malformed_chunk_ends_its_request(body: bytes) -> None:
    app = App(read_all)
    client = Client(app)
    for method in (b"POST", b"HEAD"):
        client = Client(app)
        head = method + b" / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
        assert await client.ask(head) == b""
        assert (await client.ask(body)).startswith(b"HTTP/1.1 400 ")
        assert client.transport.ended
    assert app.ended == 2


async def test_endless_headers_are_refused() -> None:
    client = Client(App())
    await client.ask(b"GET / HTTP/1.1\r\nHost: x\r\n")
    answer = b""
    for number in range(10_000):
        answer = await client.ask(b"x-%d: " % number + b"y" * 100 + b"\r\n")
        if answer:
            break
    assert answer.startswith(b"HTTP/1.1 431 ")


async def test_slow_headers_time_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http1, "HEAD_SECONDS", 0.05)
    app = App()
    slow, quick = Client(app), Client(app)
    slow.connection.data_received(GET[:9])
    for byte in GET:
        quick.connection.data_received(bytes([byte]))
    while not slow.transport.ended:
        slow.connection.data_received(b"x")
        await asyncio.sleep(0.01)
    assert slow.transport.written.startswith(b"HTTP/1.1 408 ")
    assert quick.transport.written.startswith(b"HTTP/1.1 200 ")
    assert not quick.transport.ended, "there is no timeout between requests"


@pytest.mark.parametrize("answer", [silent, broken])
@pytest.mark.parametrize("method", [b"GET", b"HEAD"])
async def test_a_failure_before_the_response_is_status_500(
    answer: Callable[..., Awaitable[None]], method: bytes
) -> None:
    found = await Client(App(answer)).ask(GET.replace(b"GET", method))
    assert found.startswith(b"HTTP/1.1 500 ")
    assert found.endswith(b"\r\n\r\n") == (method == b"HEAD")


async def test_a_failure_during_the_response_closes_the_connection() -> None:
    client = Client(App(broken_later))
    found = await client.ask(GET)
    assert found.startswith(b"HTTP/1.1 200 ")
    assert not found.endswith(b"0\r\n\r\n")
    assert client.transport.ended


@pytest.mark.parametrize(("method", "status"), [(b"HEAD", 200), (b"GET", 204), (b"GET", 304)])
async def test_responses_without_a_body(method: bytes, status: int) -> None:
    client = Client(App(plain(b"body", status)))
    for _ in range(2):
        found = await client.ask(GET.replace(b"GET", method))
        assert found.startswith(b"HTTP/1.1 %d " % status)
        assert found.endswith(b"\r\n\r\n")
        assert b"body" not in found


@pytest.mark.parametrize(
    ("target", "path", "query"),
    [(b"http://other/a%20b?q=1", "/a b", b"q=1"), (b"http://other", "/", b""), (b"/x?", "/x", b""), (b"*", "*", b"")],
)
async def test_forms_of_a_request_target(target: bytes, path: str, query: bytes) -> None:
    app = App()
    await Client(app).ask(GET.replace(b" / ", b" " + target + b" "))
    assert (app.requests[0].path, app.requests[0].query) == (path, query)


async def test_expect_100_continue() -> None:
    client = Client(App(read_all))
    head, body = post(b"abc", b"Expect: 100-continue\r\n").split(b"\r\n\r\n")
    assert await client.ask(head + b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
    assert (await client.ask(body)).startswith(b"HTTP/1.1 200 ")
    client = Client(App())
    assert b"100 Continue" not in await client.ask(head + b"\r\n\r\n")
    assert client.transport.ended, "the client may or may not send the body, so the next bytes are ambiguous"


async def test_an_unread_body_pauses_reading() -> None:
    release = asyncio.Event()

    async def late(exchange: Exchange) -> None:
        await release.wait()
        await read_all(exchange)

    client = Client(App(late))
    client.connection.data_received(post(bytes(20 << 20))[:200])
    sent = 200 - (len(post(bytes(20 << 20))) - (20 << 20))
    while client.transport.reading:
        client.connection.data_received(bytes(1 << 16))
        sent += 1 << 16
    assert sent < 5 << 20
    release.set()
    while sent < 20 << 20:
        await run_iterations()
        assert client.transport.reading
        chunk = min(1 << 16, (20 << 20) - sent)
        client.connection.data_received(bytes(chunk))
        sent += chunk
    assert b"\r\n20971520\r\n" in await client.ask(b"")


async def test_pipelined_requests_pause_reading() -> None:
    release = asyncio.Event()

    async def late(exchange: Exchange) -> None:
        await release.wait()
        await plain(b"ok")(exchange)

    client = Client(App(late))
    sent = 0
    while client.transport.reading and sent < 1 << 20:
        client.connection.data_received(GET * 1000)
        sent += len(GET) * 1000
    assert sent < 1 << 19
    release.set()
    while not client.transport.reading:
        await run_iterations()
    assert client.transport.written.count(b"HTTP/1.1 200") > 100


async def test_a_client_has_a_limited_share_of_an_iteration() -> None:
    chunks = 0

    async def counting(exchange: Exchange) -> None:
        nonlocal chunks
        while (body := await exchange.read()) and not exchange.request_ended:
            chunks = max(chunks, len(body))
        await plain(b"ok")(exchange)

    client = Client(App(counting))
    head = b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    client.connection.data_received(head + b"1\r\nx\r\n" * 5000 + b"0\r\n\r\n")
    assert not client.transport.reading
    while not client.transport.written:
        await run_iterations(1)
    assert chunks <= 2 * http1.ITERATION_EVENTS
    assert client.transport.reading


async def test_a_client_that_disconnects_cancels_its_request() -> None:
    app = App(wait)
    client = Client(app)
    await client.ask(GET)
    client.transport.abort()
    await run_iterations()
    assert (app.ended, client.forgotten) == (1, 1)


async def test_a_connection_that_shuts_down_responds_before_it_closes() -> None:
    release = asyncio.Event()

    async def late(exchange: Exchange) -> None:
        await release.wait()
        await plain(b"ok")(exchange)

    client, idle = Client(App(late)), Client(App(plain(b"ok")))
    await idle.ask(GET)
    await client.ask(GET + GET)
    client.connection.shutdown()
    idle.connection.shutdown()
    assert (client.transport.ended, idle.transport.ended) == (False, True)
    release.set()
    assert (await client.ask(b"")).count(b"HTTP/1.1 200") == 1
    assert client.transport.ended


async def test_an_idle_connection_keeps_no_headers() -> None:
    app = App()
    client = Client(app)
    assert (await client.ask(post(b"", b"x: %b\r\n" % (b"a" * 200_000)))).startswith(b"HTTP/1.1 200")
    value, unshared = app.requests.pop().fields[b"x"], bytes(100)
    assert sys.getrefcount(value) == sys.getrefcount(unshared)
