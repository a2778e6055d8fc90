"""Fuzz targets for data from the network: HTTP/2 frames, header blocks, HTTP/1.1, WebSockets, gRPC and JSON."""

import asyncio
import atexit
import json
import logging
from collections.abc import AsyncIterator, Coroutine
from typing import Any

import hpack

from raftkv.protocol.status import Code
from raftkv.server.gateway.json_encoder import encode
from raftkv.server.gateway.json_messages import decode
from raftkv.server.gateway.json_paths import Route, json_routes
from raftkv.transport.grpc import Context, Method
from raftkv.transport.http import frames
from raftkv.transport.http.frames import DEFAULT_TABLE_BYTES, ProtocolError
from raftkv.transport.http.hpack import ENTRY_BYTES, Decoder
from raftkv.transport.http.http1 import Http1
from raftkv.transport.http.requests import ConnectionInfo
from tests.support.budgets import unlimited_account
from tests.support.serving import MemoryExchange, grpc_app
from tests.unit.fuzz.bytestream import Choices
from tests.unit.fuzz.target import Target
from tests.unit.server.gateway.service import port
from tests.unit.transport.http import memory
from tests.unit.transport.http.conversations import REQUESTS, conversation, converse, mixed
from tests.unit.transport.http.websocket_frames import UPGRADE, accept, frame

MESSAGE_BYTES = 1000
LIST_BYTES = 2000

loop = asyncio.new_event_loop()
atexit.register(loop.close)


class ErrorRecorder(logging.Handler):
    """Records errors that are logged or reported to the event loop, which would otherwise go unnoticed."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.errors: list[str] = []
        logging.getLogger("raftkv").addHandler(self)
        loop.set_exception_handler(lambda _, context: self.errors.append(str(context)))

    def emit(self, record: logging.LogRecord) -> None:
        self.errors.append(record.getMessage())

    def check(self) -> None:
        """Fail if errors were recorded."""
        errors, self.errors = self.errors, []
        assert not errors, errors


recorder = ErrorRecorder()


def run(scenario: Coroutine[Any, Any, None]) -> None:
    """Run a coroutine to its end. The alarm of the search finds one that waits forever."""
    # Discard errors of other tests in this process.
    recorder.errors.clear()
    task = loop.create_task(scenario)
    try:
        loop.run_until_complete(task)
    finally:
        task.cancel()
    recorder.check()


# Frames and headers


def http2(data: bytes) -> None:
    """A connection responds or ends, without errors or leaked memory."""
    run(converse(list(Choices(data).chunks())))


def conversations() -> tuple[bytes, ...]:
    async def build() -> bytes:
        return conversation(memory.Client(memory.App()))

    whole = loop.run_until_complete(build())
    return b"\0" + whole, b"\4" + whole


def header_blocks(data: bytes) -> None:
    """The header blocks of one connection are rejected, or decoded within the limits and to the same headers as by the
    library."""
    ours, theirs = Decoder(LIST_BYTES), hpack.Decoder(LIST_BYTES)
    theirs.max_allowed_table_size = DEFAULT_TABLE_BYTES
    choices = Choices(data)
    while block := choices.text():
        try:
            headers = ours.decode(block)
        except ProtocolError:
            return
        assert sum(len(name) + len(value) + ENTRY_BYTES for name, value in headers) <= LIST_BYTES
        try:
            expected = theirs.decode(block, raw=True)
        except hpack.HPACKError:
            # The library is stricter about the padding of strings. After an error, its state cannot be compared any
            # more.
            return
        assert headers == [(bytes(name), bytes(value)) for name, value in expected]


def blocks() -> tuple[bytes, ...]:
    encoder = hpack.Encoder()
    found = b""
    for token in ("t1", "t2", "a much longer token, and with it one that is packed"):
        block = encoder.encode([*memory.GET, ("token", token), ("grpc-timeout", "5S")])
        found += bytes([len(block)]) + block
    return (found, b"\1\x20" + found, b"\3\x3f\xe1\x1f" + found)


def http1(data: bytes) -> None:
    """Several requests in sequence, and possibly an upgrade to a WebSocket."""

    async def scenario() -> None:
        choices = Choices(data)
        app = memory.App(choices.choose((mixed, accept)))
        transport = memory.Transport()
        transport.protocol = Http1(
            app, transport, ConnectionInfo(unlimited_account()), lambda socket: None, lambda connection: None
        )
        for chunk in choices.chunks():
            if transport.ended or transport.closing:
                break
            transport.protocol.data_received(chunk)
            await memory.run_iterations(1)
        await memory.run_iterations(5)
        transport.abort()
        await memory.run_iterations(10)
        assert app.ended == len(app.requests)

    # Errors of the application are logged, and `accept` fails for all requests that are not WebSockets.
    logging.disable(logging.ERROR)
    try:
        run(scenario())
    finally:
        logging.disable(logging.NOTSET)


# Calls


async def respond(request: bytes, context: Context) -> bytes:
    dict(context.metadata)
    return request[:10]


async def respond_each(requests: AsyncIterator[bytes], context: Context) -> AsyncIterator[bytes]:
    async for request in requests:
        yield request[:10]


async def respond_once(requests: AsyncIterator[bytes], context: Context) -> bytes:
    return b"%d" % len([request async for request in requests])


async def respond_often(request: bytes, context: Context) -> AsyncIterator[bytes]:
    for _ in request[:3]:
        yield request


CALLS = grpc_app(
    {
        "/s/Unary": Method.unary(respond),
        "/s/Bidi": Method.bidi(respond_each),
        "/s/Client": Method.client_stream(respond_once),
        "/s/Server": Method.server_stream(respond_often),
    },
    max_receive_bytes=MESSAGE_BYTES,
    max_send_bytes=MESSAGE_BYTES,
)


def grpc(data: bytes) -> None:
    """A call ends with a status that does not indicate an internal error."""

    async def scenario() -> None:
        choices = Choices(data)
        path = choices.choose(("/s/Unary", "/s/Bidi", "/s/Client", "/s/Server", "/s/Nothing", "/x", ""))
        headers = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", path.encode() or b"/")]
        headers += [(b"content-type", b"application/grpc"), (b"te", b"trailers")]
        if encoding := choices.choose((b"", b"", b"gzip", b"identity", b"snappy")):
            headers.append((b"grpc-encoding", encoding))
        flags = choices.byte()
        if flags & 1:
            # Hours are used instead of shorter units, so that no response depends on the clock.
            timeout = choices.text()
            headers.append((b"grpc-timeout", b"0" * (timeout[-1:] in (b"m", b"u", b"n")) + timeout))
        if flags & 2:
            headers.append((choices.choose((b"token", b"x-bin", b"authorization")), choices.text()))
        client = memory.Client(CALLS)
        client.send(frames.header_frames(frames.header_block(tuple(headers)), 1, 0))
        for chunk in choices.chunks():
            client.send(frames.frame(frames.DATA, 0, 1, chunk))
            await memory.run_iterations(1)
        client.send(frames.frame(frames.DATA, frames.END_STREAM, 1))
        while client.connection._running or client.connection._streams or client.connection._deferred:
            await memory.run_iterations(1)
        await memory.run_iterations(1)
        sent = [one for one in client.received() if one.stream]
        client.transport.abort()
        if sent[0].kind == frames.RST_STREAM:
            assert int.from_bytes(sent[0].payload, "big") == frames.ErrorCode.PROTOCOL_ERROR, "a header is malformed"
            return
        blocks = [client.decoder.decode(one.payload, raw=True) for one in sent if one.kind == frames.HEADERS]
        status = [value for block in blocks for name, value in block if name == b"grpc-status"]
        assert len(status) == 1
        assert Code(int(status[0])) not in (Code.UNKNOWN, Code.DATA_LOSS)

    run(scenario())


def grpc_seeds() -> tuple[bytes, ...]:
    import gzip

    message = b"\0\0\0\0\5hello"
    packed = gzip.compress(b"hello" * 20, mtime=0)
    compressed = b"\1" + len(packed).to_bytes(4, "big") + packed
    return (
        b"\0\0\0\0" + message,
        b"\1\0\0\1" + message * 3,
        b"\2\2\0\2" + compressed * 2 + message,
        b"\3\0\3\x0299H\0\5token\0" + message,
        b"\0\2\0\3" + compressed,
    )


ROUTES = json_routes()
PATHS = sorted(ROUTES)


def handler_for(route: Route) -> Method:
    """Return a handler that decodes its requests and sends empty responses."""

    async def one(request: bytes, context: Context) -> bytes:
        route.request.FromString(request)
        return b""

    async def many(requests: AsyncIterator[bytes], context: Context) -> AsyncIterator[bytes]:
        async for request in requests:
            route.request.FromString(request)
            yield b""

    async def several(request: bytes, context: Context) -> AsyncIterator[bytes]:
        route.request.FromString(request)
        yield b""

    if route.request_streams:
        return Method.bidi(many)
    return Method.server_stream(several) if route.response_streams else Method.unary(one)


GATEWAY = port(
    grpc_app({route.call: handler_for(route) for route in ROUTES.values()}, max_receive_bytes=MESSAGE_BYTES),
    MESSAGE_BYTES,
)


def gateway(data: bytes) -> None:
    """A JSON request gets a JSON response. A valid request is unchanged after it is encoded and decoded again."""

    async def scenario() -> None:
        choices = Choices(data)
        path = choices.choose(PATHS)
        chunks = list(choices.chunks())
        exchange = MemoryExchange(path)
        for chunk in chunks:
            exchange.send(chunk, more=True)
        exchange.send(b"")
        await exchange.serve(GATEWAY)
        body = exchange.take_body()
        assert exchange.status in (200, 400, 408, 429, 500, 501)
        for line in body.splitlines():
            json.loads(line)
        if exchange.status == 200 and not ROUTES[path].request_streams:
            message = decode(ROUTES[path].request, b"".join(chunks))
            assert decode(ROUTES[path].request, encode(message)) == message

    run(scenario())


def gateway_seeds() -> tuple[bytes, ...]:
    def request(path: str, body: bytes, chunks: int = 0) -> bytes:
        return bytes([PATHS.index(path), chunks]) + body

    txn = (
        b'{"compare":[{"key":"eA==","target":"VERSION","result":"EQUAL","version":"1"}],'
        b'"success":[{"request_put":{"key":"eA==","value":"eQ==","lease":-1,"prevKv":true}}],'
        b'"failure":[{"request_txn":{"success":[{"requestRange":{"key":"AA==","range_end":"AA==","limit":1e2}}]}}]}'
    )
    return (
        request("/v3/kv/txn", txn),
        request("/v3/kv/range", b'{"key":"eA==","sort_order":"DESCEND","serializable":true,"x":[null,{"y":1.5}]}'),
        request("/v3/watch", b'{"create_request":{"key":"eA==","filters":["NOPUT",1]}} {"cancel_request":{}}', 3),
        request("/v3/auth/user/add", b'{"name":"\\ud83d\\u0041\\n","password":"p","options":{"no_password":false}}'),
    )


TARGETS = (
    Target("http2", http2, conversations()),
    Target("hpack", header_blocks, blocks(), 1024),
    Target(
        "http1", http1, (b"\0\0" + REQUESTS, b"\1\0" + UPGRADE + frame(1, b"hello") + frame(9) + frame(8, b"\x03\xe8"))
    ),
    Target("grpc", grpc, grpc_seeds(), 2048),
    Target("gateway", gateway, gateway_seeds(), 3000),
)
