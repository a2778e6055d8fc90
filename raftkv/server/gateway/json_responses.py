"""Encodes the responses and the status of a call as the response to a JSON request."""

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain

from raftkv.load.allocations import Allocation, ResponseAllocation
from raftkv.load.policy import READ_SECONDS, STREAMED_SHARE
from raftkv.pb import rpc_pb2
from raftkv.protocol.chunked import CHUNK_BYTES
from raftkv.protocol.shared import SharedMessage
from raftkv.protocol.status import Code, StatusError
from raftkv.server.gateway.json_events import WatchLines, result_line
from raftkv.server.gateway.json_messages import LARGE_BYTES, convert, json_chunks, transcode
from raftkv.server.gateway.json_paths import Route
from raftkv.server.gateway.json_shared import SharedJson
from raftkv.server.gateway.json_text import dumps
from raftkv.server.gateway.rope import Rope
from raftkv.transport.grpc.framing import COPIED_BYTES, Response, chunks_of
from raftkv.transport.grpc.timeouts import within
from raftkv.transport.http.exchange import Exchange, respond
from raftkv.transport.http.frames import Headers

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
_STREAMED_BYTES = 1 << 20
"""Size of the JSON that is converted at a time for a response without content-length. A smaller one always has it."""
_COUNTED_LINE_BYTES = 64 << 10
"""Size of a streamed message above which it counts as in flight until its line is sent."""
_WRITE_BYTES = 16 << 10
"""Size up to which the lines of a stream are collected for one write."""
_WINDOW_BYTES = 64 << 10
"""Size of the writes that a stream asks for. The size of their JSON is not known in advance."""


class JsonResponses:
    """The response to one request. It is the `Sink` of a streaming call, whose responses have one line each."""

    def __init__(
        self, exchange: Exchange, cors: Headers, route: Route, watch_lines: WatchLines, shared_json: SharedJson
    ) -> None:
        """Prepare a response. The caller releases `allocation`.

        Args:
            cors: the first headers of the response.
            watch_lines: converts each watch response once for all streams.
            shared_json: converts each shared body once for all calls.
        """
        self._exchange = exchange
        self._cors = cors
        self._route = route
        self._watch_lines = watch_lines
        self._shared_json = shared_json
        self.allocation = ResponseAllocation(exchange.request.connection.account)
        """The memory of the JSON of the only response. The call keeps that of the message until it is sent."""
        self._unsent: list[list[bytes]] = []
        self._only = b""
        """The response of a unary method that is served as a stream because it waits for long, such as Lock."""
        self._started = False

    async def end(self, error: StatusError | None) -> None:
        """End the response with the status of the call."""
        if self._route.response_streams:
            # The first line determines the HTTP status.
            self._start(200 if error is None else _STATUS.get(error.code, 500))
            status = {} if error is None else {"code": int(error.code), "message": error.message}
            self._exchange.end(dumps({"error": status}) + b"\n" if status else b"")
        elif error is not None:
            send_error(self._exchange, self._cors, error)
        else:
            await self.send_only(self._only, len(self._only))

    def _start(self, status: int, *headers: tuple[bytes, bytes]) -> None:
        if not self._started:
            self._started = True
            common = (_JSON, _GRPC_RESPONSE) if status == 200 else (_JSON,)
            self._exchange.start(status, (*self._cors, *common, *headers))

    # The only response

    async def send_only(self, message: Response, size: int) -> None:
        """Send the response of a unary call, which has `size` bytes. Give up if the client stops reading."""
        with suppress(TimeoutError):
            await self._convert_and_send(message, size)

    async def _convert_and_send(self, message: Response, size: int) -> None:
        kind = self._route.response
        if size < LARGE_BYTES:
            body = transcode(kind, b"".join(chunks_of(message)))
            await self._respond(len(body), [body])
        elif size > max(_STREAMED_BYTES, self.allocation.account.memory.free_bytes // STREAMED_SHARE):
            await self._stream(Rope(list(chunks_of(message))))
        elif isinstance(message, SharedMessage) and message.body.bytes > COPIED_BYTES:
            shared = await self._shared_json.convert(kind, message)
            first, *others = shared.body.chunks
            self._shared_json.count(shared.body, self.allocation)
            await self._respond(len(shared), chain([shared.head + first], others))
        else:
            self.allocation.resize(2 * size)
            body = await convert(size, partial(transcode, kind, Rope(list(chunks_of(message)))))
            await self._respond(len(body), (body[at : at + CHUNK_BYTES] for at in range(0, len(body), CHUNK_BYTES)))

    async def _respond(self, size: int, chunks: Iterable[bytes]) -> None:
        """Send a body whose chunks have `size` bytes in total."""
        self._start(200, (b"content-length", b"%d" % size))
        for chunk in chunks:
            size -= len(chunk)
            if not size:
                self._exchange.end(chunk)
                return
            await self._write_in_time(chunk)
            # Yield to the event loop, because sending to a fast client never suspends this task.
            await asyncio.sleep(0)

    async def _stream(self, encoded: Rope) -> None:
        """Send a body without content-length, and convert it as fast as the client reads."""
        chunks = json_chunks(self._route.response, encoded)
        self.allocation.resize(2 * _STREAMED_BYTES)
        self._start(200)
        while part := await asyncio.to_thread(_next_part, chunks):
            for at in range(0, len(part), CHUNK_BYTES):
                await self._write_in_time(part[at : at + CHUNK_BYTES])
        self._exchange.end()

    async def _write_in_time(self, chunk: bytes) -> None:
        self._exchange.write(chunk)
        await within(READ_SECONDS, self._exchange.drain())

    # Streamed responses

    @property
    def congested(self) -> bool:
        return bool(self._unsent)

    def available_window(self) -> int:
        return 0 if self._unsent else _WINDOW_BYTES

    def write(self, messages: list[bytes], *, at_once: bool) -> None:
        if not self._route.response_streams:
            self._only += b"".join(messages)
        elif self._unsent or not (at_once and self._try_send_watch(messages)):
            self._unsent.append(messages)

    async def drain(self, max_bytes: int) -> None:
        while self._unsent:
            await self._send_messages(self._unsent[0])
            del self._unsent[0]

    def _try_send_watch(self, messages: list[bytes]) -> bool:
        """Send watch responses now, or return False if they are left to `drain`."""
        if self._route.response is not rpc_pb2.WatchResponse or not self._started:
            return False
        lines = []
        for message in messages:
            if (line := self._watch_lines.try_convert(message)) is None:
                return False
            lines.append(line)
        return self._exchange.try_write(lines)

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
        """Send lines, if possible in one write. Each is a chunk of HTTP/1.1, which etcd3gw parses as one object."""
        is_watch = self._route.response is rpc_pb2.WatchResponse
        if len(lines) < 2 or not (is_watch and self._started and self._exchange.try_write(lines)):
            for line in lines:
                self._start(200)
                self._exchange.write(line)
                await self._exchange.drain()

    async def _send_large_line(self, message: bytes) -> None:
        """Send a message of a stream.

        Raises:
            Overloaded: memory stays short. A stream may wait for its client forever, so it must not use the reserve.
        """
        allocation = Allocation(self.allocation.account)
        try:
            await allocation.acquire(3 * len(message), len(message))
            await self._send_lines([await self._line(message)])
        finally:
            allocation.release()

    async def _line(self, message: bytes) -> bytes:
        kind = self._route.response
        if kind is rpc_pb2.WatchResponse:
            return await self._watch_lines.convert(message)
        return result_line(await convert(len(message), partial(transcode, kind, message)))


def send_error(exchange: Exchange, cors: Headers, error: StatusError) -> None:
    """Send an error as the whole response, which must not have started."""
    # Clients written for etcd 3.4 read the message from `error`, which etcd 3.7 omits.
    body = dumps({"code": int(error.code), "message": error.message, "error": error.message})
    respond(exchange, _STATUS.get(error.code, 500), body, (*cors, _JSON))


def _next_part(chunks: Iterator[bytes]) -> bytes:
    """Return about `_STREAMED_BYTES` of the chunks; nothing at their end."""
    part, size = [], 0
    while size < _STREAMED_BYTES and (chunk := next(chunks, None)) is not None:
        part.append(chunk)
        size += len(chunk)
    return b"".join(part)
