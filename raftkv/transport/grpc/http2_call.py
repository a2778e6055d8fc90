"""A call as gRPC clients make it: length-prefixed messages on an HTTP/2 stream, and a status in its trailers."""

import asyncio
from collections.abc import Iterable
from typing import Any, Final

from raftkv.load.allocations import Allocation, ResponseAllocation
from raftkv.load.policy import CALL_BYTES, READ_SECONDS, SMALL_BYTES, STREAM_BYTES, TASK_BYTES
from raftkv.protocol.shared import SharedMessage
from raftkv.protocol.status import Code, StatusError
from raftkv.transport.grpc.call import UnaryResult
from raftkv.transport.grpc.framing import Deframer, Response, chunks_of, frame_unary, percent_encode, single_message
from raftkv.transport.grpc.request_reader import RequestReader
from raftkv.transport.grpc.requests import Requests
from raftkv.transport.grpc.timeouts import body_deadline, in_time, within
from raftkv.transport.http.frames import Headers, header_block
from raftkv.transport.http.stream import Stream

DIRECT_SHARED_BYTES: Final = 1 << 20
"""Size up to which a shared response is queued at once. A larger one gets a task, which pauses between chunks."""

_HEADERS: Final = ((b"content-type", b"application/grpc"), (b"grpc-accept-encoding", b"identity,gzip"))
_OK: Final = ((b"grpc-status", b"0"),)
_HEADERS_BLOCK: Final = header_block(((b":status", b"200"), *_HEADERS))
_OK_BLOCK: Final = header_block(_OK)


class Http2Call:
    """The `Call` on a stream. See there for the meaning of the methods."""

    __slots__ = ("_encoding", "request", "sink")

    def __init__(self, stream: Stream) -> None:
        self.sink = stream
        self.request = stream.request
        self._encoding = stream.request.fields.get(b"grpc-encoding", b"identity")

    @property
    def is_counted(self) -> bool:
        return False

    @property
    def request_ended(self) -> bool:
        return self.sink.request_ended

    async def admit(self, allocation: Allocation) -> None:
        await allocation.acquire(STREAM_BYTES, min(self.sink.unread_bytes, SMALL_BYTES))

    # Unary calls

    def try_receive(self, max_bytes: int, allocation: Allocation) -> bytes | None:
        message = single_message(self.sink.body, max_bytes) if self._encoding == b"identity" else None
        if message is None or not allocation.try_resize(CALL_BYTES + len(message)):
            return None
        self.sink.take_body()
        return message

    async def receive(self, max_bytes: int, allocation: Allocation) -> bytes:
        stream, deframer, deadline = self.sink, Deframer(self._encoding, max_bytes), body_deadline()
        messages: list[bytes] = []
        last = False
        while not last:
            await in_time(deadline, stream.wait_for_body())
            last = stream.request_ended
            _add_only_message(messages, deframer.feed(stream.take_body()))
            # Reserve the whole message at once, so that incomplete ones cannot wait for each other.
            size = deframer.expected_bytes + sum(map(len, messages))
            await allocation.receive(STREAM_BYTES + size, size)
        deframer.finish()
        if not messages:
            raise StatusError(Code.INTERNAL, "grpc: a unary call has one request message, but this one has none")
        return messages[0]

    def cancel_on_disconnect(self, future: asyncio.Future[Any]) -> None:
        self.sink.cancel_on_disconnect(future)

    def respond(self, result: UnaryResult, size: int, allocation: ResponseAllocation) -> None:
        stream = self.sink
        if result is None or stream.closed:
            stream.finish()
        elif isinstance(result, StatusError):
            stream.run(self.end(result))
        else:
            response = frame_unary(result, size)
            if isinstance(response, bytes) and stream.try_respond(_HEADERS_BLOCK, response, _OK_BLOCK):
                stream.finish()
            else:
                self._queue(response, allocation)

    def _queue(self, response: Response, allocation: ResponseAllocation) -> None:
        """Send a framed response that is large, or for which the client has no room."""
        stream = self.sink
        if allocation.bytes or isinstance(response, SharedMessage):
            stream.hold(allocation)
            if isinstance(response, SharedMessage) and response.body.bytes <= DIRECT_SHARED_BYTES:
                stream.respond_shared(_HEADERS_BLOCK, response, _OK_BLOCK)
                stream.finish()
                return
            stream.count_overhead(TASK_BYTES)
        stream.run(self._send(response))

    async def _send(self, response: Response) -> None:
        """Send a framed response as fast as the client reads."""
        self.start_responses()
        try:
            for chunk in chunks_of(response):
                self.sink.write(chunk)
                await within(READ_SECONDS, self.sink.drain())
        except TimeoutError:
            # The client has stopped reading. The end of the task resets the stream.
            return
        await self.end(None)

    # Streaming calls

    def start_requests(self, max_bytes: int, requests: Requests) -> None:
        RequestReader(self.sink, Deframer(self._encoding, max_bytes), requests).start()

    def start_responses(self) -> None:
        self.sink.start(200, _HEADERS)
        self.sink.write(b"")

    async def end(self, error: StatusError | None) -> None:
        status: Headers = _OK
        if error is not None:
            status = (b"grpc-status", b"%d" % error.code), (b"grpc-message", percent_encode(error.message))
        await self.sink.drain()
        # A response without a body is a single header block, which gRPC calls "Trailers-Only".
        self.sink.end_with_headers(status if self.sink.started else ((b":status", b"200"), *_HEADERS, *status))


def _add_only_message(messages: list[bytes], arrived: Iterable[bytes]) -> None:
    """Append the request of a unary call to `messages`, and refuse a second one before any more are inflated."""
    for message in arrived:
        if messages:
            raise StatusError(Code.INTERNAL, "grpc: a unary call has one request message, but this one has several")
        messages.append(message)
