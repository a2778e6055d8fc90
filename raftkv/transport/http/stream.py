"""One request and its response: a stream of an HTTP/2 connection."""

import asyncio
from abc import abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, Final

from raftkv.load.allocations import Allocation, ResponseAllocation
from raftkv.load.policy import CALL_BYTES, ITERATION_BYTES, MAX_UNSENT_BYTES, READ_SECONDS
from raftkv.protocol.shared import SharedMessage
from raftkv.transport.http.exchange import BODILESS, Disconnected, Work, log_failure
from raftkv.transport.http.frames import (
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    ErrorCode,
    Headers,
    frame_header,
    header_block,
    header_frames,
)
from raftkv.transport.http.http2 import Http2Connection, SendQueue
from raftkv.transport.http.limits import ServerLoad
from raftkv.transport.http.requests import DecodedBlock

type BodyCallback = Callable[[bytes, bool], None]
"""Called with a chunk of a request's body and whether it is the last one. Must not raise."""

_JOINED_BYTES: Final = 1 << 10
"""Size below which chunks of a body are joined, because each object has an overhead that is not counted."""
_INTERNAL_ERROR: Final = ((b":status", b"500"), (b"content-length", b"0"))


class Stream(SendQueue):
    """The `Exchange` of HTTP/2. Its further methods need no task: `on_body`, `try_respond` and `respond_shared`.

    Invariants:
    1. `unsent` holds, in order, the data that flow control or the socket do not allow yet. `_last_frame`, which ends
       the response, follows it.
    2. After `close`, nothing is written, and no received data is kept.
    """

    # Without slots, CPython creates a dict for each instance that has 30 or more attributes.
    __slots__ = (
        "_bodiless", "_body", "_body_callback", "_body_delivered", "_connection", "_headers", "_last_frame",
        "_overhead_bytes", "_progress_timer", "_receive_waiter", "_response_allocation", "_send_waiter",
        "_sent_without_waiting", "account", "closed", "header_allocation", "receive_window", "remaining_body",
        "request", "request_ended", "started", "task", "unacknowledged", "unread_bytes", "untouched",
    )  # fmt: skip

    def __init__(self, connection: StreamOwner, stream_id: int, receive_window: int, block: DecodedBlock) -> None:
        """Open a stream whose request headers have arrived.

        Args:
            stream_id: the ID that the client chose.
            receive_window: the initial flow-control window for the request's body (bytes).
            block: the decoded headers.
        """
        super().__init__(stream_id)
        self._connection = connection
        self.request = block.request
        self.task: asyncio.Future[Any] | None = None
        """The task or future that handles the request. It is cancelled when the client disconnects."""
        self.closed = False
        self.account = connection.account
        self.header_allocation: Allocation | None = None
        """The memory of large headers."""
        self._overhead_bytes = 0
        self.untouched = True
        """Whether the application has read nothing of the body, so that the request has had no effect."""
        # Request
        self.receive_window = receive_window
        """Bytes that the client may still send."""
        self.request_ended = False
        """Whether the whole body has arrived."""
        self.remaining_body = block.content_length
        """Bytes of the body that have not arrived; None if the request has no content-length."""
        self.unread_bytes = 0
        """Bytes received but not yet read by the application."""
        self.unacknowledged = 0
        """Bytes read by the application but not yet returned to the client's window."""
        self._body: list[bytes] = []
        self._body_delivered = False
        self._body_callback: BodyCallback | None = None
        self._receive_waiter: asyncio.Future[None] | None = None
        # Response
        self.started = False
        self._sent_without_waiting = 0
        self._headers: Headers | None = None
        """Response headers that are not sent yet."""
        self._bodiless = block.request.method == "HEAD"
        self._last_frame = b""
        self._progress_timer: asyncio.TimerHandle | None = None
        self._response_allocation: ResponseAllocation | None = None
        self._send_waiter: asyncio.Future[None] | None = None

    # Request

    def receive_data(self, data: bytes) -> None:
        """Keep request data, or pass it to the body callback."""
        if data and self._body_callback is not None:
            self._connection.consume(self, len(data))
            self._body_callback(data, False)
        elif data:
            if self._body and len(self._body[-1]) < _JOINED_BYTES:
                self._body[-1] += data
            else:
                self._body.append(data)
            self.unread_bytes += len(data)
            if self._receive_waiter is not None:
                _wake(self._receive_waiter)

    def end_request(self) -> None:
        """Mark the request's body as complete, and notify the application."""
        self.request_ended = True
        if self._body_callback is not None:
            self._body_callback(b"", True)
        if self._receive_waiter is not None:
            _wake(self._receive_waiter)

    def on_body(self, callback: BodyCallback) -> None:
        """Call `callback` with each chunk of the body in the event-loop iteration that receives it.

        Afterwards `read` only waits for the client to disconnect.
        """
        self._body_callback, self.untouched = callback, False
        if self._body or (self.request_ended and not self._body_delivered):
            callback(self.take_body(), self._body_delivered)
        if self._body_callback is not None:
            self._body_delivered = True

    def end_on_body(self) -> None:
        """Undo `on_body`, so that `read` returns the rest of the body. The callback may call this."""
        if self._body_callback is not None:
            self._body_callback = None
            self._body_delivered = self.request_ended

    @property
    def body(self) -> bytes:
        """The whole body, or nothing if it is incomplete or was read."""
        return b"".join(self._body) if self.request_ended and not self._body_delivered else b""

    def cancel_on_disconnect(self, future: asyncio.Future[Any]) -> None:
        """Cancel `future` if the client disconnects, or has done so."""
        self.task = future
        if self.closed:
            future.cancel()

    def run(self, call: Work) -> None:
        """Run the application, or the rest of it, in a task. The end of the task calls `finish`."""
        task = self.task = asyncio.get_running_loop().create_task(call)
        task.add_done_callback(self._task_done)

    def _task_done(self, task: asyncio.Task[None]) -> None:
        log_failure(task)
        self.finish()

    def finish(self) -> None:
        """Mark the request as handled, even if there was no response."""
        # Break the reference cycle of stream, task and traceback, which would otherwise wait for the garbage collector.
        self.task = None
        if not self.closed and not self._last_frame:
            if self.started:
                self._connection.reset(self, ErrorCode.INTERNAL_ERROR)
            else:
                self.end_with_headers(_INTERNAL_ERROR)
        self._connection.finished(self)

    async def read(self) -> bytes:
        await self.wait_for_body()
        return self.take_body()

    async def wait_for_body(self) -> None:
        """Wait until `take_body` has a chunk, or the end of the body. Raise Disconnected if the stream is closed."""
        while not self.closed:
            if (self._body or self.request_ended) and not self._body_delivered:
                return
            self._receive_waiter = asyncio.get_running_loop().create_future()
            await self._receive_waiter
        raise Disconnected

    def take_body(self) -> bytes:
        """Return what has arrived of the body, and open the flow-control window for more."""
        data, self._body = b"".join(self._body), []
        self._body_delivered = self.request_ended
        if data:
            self.untouched = False
            self.unread_bytes -= len(data)
            self._connection.consume(self, len(data))
        return data

    # Response

    def start(self, status: int, headers: Headers) -> None:
        if self._headers is not None or self.started:
            raise RuntimeError("the response has started already")
        self._headers = ((b":status", b"%d" % status), *headers)
        self._bodiless = self._bodiless or status in BODILESS

    def write(self, body: bytes) -> None:
        if self.closed:
            return
        if not self.started:
            assert self._headers is not None, "a response starts with its headers"
            self._connection.write_frames(self._header_frames(self._headers, 0))
            self.started, self._headers = True, None
        if body and not self._bodiless:
            self._sent_without_waiting += len(body)
            self._connection.send(self, body)

    def try_write(self, chunks: Sequence[bytes]) -> bool:
        body = b"".join(chunks)
        if len(body) > self.available_window():
            return False
        self._connection.send(self, body)
        return True

    def end(self, body: bytes = b"") -> None:
        self.write(body)
        self._end(frame_header(0, DATA, END_STREAM, self.id))

    def end_with_headers(self, headers: Headers) -> None:
        """Complete the response with trailers. If it has not started, they are all of it, and begin with `:status`."""
        if not self.closed:
            self.started = True
            self._end(self._header_frames(headers, END_STREAM))

    def _header_frames(self, headers: Headers, flags: int) -> bytes:
        return header_frames(self._connection.header_prefix() + header_block(headers), self.id, flags)

    def _end(self, last_frame: bytes) -> None:
        if self.unsent:
            self._last_frame = last_frame
            self._expect_progress(0)
            self.count_overhead(CALL_BYTES)
        elif not self.closed:
            self._connection.write_frames(last_frame)
            self._connection.response_sent(self)

    def _expect_progress(self, unsent_before: int) -> None:
        """Let a complete response wait for the client, as long as that keeps reading."""
        if self.unsent_bytes == unsent_before:
            self._connection.reset(self, ErrorCode.CANCEL)
            return
        loop = asyncio.get_running_loop()
        self._progress_timer = loop.call_later(READ_SECONDS, self._expect_progress, self.unsent_bytes)

    def available_window(self) -> int:
        """Return how many bytes of a started response can be sent now."""
        return 0 if self.closed or self.unsent or not self.started else self._connection.available_window(self)

    @property
    def congested(self) -> bool:
        """Whether data waits for the client, or the stream is closed."""
        return self.closed or bool(self.unsent)

    async def drain(self, max_bytes: int = MAX_UNSENT_BYTES) -> None:
        """Wait until at most `max_bytes` wait for the client. Raise Disconnected if the stream is closed."""
        while self.unsent_bytes > max_bytes:
            self._sent_without_waiting = 0
            self._send_waiter = asyncio.get_running_loop().create_future()
            await self._send_waiter
        if self.closed:
            raise Disconnected
        if self._sent_without_waiting >= ITERATION_BYTES:
            # Yield regularly, or a client that reads as fast as we write would monopolize the event loop.
            self._sent_without_waiting = 0
            group = self._connection.load.scheduler.large_responses
            group.spend(group.share.cost)
            if not group.has_room():
                await asyncio.sleep(0)

    def try_respond(self, headers: bytes, body: bytes, trailers: bytes) -> bool:
        """Send a complete response on an open stream. Return False if flow control does not allow it.

        `headers` and `trailers` are small encoded blocks (`header_block`).
        """
        size = len(body)
        if not self._connection.reserve_window(self, size):
            return False
        head = self._connection.header_prefix() + headers
        self._connection.write_frames(
            b"".join(
                (
                    frame_header(len(head), HEADERS, END_HEADERS, self.id),
                    head,
                    frame_header(size, DATA, 0, self.id),
                    body,
                    frame_header(len(trailers), HEADERS, END_HEADERS | END_STREAM, self.id),
                    trailers,
                )
            )
        )
        self._connection.response_sent(self)
        return True

    def hold(self, allocation: ResponseAllocation) -> None:
        """Keep the allocation of the response until the stream closes. It then covers the data that the stream queues.

        Call it on an open stream, before its response starts.
        """
        self.counts_unsent, self._response_allocation = False, allocation
        allocation.retain()

    def count_overhead(self, size: int) -> None:
        """Count `size` bytes for a response that waits, until the stream closes."""
        self._overhead_bytes += size
        self.account.count_output(size)

    def respond_shared(self, headers: bytes, message: SharedMessage, trailers: bytes) -> None:
        """Send a complete response after `hold`, with blocks as for `try_respond`. Queued data is not copied."""
        connection = self._connection
        self.started = True
        connection.write_frames(header_frames(connection.header_prefix() + headers, self.id, 0))
        for chunk in message:
            self.write(chunk)
        if not self.closed:
            self._end(header_frames(trailers, self.id, END_STREAM))

    def data_sent(self) -> None:
        """Continue after queued data was sent."""
        if self._send_waiter is not None and self.unsent_bytes <= MAX_UNSENT_BYTES // 2:
            _wake(self._send_waiter)
        if self._last_frame and not self.unsent:
            self._end(self._last_frame)

    def is_stalled(self) -> bool:
        """Return whether data waits for the stream's own window. So does data that is counted but not queued yet."""
        return bool(self.unsent) and not self.queued

    def evict(self) -> None:
        """Reset the stream for the evictor. That may happen within any call that counts memory."""
        # After CANCEL, etcd's Go client would not resume its watches. REFUSED_STREAM would let it repeat a write.
        self._connection.reset(self, ErrorCode.INTERNAL_ERROR)

    def close(self) -> None:
        """Discard received and unsent data, and tell a waiting application that the client disconnected."""
        self.closed = True
        if self._overhead_bytes or self.unsent_bytes:
            self.account.count_output(-self._overhead_bytes - (self.unsent_bytes if self.counts_unsent else 0))
            self._overhead_bytes = 0
        self._body = []
        self.unread_bytes = 0
        self.unsent.clear()
        self.unsent_bytes = 0
        if self._progress_timer is not None:
            self._progress_timer.cancel()
        if self.header_allocation is not None:
            self.header_allocation.release()
        if self._response_allocation is not None:
            self._response_allocation.release()
            self._response_allocation = None
        if self._receive_waiter is not None:
            _wake(self._receive_waiter)
        if self._send_waiter is not None:
            _wake(self._send_waiter)


class StreamOwner(Http2Connection[Stream]):
    """A stream's interface to its connection: the sending side of HTTP/2, and methods to report its progress.

    This is a base class instead of a protocol, because mypyc looks up the methods of a protocol by name at each call.
    """

    load: ServerLoad

    @abstractmethod
    def consume(self, stream: Stream, size: int) -> None:
        """Return the flow-control window for `size` bytes of request data that the application has read."""

    @abstractmethod
    def response_sent(self, stream: Stream) -> None:
        """Close a stream whose response is sent completely."""

    @abstractmethod
    def finished(self, stream: Stream) -> None:
        """Forget a stream after the application has finished."""


def _wake(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)
