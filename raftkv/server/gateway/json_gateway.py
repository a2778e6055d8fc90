"""The JSON gateway, an ASGI application: translates a JSON request into a gRPC call, and its responses into JSON.

The call goes to the gRPC application of the same process.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import Any, TypeVar
from urllib.parse import unquote

from google.protobuf.message import Message

from raftkv.load.allocations import Allocation, ResponseAllocation
from raftkv.load.policy import READ_SECONDS, STREAMED_SHARE, Priority
from raftkv.pb import rpc_pb2
from raftkv.protocol.chunked import CHUNK_BYTES
from raftkv.protocol.shared import SharedMessage
from raftkv.protocol.status import Code, StatusError
from raftkv.server.gateway import websocket
from raftkv.server.gateway.json_events import WatchLines, result_line
from raftkv.server.gateway.json_messages import decode, json_chunks, transcode
from raftkv.server.gateway.json_paths import Route, json_routes
from raftkv.server.gateway.json_shared import SharedJson
from raftkv.server.gateway.json_text import InvalidJson, JsonSplitter, dumps, parsing_bytes
from raftkv.server.gateway.rope import Rope
from raftkv.transport.grpc.framing import PREFIX_BYTES, Deframer, frame, parse_timeout
from raftkv.transport.grpc.inflight import body_deadline, discard_body, in_time
from raftkv.transport.grpc.sink import ASGI_WINDOW_BYTES, SINK, AsgiSink
from raftkv.transport.http.asgi import (
    BODY_COMPLETE,
    DIRECT,
    SHARED_REST,
    TRY_SEND,
    ASGIApp,
    Receive,
    Scope,
    Send,
    respond,
)
from raftkv.transport.http.limits import ServerLoad

_STATUS = {
    Code.OK: 200,
    Code.CANCELED: 499,
    Code.INVALID_ARGUMENT: 400,
    Code.DEADLINE_EXCEEDED: 504,
    Code.NOT_FOUND: 404,
    Code.ALREADY_EXISTS: 409,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.FAILED_PRECONDITION: 400,
    Code.ABORTED: 409,
    Code.OUT_OF_RANGE: 400,
    Code.UNIMPLEMENTED: 501,
    Code.UNAVAILABLE: 503,
    Code.UNAUTHENTICATED: 401,
}
"""HTTP status by gRPC code, as in etcd 3.7. All other codes map to 500."""

_JSON = (b"content-type", b"application/json")
_GRPC_RESPONSE = (b"grpc-metadata-content-type", b"application/grpc")
_GRPC_REQUEST = [(b"content-type", b"application/grpc"), (b"te", b"trailers")]
_METADATA = b"grpc-metadata-"
_LARGE_BYTES = 4 << 10
_MAX_FRAME_BYTES = (1 << 32) - 1
_STREAMED_BYTES = 1 << 20
"""Size of the JSON that is converted at a time for a response without content-length. A smaller one always has it."""
_COUNTED_LINE_BYTES = 64 << 10
"""Size of a streamed message above which it counts as in flight until its line is sent."""
_WRITE_BYTES = 16 << 10
"""Size up to which the lines of a stream are collected for one write."""

T = TypeVar("T")


class Gateway:
    """Serves the paths below `/v3/`. Others end with 404.

    The body of a streaming request is a sequence of JSON objects. Streamed responses have one object per line.
    """

    def __init__(
        self,
        grpc: ASGIApp,
        *,
        max_receive_bytes: int,
        load: ServerLoad | None = None,
    ) -> None:
        """Create a gateway in front of a gRPC application.

        Args:
            grpc: the application that serves the translated calls.
            max_receive_bytes: the maximum size of a message in `grpc`. Its JSON may be four times as large.
            load: counts the memory of responses.
        """
        self._load = load or ServerLoad()
        self._grpc = grpc
        self._routes = json_routes()
        self._watch_lines = WatchLines(self._load.scheduler.json_events)
        self._shared_json = SharedJson(self._load.scheduler.json_ranges)
        # JSON is longer than the encoded message, because of base64, field names and decimal numbers.
        self._max_body_bytes = 4 * max_receive_bytes

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one HTTP request or WebSocket."""
        route = self._routes.get(scope["path"])
        account = self._load.account_of(scope)
        if scope["type"] == "websocket":
            streams = route is not None and route.request_streams
            await websocket.serve(
                self, scope, receive, send, account=account, streams=streams, max_body_bytes=self._max_body_bytes
            )
        elif route is not None and scope["method"] == "POST":
            requests = _Requests(route, receive, self._max_body_bytes, Allocation(account, Priority.SMALL))
            try:
                await self._call(route, requests, scope, send)
            finally:
                requests.allocation.release()
        else:
            await discard_body(receive)
            if route is None:
                await _send_error(send, Code.NOT_FOUND, "Not Found")
            else:
                await _send_error(send, Code.UNIMPLEMENTED, "Method Not Allowed")

    async def _call(self, route: Route, requests: "_Requests", scope: Scope, send: Send) -> None:
        try:
            headers = [*_GRPC_REQUEST, *_metadata(scope["headers"]), (b"grpcgateway-accept", b"*/*")]
            requests.allocation.set_lasting(True)
            await requests.begin()
            requests.allocation.set_lasting(route.request_streams)
        except _Disconnected:
            return
        except InvalidJson as error:
            await _send_error(send, Code.INVALID_ARGUMENT, str(error))
            return
        except StatusError as error:
            await _send_error(send, error.code, error.message)
            return
        try_send = _try_send_of(scope) if route.response is rpc_pb2.WatchResponse else None
        allocation = ResponseAllocation(requests.allocation.account)
        responses = _Responses(route, send, try_send, self._watch_lines, self._shared_json, allocation)
        call = {**scope, "method": "POST", "path": route.call, "headers": headers}
        call["extensions"] = {"http.response.trailers": {}, BODY_COMPLETE: lambda: True}
        if try_send is not None:
            call["extensions"][SINK] = AsgiSink(responses.handle, responses.try_send_watch)
        try:
            await self._grpc(call, requests.receive, responses.handle)
        finally:
            allocation.release()


class _Disconnected(Exception):
    """The client disconnected before its request was complete."""


class _Requests:
    """The requests of a call, decoded from the body of an HTTP request as they arrive."""

    def __init__(self, route: Route, receive: Receive, max_bytes: int, allocation: Allocation) -> None:
        self._kind = route.request
        self._streams = route.request_streams
        self._receive = receive
        self._max_bytes = max_bytes
        self.allocation = allocation
        self._values = JsonSplitter(max_bytes)
        self._ready: list[Message] = []
        self._begun = False
        self._body_ended = False
        self._finished = False

    async def begin(self) -> None:
        """Read the only request, or the first one of a stream, which may be empty. Then the call begins.

        Raises:
            InvalidJson: the body does not begin with a request.
            StatusError: the request is late or too large.
        """
        deadline = body_deadline()
        if self._streams:
            while not self._ready and not self._body_ended:
                await in_time(deadline, self._read_stream())
        else:
            body = bytearray()
            while not self._body_ended:
                body += await in_time(deadline, self._read())
                if len(body) > self._max_bytes:
                    text = f"the request's body is larger than {self._max_bytes} bytes"
                    raise StatusError(Code.RESOURCE_EXHAUSTED, text)
                await self.allocation.receive(len(body), len(body))
            await self.allocation.receive(parsing_bytes(body), len(body))
            self._ready.append(await _convert(len(body), lambda: decode(self._kind, bytes(body))))
        self._begun = True

    async def receive(self) -> dict[str, Any]:
        """Return the next requests as one ASGI event; after the last one, wait until the client disconnects."""
        if self._finished:
            while (event := await self._receive())["type"] != "http.disconnect":
                pass
            return dict(event)
        if not self._ready and not self._body_ended:
            try:
                await self._read_stream()
            except _Disconnected:
                return {"type": "http.disconnect"}
        ready, self._ready, self._finished = self._ready, [], self._body_ended
        body = b"".join(frame(message.SerializeToString(), _MAX_FRAME_BYTES) for message in ready)
        self.allocation.resize(self._values.waiting_bytes)
        return {"type": "http.request", "body": body, "more_body": not self._finished}

    async def _read(self) -> bytes:
        event = await self._receive()
        if event["type"] == "http.disconnect":
            raise _Disconnected
        self._body_ended = not event.get("more_body", False)
        return bytes(event.pop("body", b""))

    async def _read_stream(self) -> None:
        data = await self._read()
        unread_bytes = self._values.waiting_bytes + len(data)
        await self.allocation.receive(self._values.parsing_bytes(data), unread_bytes)
        try:
            await _convert(unread_bytes, lambda: self._decode(data))
        except InvalidJson:
            if not self._begun and not self._ready:
                raise
            # Ignore the rest of the body, as etcd does: responses to the earlier requests may have been sent already.
            self._body_ended = True

    def _decode(self, data: bytes) -> None:
        for value in self._values.feed(data, last=self._body_ended):
            self._ready.append(decode(self._kind, value))


class _Responses:
    """Translates the ASGI events of a gRPC call into an HTTP response."""

    def __init__(
        self,
        route: Route,
        send: Send,
        try_send: Callable[..., bool] | None,
        watch_lines: WatchLines,
        shared_json: SharedJson,
        allocation: ResponseAllocation,
    ) -> None:
        self._allocation = allocation
        """The memory of the JSON of the only response. The gRPC call keeps that of the message until it is sent."""
        self._route = route
        self._watch_lines = watch_lines
        self._shared_json = shared_json
        self._send = send
        self._try_send = try_send
        self._frames = Deframer(b"", _MAX_FRAME_BYTES)
        self._chunks: list[bytes] = []
        """The only response with its prefix, unless responses are streamed."""
        self._shared: SharedMessage | None = None
        """The only response without its prefix, if other calls share its body."""
        self._started = False

    async def handle(self, event: Any) -> None:
        """Handle an event sent by the gRPC application."""
        if event["type"] == "http.response.body" and not self._route.response_streams:
            if SHARED_REST in event:
                self._shared = SharedMessage(event["body"][PREFIX_BYTES:], event[SHARED_REST])
            elif self._shared is None:
                self._chunks.append(event["body"])
        elif event["type"] == "http.response.body":
            await self._send_messages(self._frames.feed(event["body"]))
        elif event["type"] == "http.response.trailers":
            trailers = dict(event["headers"])
            await self.end(Code(int(trailers[b"grpc-status"])), unquote(trailers.get(b"grpc-message", b"").decode()))

    async def end(self, code: Code, text: str) -> None:
        """End the response with the status of the call."""
        if self._route.response_streams:
            line = b"" if code is Code.OK else dumps({"error": {"code": int(code), "message": text}}) + b"\n"
            await self._send_line(_STATUS.get(code, 500), line, more=False)
        elif code is not Code.OK:
            await _send_error(self._send, code, text)
        elif self._shared is not None:
            await self._respond_shared(self._shared)
        elif sum(map(len, self._chunks)) < _LARGE_BYTES:
            body = transcode(self._route.response, b"".join(self._chunks)[PREFIX_BYTES:])
            await self._respond(len(body), [body])
        else:
            await self._respond_unshared(Rope(self._chunks)[PREFIX_BYTES:])

    def _is_streamed(self, size: int) -> bool:
        return size > max(_STREAMED_BYTES, self._allocation.account.memory.free_bytes // STREAMED_SHARE)

    async def _respond_shared(self, shared: SharedMessage) -> None:
        if self._is_streamed(len(shared)):
            await self._stream(Rope(list(shared)))
            return
        message = await self._shared_json.convert(self._route.response, shared)
        first, *others = message.body.chunks
        self._shared_json.count(message.body, self._allocation)
        await self._respond(len(message), chain([message.head + first], others))

    async def _respond_unshared(self, encoded: Rope) -> None:
        size = len(encoded)
        if self._is_streamed(size):
            await self._stream(encoded)
            return
        self._allocation.resize(2 * size)
        body = await _convert(size, partial(transcode, self._route.response, encoded))
        await self._respond(len(body), (body[at : at + CHUNK_BYTES] for at in range(0, len(body), CHUNK_BYTES)))

    async def _stream(self, encoded: Rope) -> None:
        """Send the only response, and convert it as fast as the client reads."""
        chunks = json_chunks(self._route.response, encoded)
        self._allocation.resize(2 * _STREAMED_BYTES)
        with suppress(OSError):
            await self._send({"type": "http.response.start", "status": 200, "headers": [_JSON, _GRPC_RESPONSE]})
            while part := await asyncio.to_thread(_next_part, chunks):
                for at in range(0, len(part), CHUNK_BYTES):
                    await self._send_in_time(part[at : at + CHUNK_BYTES], more=True)
            await self._send_in_time(b"", more=False)

    async def _send_in_time(self, chunk: bytes, *, more: bool) -> None:
        async with asyncio.timeout(READ_SECONDS):
            await self._send({"type": "http.response.body", "body": chunk, "more_body": more})

    async def _send_messages(self, messages: Iterable[bytes]) -> None:
        lines: list[bytes] = []
        size = 0
        for message in messages:
            if size >= _WRITE_BYTES or len(message) > _COUNTED_LINE_BYTES:
                await self._send_lines(lines)
                lines, size = [], 0
            if len(message) > _COUNTED_LINE_BYTES:
                await self._send_large_line(message)
            else:
                lines.append(await self._line(message))
                size += len(lines[-1])
        await self._send_lines(lines)

    async def _send_lines(self, lines: list[bytes]) -> None:
        if len(lines) < 2 or not self._try_send_lines(lines):
            for line in lines:
                await self._send_line(200, line, more=True)

    def _try_send_lines(self, lines: list[bytes]) -> bool:
        """Send lines in one write. Each is a chunk of HTTP/1.1, as in etcd: etcd3gw parses a chunk as one object."""
        return self._started and self._try_send is not None and self._try_send(*lines)

    async def _send_large_line(self, message: bytes) -> None:
        """Send a message of a stream.

        Raises:
            Overloaded: memory stays short. A stream may wait for its client forever, so it must not use the reserve.
        """
        allocation = Allocation(self._allocation.account)
        try:
            await allocation.acquire(3 * len(message), len(message))
            await self._send_line(200, await self._line(message), more=True)
        finally:
            allocation.release()

    def try_send_watch(self, body: bytes) -> bool:
        """Send a body of whole watch responses now, or return False if it must go through `handle`."""
        # A full window rarely ends with a whole response.
        if not self._started or self._frames.waiting_bytes or len(body) >= ASGI_WINDOW_BYTES:
            return False
        frames, lines = Deframer(b"", _MAX_FRAME_BYTES), []
        for message in frames.feed(body):
            if (line := self._watch_lines.try_convert(message)) is None:
                return False
            lines.append(line)
        return not frames.waiting_bytes and self._try_send_lines(lines)

    async def _line(self, message: bytes) -> bytes:
        kind = self._route.response
        if kind is rpc_pb2.WatchResponse:
            return await self._watch_lines.convert(message)
        return result_line(await _convert(len(message), partial(transcode, kind, message)))

    async def _respond(self, size: int, chunks: Iterable[bytes]) -> None:
        """Send the only response, whose chunks have `size` bytes in total."""
        headers = [_JSON, _GRPC_RESPONSE, (b"content-length", b"%d" % size)]
        with suppress(OSError):
            await self._send({"type": "http.response.start", "status": 200, "headers": headers})
            sent = 0
            for chunk in chunks:
                if sent:
                    # Yield to the event loop, because sending to a fast client never suspends this task.
                    await asyncio.sleep(0)
                sent += len(chunk)
                if size > CHUNK_BYTES:
                    await self._send_in_time(chunk, more=sent < size)
                else:
                    await self._send({"type": "http.response.body", "body": chunk, "more_body": sent < size})

    async def _send_line(self, status: int, line: bytes, *, more: bool) -> None:
        if not self._started:
            # Send the headers only now, because the first line determines the HTTP status.
            self._started = True
            headers = [_JSON, _GRPC_RESPONSE] if status == 200 else [_JSON]
            await self._send({"type": "http.response.start", "status": status, "headers": headers})
        await self._send({"type": "http.response.body", "body": line, "more_body": more})


def _next_part(chunks: Iterator[bytes]) -> bytes:
    """Return about `_STREAMED_BYTES` of the chunks; nothing at their end."""
    part, size = [], 0
    while size < _STREAMED_BYTES and (chunk := next(chunks, None)) is not None:
        part.append(chunk)
        size += len(chunk)
    return b"".join(part)


def _try_send_of(scope: Scope) -> Callable[..., bool] | None:
    """Return the function that sends chunks of the response without a task, if the server has one."""
    extensions = scope.get("extensions", {})
    if DIRECT in extensions:
        return lambda *chunks: extensions[DIRECT].try_send(b"".join(chunks))
    try_send: Callable[..., bool] | None = extensions.get(TRY_SEND)
    return try_send


async def _convert(size: int, conversion: Callable[[], T]) -> T:
    """Run a conversion from or to JSON; in a thread if `size` is large, because it may take milliseconds."""
    return conversion() if size < _LARGE_BYTES else await asyncio.to_thread(conversion)


def _metadata(headers: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the metadata of the call: the token, the timeout, and all headers that begin with `grpc-metadata-`.

    Raises:
        StatusError: the timeout is invalid.
    """
    for name, value in headers:
        if name == b"authorization":
            yield name, value
        elif name == b"grpc-timeout":
            try:
                parse_timeout(value)
            except StatusError as error:
                text = f"invalid grpc-timeout: {value.decode('latin-1')}"
                raise StatusError(Code.INVALID_ARGUMENT, text) from error
            yield name, value
        elif name.startswith(_METADATA):
            forwarded = name[len(_METADATA) :]
            # Clients must not change the headers that gRPC itself uses.
            if forwarded and forwarded not in (b"content-type", b"te") and not forwarded.startswith(b"grpc-"):
                yield forwarded, value


async def _send_error(send: Send, code: Code, message: str) -> None:
    # Clients written for etcd 3.4 read the message from `error`, which etcd 3.7 omits.
    body = dumps({"code": int(code), "message": message, "error": message})
    await respond(send, _STATUS.get(code, 500), body, [_JSON])
