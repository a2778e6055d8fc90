"""Starts calls, whichever protocol carries them, and runs the streaming ones."""

import time
from collections.abc import Callable, Collection, Mapping
from functools import partial

from raftkv.load.allocations import Allocation, ResponseAllocation
from raftkv.load.policy import STREAM_COST, Priority
from raftkv.protocol.status import Code, StatusError
from raftkv.transport.grpc.call import Call, UnaryResult, to_status
from raftkv.transport.grpc.cancellation import CancelScope, Deadlines, TaskCancelScope
from raftkv.transport.grpc.counters import ClientVersionCounter
from raftkv.transport.grpc.method import Context, Kind, Method
from raftkv.transport.grpc.requests import Requests
from raftkv.transport.grpc.responses import forward
from raftkv.transport.grpc.stream_responses import StreamResponses
from raftkv.transport.grpc.unary_call import CallSettings, UnaryCall
from raftkv.transport.http.exchange import Disconnected, Work
from raftkv.transport.http.limits import ServerLoad
from raftkv.transport.http.requests import Request


class App:
    """Serves gRPC methods by path. `Multiplexer` and the JSON gateway pass their calls to `start`."""

    def __init__(
        self,
        methods: Mapping[str, Method],
        load: ServerLoad,
        *,
        max_receive_bytes: int = 4 << 20,
        max_send_bytes: int = (1 << 31) - 1,
        client_versions: ClientVersionCounter | None = None,
        urgent: Collection[str] = (),
        locks: Collection[str] = (),
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create an application that serves these methods.

        Args:
            methods: the methods by path, such as `/etcdserverpb.KV/Put`.
            load: the port's counters and its scheduler.
            max_receive_bytes: the maximum size of a request message, uncompressed and without its prefix.
            max_send_bytes: the maximum size of a response message, without its prefix.
            client_versions: counts calls by the version that their client reports.
            urgent: the paths whose calls have `Priority.URGENT`.
            locks: the paths whose calls have `Priority.LOCK`.
            clock: returns the time of the event loop (seconds). Unlike uvloop's, it advances within an iteration.
        """
        self.clock = clock
        self.methods = dict(methods)
        self._services = {path.split("/")[1] for path in methods}
        self._client_versions = client_versions
        self.load = load
        self._priorities = dict.fromkeys(urgent, Priority.URGENT) | dict.fromkeys(locks, Priority.LOCK)
        self._settings = CallSettings(load, max_receive_bytes, max_send_bytes, Deadlines(load.scheduler), {})
        self._streams: dict[TaskCancelScope, tuple[str, Context]] = {}
        """The streaming calls, each with its path and its context."""
        self._stopping = False
        self.on_unknown: Callable[[Context], None] | None = None
        """Receives each call of an unknown method."""

    def running_calls(self) -> list[tuple[CancelScope, Context]]:
        """Return the calls whose handlers run in a task. Any other call waits for a future that its handler owns."""
        calls: list[tuple[CancelScope, Context]] = [(scope, context) for scope, (_, context) in self._streams.items()]
        unary = [call for call in self._settings.unary_tasks if isinstance(call, UnaryCall)]
        calls += [(call, call.context) for call in unary]
        return calls

    def stop_streams(self) -> None:
        """End all streaming calls with UNAVAILABLE and refuse new ones; unary calls continue. Safe to call twice.

        Streams such as watches never end by themselves, so a stopping server would wait for them forever. After
        UNAVAILABLE, clients resume them on another member.
        """
        self._stopping = True
        self.end_streams(lambda *_: True, _stopping)

    def end_streams(self, selects: Callable[[str, Context], bool], error: Callable[[], StatusError]) -> None:
        """End the streaming calls for whose path and context `selects` is true."""

        def end(cancel: TaskCancelScope) -> int:
            if cancel in self._streams and selects(*self._streams[cancel]):
                cancel(error())
            return STREAM_COST

        for cancel, (path, _) in tuple(self._streams.items()):
            self.load.group_for(path).run(partial(end, cancel))

    def allocation(self, request: Request, priority: Priority, *, lasts: bool = False) -> Allocation:
        """Return an empty allocation for a request. It has `priority`, unless its path has another one."""
        return Allocation(request.connection.account, self._priorities.get(request.path, priority), lasts)

    def start(self, call: Call) -> Work | None:
        """Start a unary call, which ends by itself. For any other call, return the coroutine that serves it."""
        request = call.request
        method = self.methods.get(request.path)
        if method is None:
            if self.on_unknown is not None:
                self.on_unknown(Context(request, ResponseAllocation(request.connection.account)))
            return call.end(self._unknown_method(request.path))
        if method.kind is not Kind.UNARY:
            return self._serve_stream(call, method)
        context = Context(request, ResponseAllocation(request.connection.account))
        self._count_start(method, context)
        UnaryCall(call, method, context, self.allocation(request, Priority.SMALL), self._settings).start()
        return None

    def _count_start(self, method: Method, context: Context) -> None:
        context.phases.arrived = self.clock()
        method.calls.started += 1
        if self._client_versions is not None:
            self._client_versions.count(context.request.fields, method.kind is Kind.UNARY)

    async def _serve_stream(self, call: Call, method: Method) -> None:
        request = call.request
        counts = method.limited and not call.is_counted
        self.load.streams += counts
        # Calls with a single request, such as RangeStream, are small even if they are served as streams.
        priority = Priority.SMALL if method.kind is Kind.SERVER_STREAM else Priority.BULK
        allocation = self.allocation(request, priority, lasts=method.limited)
        response_allocation = ResponseAllocation(allocation.account)
        responses = StreamResponses(self._settings.max_send_bytes, method.calls, response_allocation, call.sink)
        cancel_scope = TaskCancelScope()
        context = Context(request, response_allocation, cancel_scope, responses)
        responses.on_sent = None if method.on_sent is None else partial(method.on_sent, context)
        self._count_start(method, context)
        code = Code.CANCELED
        result: UnaryResult = None
        try:
            with cancel_scope:
                context.check_headers()
                if context.deadline is not None:
                    self._settings.deadlines.add(context.deadline, cancel_scope)
                if method.limited:
                    await call.admit(allocation)
                await self._run_handler(call, method, context, cancel_scope)
            code, result = Code.OK, b""
            await call.end(None)
        except Disconnected:
            pass
        except Exception as error:
            result = to_status(error, method.handler)
            code = result.code
            await call.end(result)
        finally:
            self.load.streams -= counts
            allocation.release()
            response_allocation.release()
            method.calls.handled[code] += 1
            if method.on_end is not None:
                method.on_end(context, result, responses.sent_bytes)
            # `on_sent` refers to the context, and an error's traceback to this frame. Both are reference cycles.
            responses.on_sent = result = None

    async def _run_handler(self, call: Call, method: Method, context: Context, cancel_scope: TaskCancelScope) -> None:
        if self._stopping:
            raise _stopping()
        allocation = self.allocation(call.request, Priority.PAGE, lasts=method.limited)
        requests = Requests(cancel_scope, method.calls, allocation, self.load.scheduler)
        call.start_requests(method.max_receive_bytes or self._settings.max_receive_bytes, requests)
        self._streams[cancel_scope] = call.request.path, context
        try:
            if method.kind is Kind.CLIENT_STREAM:
                response = await method.handler(requests, context)
                call.start_responses()
                await context.responses.send(response)
            else:
                request = requests if method.kind is Kind.BIDI else await requests.only()
                context.message = request if isinstance(request, bytes) else b""
                # Send the headers immediately: clients may wait for them, and the first message may come much later.
                call.start_responses()
                # Start no handler for a client that has left while its call waited.
                await context.responses.drain()
                await forward(method.handler(request, context), context.responses.send)
        finally:
            del self._streams[cancel_scope]
            requests.close()

    def _unknown_method(self, path: str) -> StatusError:
        service, slash, name = path.removeprefix("/").rpartition("/")
        if not slash:
            text = f'malformed method name: "{path}"'
        elif service in self._services:
            text = f"unknown method {name} for service {service}"
        else:
            text = f"unknown service {service}"
        return StatusError(Code.UNIMPLEMENTED, text)


def _stopping() -> StatusError:
    return StatusError(Code.UNAVAILABLE, "the server is stopping")
