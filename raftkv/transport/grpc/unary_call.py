"""A unary call, from its arrival to its response.

A task and its coroutines cost about as much as the work of a typical call. To avoid that cost, the handler is called
directly as soon as the request has arrived. If it has to wait, a callback continues the call.
"""

import asyncio
from collections.abc import Callable, Generator
from typing import Any, NamedTuple

from raftkv.load.allocations import Allocation
from raftkv.load.policy import TASK_COST
from raftkv.protocol.status import Code, StatusError
from raftkv.transport.grpc.call import Call, UnaryResult, to_status
from raftkv.transport.grpc.cancellation import CancelScope, Deadlines
from raftkv.transport.grpc.framing import PREFIX_BYTES, Response, response_bytes
from raftkv.transport.grpc.method import Context, Method
from raftkv.transport.http.exchange import Disconnected
from raftkv.transport.http.limits import ServerLoad

type Create = Callable[[], Response | asyncio.Future[Response]]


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


class CallSettings(NamedTuple):
    """What the calls of one `App` have in common."""

    load: ServerLoad
    max_receive_bytes: int
    max_send_bytes: int
    deadlines: Deadlines
    unary_tasks: dict[CancelScope, None]
    """The unary calls whose handlers run in a task."""


class UnaryCall(CancelScope):
    """Receives the request, runs the handler, enforces the deadline, counts the call and responds.

    Every unary call begins in `start` and ends in `_end`, whatever its protocol and its outcome.
    """

    __slots__ = ("_allocation", "_call", "_create", "_is_stream", "_method", "_settings", "context")

    def __init__(
        self, call: Call, method: Method, context: Context, allocation: Allocation, settings: CallSettings
    ) -> None:
        """Prepare a call, which `start` then runs.

        Args:
            call: carries the request and the response.
            context: passed to the handler. The call releases its allocation.
            allocation: for the memory of the request, which the call releases when its handler has finished.
            settings: the limits and the timers.
        """
        super().__init__()
        self._call = call
        self._method = method
        self.context = context
        self._allocation = allocation
        self._settings = settings
        self._create: Create | None = None
        self._is_stream = False
        """Whether it counts as an open stream, because its request was incomplete when it started."""

    def start(self) -> None:
        """Run the handler now if the request and its memory are there. Otherwise a task waits for them."""
        try:
            self.context.check_headers()
        except StatusError as error:
            # A task sends the status.
            self._settings.load.scheduler.input.spend(TASK_COST)
            self._fail(error)
            return
        message = self._call.try_receive(self._settings.max_receive_bytes, self._allocation)
        if message is not None:
            self._handle(message)
            return
        load, self._is_stream = self._settings.load, not self._call.request_ended
        load.streams += self._is_stream
        load.scheduler.input.spend(TASK_COST)
        self._allocation.set_lasting(self._is_stream)
        self._wait(asyncio.ensure_future(self._receive()), self._receiver_done)

    async def _receive(self) -> None:
        try:
            await self._call.admit(self._allocation)
            message = await self._call.receive(self._settings.max_receive_bytes, self._allocation)
        except Exception as error:
            self.close()
            self._fail(error)
        else:
            self.close()
            self._allocation.set_lasting(False)
            self._handle(message)

    def _receiver_done(self, task: asyncio.Future[Any]) -> None:
        # The call still waits for this task only if that was cancelled before it could pass the call on.
        if self._future is task:
            self._done(task)

    def _handle(self, message: bytes) -> None:
        self.context.message, calls = message, self._method.calls
        calls.received += 1
        calls.received_bytes += len(message)
        try:
            result = self._method.handler(message, self.context)
            if type(result) is Deferred:
                self._create = result.create
                future: asyncio.Future[Any] = result.future
            elif isinstance(result, asyncio.Future):
                future = result
            else:
                future = asyncio.ensure_future(result)
                self.join(self._settings.unary_tasks)
        except Exception as error:
            self._fail(error)
            return
        if future.done():
            self._done(future)
        else:
            self._wait(future, self._done)

    def expire(self) -> None:
        """End the call at its deadline, unless it is a write of etcd's Go client, which cancels the call itself.

        If our clock is faster, that client gets DEADLINE_EXCEEDED before its own deadline, and then repeats any call.
        The header of its interceptor identifies it.
        """
        if not (self.context.writes and b"client-api-version" in self.context.request.fields):
            super().expire()

    def _wait(self, future: asyncio.Future[Any], then: Callable[[asyncio.Future[Any]], None]) -> None:
        if self.context.deadline is not None:
            self._settings.deadlines.add(self.context.deadline, self)
        self._call.cancel_on_disconnect(future)
        self._future = future
        future.add_done_callback(then)

    def _done(self, future: asyncio.Future[Any]) -> None:
        self.close()
        if future.cancelled():
            # Either its deadline has passed, or the client disconnected.
            self._fail(self._reason or Disconnected())
            return
        try:
            value, create, self._create = future.result(), self._create, None
            result: Response | asyncio.Future[Response] = value if create is None else create()
            if isinstance(result, asyncio.Future):
                if not result.done():
                    self._wait(result, self._done)
                    return
                result = result.result()
            size = response_bytes(result, self._settings.max_send_bytes)
            self.context.allocation.cover(PREFIX_BYTES + size, required=self.context.writes)
        except Exception as error:
            self._fail(error)
            return
        self._method.calls.sent += 1
        self._method.calls.sent_bytes += size
        self._end(Code.OK, result, size)

    def _fail(self, error: Exception) -> None:
        if isinstance(error, Disconnected):
            self._end(Code.CANCELED, None, 0)
        else:
            # The traceback refers to this call, so keeping it would create a reference cycle.
            status = to_status(error, self._method.handler).with_traceback(None)
            self._end(status.code, status, 0)

    def _end(self, code: Code, result: UnaryResult, size: int) -> None:
        self._method.calls.handled[code] += 1
        if self._is_stream:
            self._settings.load.streams -= 1
        self._call.respond(result, size, self.context.allocation)
        if self._method.on_end is not None:
            self._method.on_end(self.context, result, size)
        self._allocation.release()
        self.context.allocation.release()
