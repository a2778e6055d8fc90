"""A unary call, from its complete request message to its response.

A task and its coroutines cost about as much as the work of a typical call. To avoid that cost, the handler is called
directly as soon as the request has arrived. If it has to wait, a callback continues the call.
"""

import asyncio
from collections.abc import Callable, Generator
from typing import Any, Final

from raftkv.load.allocations import Allocation
from raftkv.load.policy import TASK_BYTES
from raftkv.protocol.shared import SharedMessage
from raftkv.protocol.status import Code, StatusError
from raftkv.transport.grpc.cancellation import CancelScope, Deadlines, Disconnected
from raftkv.transport.grpc.framing import FramedResponse, Response
from raftkv.transport.grpc.method import Context, Method
from raftkv.transport.grpc.responses import HEADERS, OK, send_response, send_status, to_status
from raftkv.transport.http.asgi import Send
from raftkv.transport.http.frames import header_block
from raftkv.transport.http.stream import Stream

_HEADERS: Final = header_block(((b":status", b"200"), *HEADERS))
_TRAILERS: Final = header_block(OK)

DIRECT_SHARED_BYTES: Final = 1 << 20
"""Size up to which a shared response is queued at once. A larger one gets a task, which pauses between chunks."""

Outcome = FramedResponse | StatusError
"""The framed response of a call, or its error."""
Create = Callable[[], Response | asyncio.Future[Response]]


class Deferred:
    """A response that is created when a future is done. An exception of the future ends the call.

    It replaces a coroutine that awaits the future and then creates the response, and is cheaper. If the response cannot
    be created at once, `create` returns another future for it.
    """

    __slots__ = ("create", "future")

    def __init__(self, future: asyncio.Future[None], create: Create) -> None:
        self.future = future
        self.create = create

    def __await__(self) -> Generator[Any, None, Response]:
        yield from self.future.__await__()
        created = self.create()
        if isinstance(created, asyncio.Future):
            response: Response = yield from created.__await__()
            return response
        return created


class UnaryCall(CancelScope):
    """Runs the handler, enforces the deadline, counts the call and responds."""

    __slots__ = (
        "_allocation",
        "_create",
        "_deadlines",
        "_max_send_bytes",
        "_method",
        "_stream",
        "_tasks",
        "_unsent",
        "context",
    )

    def __init__(
        self,
        method: Method,
        stream: Stream | None,
        max_send_bytes: int,
        allocation: Allocation,
        context: Context,
        tasks: dict[CancelScope, None],
    ) -> None:
        """Prepare a call, which `start` or `serve` then runs.

        Args:
            method: the method that is called.
            stream: the request's stream; None unless raftkv's HTTP/2 server received it.
            max_send_bytes: the maximum size of the response message.
            allocation: the memory of the request, which the call releases when its handler has finished.
            context: passed to the handler. The call releases its allocation, except after `serve`.
            tasks: the group that the call joins if its handler needs a task.
        """
        super().__init__()
        self._allocation = allocation
        self._tasks = tasks
        self.context = context
        self._deadlines: Deadlines | None = None
        self._method = method
        self._stream = stream
        self._max_send_bytes = max_send_bytes
        self._create: Create | None = None
        self._unsent: asyncio.Future[Outcome | None] | None = None
        """Future for the outcome that `serve` must send; None if the request has no task."""

    def start(self, message: bytes, deadlines: Deadlines) -> None:
        """Run the handler, and respond when its result is ready."""
        calls, size = self._method.calls, len(message)
        calls.received += 1
        calls.received_bytes += size
        self._deadlines = deadlines
        try:
            result = self._method.handler(message, self.context)
            if type(result) is Deferred:
                self._create = result.create
                future = result.future
            elif isinstance(result, asyncio.Future):
                future = result
            else:
                future = asyncio.ensure_future(result)
                self.join(self._tasks)
        except Exception as error:
            self._fail(error)
            return
        if future.done():
            self._done(future)
        else:
            self._wait(future)

    def _wait(self, future: "asyncio.Future[Any]") -> None:
        if self.context.deadline is not None and self._deadlines is not None:
            self._deadlines.add(self.context.deadline, self)
        if self._stream is not None and self._unsent is None:
            self._stream.cancel_on_disconnect(future)
        self._future = future
        future.add_done_callback(self._done)

    async def serve(self, message: bytes, deadlines: Deadlines, send: Send) -> None:
        """Start the call from the task of an ASGI request, and return after the response.

        Args:
            message: the encoded request, without its prefix.
            deadlines: the timers that enforce the context's deadline.
            send: the request's ASGI function, for a response that cannot be written directly to the stream.
        """
        self._unsent = asyncio.get_running_loop().create_future()
        self.start(message, deadlines)
        try:
            unsent = await self._unsent
        except asyncio.CancelledError:
            self(Disconnected())
            raise
        if unsent is not None:
            await self._send(send, unsent)

    def _done(self, future: "asyncio.Future[Any]") -> None:
        self.close()
        if future.cancelled():
            # Either its deadline has passed, or the client disconnected.
            self._fail(self._reason or Disconnected())
            return
        try:
            result = future.result()
            if self._create is not None:
                result, self._create = self._create(), None
                if isinstance(result, asyncio.Future):
                    if not result.done():
                        self._wait(result)
                        return
                    result = result.result()
            response = self._method.encode_response(result, self._max_send_bytes, self.context)
        except Exception as error:
            self._fail(error)
            return
        self._end(Code.OK, None if self._try_respond(response) else response)

    def _try_respond(self, response: FramedResponse) -> bool:
        """Send or queue a response without a task, or return False. The stream takes over the response's allocation."""
        stream, allocation = self._stream, self.context.allocation
        if stream is None:
            return False
        if stream.closed or (isinstance(response, bytes) and stream.try_respond(_HEADERS, response, _TRAILERS)):
            return True
        if allocation is None or not (allocation.bytes or isinstance(response, SharedMessage)):
            return False
        stream.hold(allocation)
        if isinstance(response, SharedMessage) and response.body.bytes <= DIRECT_SHARED_BYTES:
            stream.respond_shared(_HEADERS, response, _TRAILERS)
            return True
        stream.count_overhead(TASK_BYTES)
        return False

    def _fail(self, error: Exception) -> None:
        if isinstance(error, Disconnected):
            self._end(Code.CANCELED, None)
        else:
            # The traceback refers to this call, so keeping it would create a reference cycle.
            status = to_status(error, self._method.handler).with_traceback(None)
            self._end(status.code, status)

    def _end(self, code: Code, unsent: Outcome | None) -> None:
        """Count the call, and let a task send what could not be sent immediately."""
        self._method.calls.handled[code] += 1
        self._allocation.release()
        if self._unsent is not None:
            if not self._unsent.cancelled():
                self._unsent.set_result(unsent)
        elif self._stream is not None:
            if self.context.allocation is not None:
                self.context.allocation.release()
            if unsent is None:
                self._stream.finish()
            else:
                self._stream.run(self._send(self._stream.send, unsent))

    async def _send(self, send: Send, outcome: Outcome) -> None:
        if isinstance(outcome, StatusError):
            await send_status(send, outcome, started=False)
        else:
            await send_response(send, outcome)
