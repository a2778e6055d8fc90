"""The memory budget also applies to requests that are not gRPC calls: JSON, pages and errors. Over sockets."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest
from h2.settings import SettingCodes

from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import Limits
from raftkv.server.gateway.json_gateway import Gateway
from raftkv.server.router import PageResponse, Router
from raftkv.system.listening import listen
from raftkv.transport.grpc import Multiplexer
from raftkv.transport.http import ServerLoad
from tests.support.budgets import server_load
from tests.support.serving import http_server
from tests.support.waiting import until
from tests.unit.server.gateway.service import LIMIT, Service
from tests.unit.transport.grpc.wire import WAIT_SECONDS, Wire, connect
from tests.unit.transport.grpc.wire import Answer as WireAnswer

pytestmark = pytest.mark.deadline(100)

JSON = "application/json"
PATHS = [("POST", "/v3/watch"), ("POST", "/v3/kv/range"), ("POST", "/v3/nothing"), ("PUT", "/v3/kv/range")]
PATHS += [("POST", "/nothing"), ("POST", "/page"), ("PUT", "/page"), ("OPTIONS", "/page")]
"""All kinds of requests that wait for the end of the body."""
RANGE = b'{"key":"YQ=="}'


@contextlib.asynccontextmanager
async def serving(reserve_bytes: int = 0, **settings: int) -> AsyncIterator[tuple[ServerLoad, str, Wire]]:
    """Run a server with everything that the client port serves. Yield its load, its address and a connection."""
    load = server_load(MemoryBudget(Limits(1 << 20, reserve_bytes)))
    app = Service().app(load)
    gateway = Gateway(app, max_receive_bytes=LIMIT)

    async def page(query: object) -> PageResponse:
        return PageResponse(200, b"%d open" % load.streams)

    http = Router({"/page": page}, gateway=gateway, origins=["*"])
    server = http_server(Multiplexer(app, http), listen("127.0.0.1", 0), grace_seconds=1.0, load=load)
    await server.start()
    try:
        async with connect(server.address, {SettingCodes[name]: value for name, value in settings.items()}) as wire:
            yield load, server.address, wire
        await until(lambda: not load.connections)
        assert load.streams == load.memory.used_bytes == 0
    finally:
        await server.stop()


async def begin(wire: Wire, method: str, path: str) -> int:
    """Begin a request whose body does not end."""
    return await wire.open(path, method=method, content_type=JSON, te=None)


async def send_whole(wire: Wire, path: str, body: bytes) -> WireAnswer:
    """Send a request in one chunk."""
    stream = wire.h2.get_next_available_stream_id()
    wire.answers[stream] = WireAnswer()
    headers = {":method": "POST", ":path": path, ":scheme": "http", ":authority": "x", "content-type": JSON}
    wire.h2.send_headers(stream, list(headers.items()))
    wire.h2.send_data(stream, body, end_stream=True)
    await wire.flush()
    return await wire.end_of(stream)


@pytest.mark.parametrize(("method", "path"), PATHS)
async def test_requests_with_endless_bodies_count_as_streams(method: str, path: str) -> None:
    # Errors are also sent without a flow-control window.
    async with serving(INITIAL_WINDOW_SIZE=0) as (load, _, wire):
        streams = [await begin(wire, method, path) for _ in range(50)]
        await wire.until(lambda: sum(wire.answers[stream].ended for stream in streams) >= 20)
        answers = [wire.answers[stream] for stream in streams]
        assert [answer.headers.get(":status") for answer in answers] == [None] * 30 + ["503"] * 20
        assert (load.streams, load.memory.refused_calls) == (30, 20)
        await wire.reset(streams[0])
        await until(lambda: load.streams == 29)
        await begin(wire, method, path)
        await until(lambda: load.streams == 30)


@pytest.mark.parametrize(("method", "path"), PATHS)
async def test_requests_with_endless_bodies_time_out(method: str, path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.transport.grpc.timeouts.BODY_SECONDS", 0.05)
    async with serving() as (load, _, wire):
        stream = await begin(wire, method, path)
        # Receiving a few bytes does not extend the timeout.
        await wire.data(stream, b" ")
        answer = await wire.end_of(stream)
        assert answer.headers[":status"] == {
            ("POST", "/v3/watch"): "504",
            ("POST", "/v3/kv/range"): "504",
            ("PUT", "/v3/kv/range"): "501",
            ("POST", "/v3/nothing"): "404",
            ("POST", "/nothing"): "404",
            ("OPTIONS", "/page"): "200",
        }.get((method, path), "405")
        await until(lambda: load.streams == 0)


async def test_a_json_stream_counts_once_and_complete_requests_are_served() -> None:
    async with serving() as (load, _, wire):
        streams = [await begin(wire, "POST", "/v3/watch") for _ in range(2)]
        for stream in streams:
            await wire.data(stream, b'{"create_request":{}}')
        await wire.until(lambda: all(wire.answers[stream].body for stream in streams))
        assert load.streams == 2
        assert (await send_whole(wire, "/v3/kv/range", RANGE)).headers[":status"] == "200"
        assert (await send_whole(wire, "/page", b"")).headers[":status"] == "405"
        for stream in streams:
            await wire.reset(stream)


@pytest.mark.parametrize("separately", [False, True])
async def test_http1_requests_are_served_at_the_limit_except_watches(
    separately: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also when headers and body arrive separately, as many HTTP/1.1 clients send them."""
    monkeypatch.setattr("raftkv.load.waiting.WAIT_SECONDS", 0.01)
    async with serving(1 << 20) as (load, address, wire):
        load.memory.reserve(1 << 20)
        await begin(wire, "POST", "/v3/watch")
        await until(lambda: load.streams == 1)
        for path, body, status in (
            ("/v3/kv/range", RANGE, b"200"),
            ("/v3/watch", b'{"create_request":{}}', b"503"),
        ):
            host, _, port = address.rpartition(":")
            reader, writer = await asyncio.open_connection(host, int(port))
            head = b"POST %s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % (path.encode(), len(body))
            writer.write(head if separately else head + body)
            if separately:
                await until(lambda: load.streams == 2)
                writer.write(body)
            async with asyncio.timeout(WAIT_SECONDS):
                line = await reader.readline()
            assert line.split()[1] == status
            writer.close()
            await writer.wait_closed()
            await until(lambda: load.streams == 1)
        load.memory.release(1 << 20)


async def test_a_request_for_a_page_does_not_count_itself() -> None:
    async with serving() as (_, address, wire):
        stream = await wire.open("/page", method="GET", content_type=None, te=None, end=True)
        assert (await wire.end_of(stream)).body == b"0 open"
        host, _, port = address.rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(b"GET /page HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        async with asyncio.timeout(WAIT_SECONDS):
            assert (await reader.read()).endswith(b"0 open")
        writer.close()
