"""The ASGI application: each HTTP request is one call.

Every unary call is a `UnaryCall`. It needs no task if raftkv's server has received its whole request (`try_inline`);
otherwise, the task of the request reads the message first. A streaming call may need one more task, which reads the
requests and cancels the handler when the client disconnects (`Requests`).

A unary handler is only cancelled after the client disconnects if the server cancels the request's task, as raftkv's
does. Most handlers finish before that, and a proposal cannot be withdrawn.
"""

import re
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from typing import Final

from raftkv.load.allocations import Allocation, ResponseAllocation
from raftkv.load.policy import CALL_BYTES, SMALL_BYTES, STREAM_BYTES, STREAM_COST, Priority
from raftkv.protocol.status import Code, StatusError
from raftkv.transport.grpc.cancellation import CancelScope, Deadlines, Disconnected, TaskCancelScope, deadline_of
from raftkv.transport.grpc.counters import ClientVersionCounter
from raftkv.transport.grpc.framing import (
    Deframer,
    single_message,
)
from raftkv.transport.grpc.inflight import with_body_deadline
from raftkv.transport.grpc.method import Context, Kind, Method
from raftkv.transport.grpc.requests import Requests
from raftkv.transport.grpc.responses import (
    forward,
    send_error,
    send_status,
)
from raftkv.transport.grpc.sink import SINK, AsgiSink, Sink
from raftkv.transport.grpc.stream_responses import StreamResponses
from raftkv.transport.grpc.unary_call import UnaryCall
from raftkv.transport.http.asgi import (
    ALLOCATION,
    BODY_COMPLETE,
    CERTIFICATE_USER,
    COUNTED_STREAM,
    DIRECT,
    IDENTITY,
    TEXT,
    ASGIApp,
    Headers,
    Receive,
    Scope,
    Send,
    respond,
)
from raftkv.transport.http.limits import ServerLoad
from raftkv.transport.http.stream import Stream

_GRPC_TYPE: Final = re.compile(rb"application/grpc(?![^+; ])", re.IGNORECASE)
_GOING_AWAY: Final = 1001
_NOT_POST: Final = (405, b"gRPC calls are POST requests\n", (*TEXT, (b"allow", b"POST")))


class App:
    """Serves gRPC methods by path, and refuses other requests. `Multiplexer` adds another application to its port."""

    def __init__(
        self,
        methods: Mapping[str, Method],
        *,
        max_receive_bytes: int = 4 << 20,
        max_send_bytes: int = (1 << 31) - 1,
        client_versions: ClientVersionCounter | None = None,
        load: ServerLoad | None = None,
        urgent: Collection[str] = (),
        locks: Collection[str] = (),
    ) -> None:
        """Create an application that serves these methods.

        Args:
            methods: the methods by path, such as `/etcdserverpb.KV/Put`.
            max_receive_bytes: the maximum size of a request message, uncompressed and without its prefix.
            max_send_bytes: the maximum size of a response message, without its prefix.
            client_versions: counts calls by the version that their client reports.
            load: the port's counters.
            urgent: the paths whose calls have `Priority.URGENT`.
            locks: the paths whose calls have `Priority.LOCK`.
        """
        self._methods = dict(methods)
        self._services = {path.split("/")[1] for path in methods}
        self._max_receive_bytes = max_receive_bytes
        self._max_send_bytes = max_send_bytes
        self._client_versions = client_versions
        self._load = load or ServerLoad()
        self._priorities = dict.fromkeys(urgent, Priority.URGENT) | dict.fromkeys(locks, Priority.LOCK)
        self._deadlines = Deadlines(self._load.scheduler)
        self._streams: dict[TaskCancelScope, tuple[str, Context]] = {}
        """The streaming calls, each with its path and its context."""
        self._unary_tasks: dict[CancelScope, None] = {}
        self._stopping = False

    def running_calls(self) -> list[tuple[CancelScope, Context]]:
        """Return the calls whose handlers run in a task. Any other call waits for a future that its handler owns."""
        calls: list[tuple[CancelScope, Context]] = [(scope, context) for scope, (_, context) in self._streams.items()]
        unary = [call for call in self._unary_tasks if isinstance(call, UnaryCall)]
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
            self._load.group_for(path).run(partial(end, cancel))

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "websocket":
            await receive()
            await send({"type": "websocket.close"})
            return
        if scope["type"] != "http":
            # Ignore lifespan events. ASGI servers then continue without the lifespan protocol.
            return
        # The last one of repeated headers applies.
        headers: dict[bytes, bytes] = dict(scope["headers"])
        problem = self._not_grpc(scope, headers.get(b"content-type", b""))
        if problem is None:
            await self._call(scope, receive, send, headers)
        else:
            await respond(send, *problem)

    def claims(self, scope: Scope) -> bool:
        """Return whether a request is meant to be a gRPC call: it has the path of a method or gRPC's content type."""
        if scope["type"] == "websocket":
            return False
        if scope["path"] in self._methods:
            return True
        return is_grpc(dict(scope["headers"]).get(b"content-type", b""))

    def try_inline(self, request: Stream) -> bool:
        """Start a complete, uncompressed unary call without a task. Return False if the request must go through
        ASGI."""
        scope = request.scope
        method = self._methods.get(scope["path"])
        if method is None or method.kind is not Kind.UNARY:
            return False
        headers: dict[bytes, bytes] = dict(scope["headers"])
        if (
            self._not_grpc(scope, headers.get(b"content-type", b"")) is not None
            or headers.get(b"grpc-encoding", b"identity") != b"identity"
            or (message := single_message(request.body, self._max_receive_bytes)) is None
        ):
            return False
        try:
            context = _context(scope, headers, ResponseAllocation(request.account))
        except StatusError:
            return False
        allocation = Allocation(request.account, self._priorities.get(scope["path"], Priority.SMALL))
        if not allocation.try_resize(CALL_BYTES + len(message)):
            return False
        self._count_start(method, headers)
        call = UnaryCall(method, request, self._max_send_bytes, allocation, context, self._unary_tasks)
        call.start(message, self._deadlines)
        return True

    def _count_start(self, method: Method, headers: dict[bytes, bytes]) -> None:
        method.calls.started += 1
        if self._client_versions is not None:
            self._client_versions.count(headers, method.kind is Kind.UNARY)

    def _not_grpc(self, scope: Scope, content_type: bytes) -> tuple[int, bytes, Headers] | None:
        """Return the HTTP response to a request that is not a gRPC call; None for a gRPC call."""
        if content_type == b"application/grpc" or is_grpc(content_type):
            if scope["method"] != "POST":
                return _NOT_POST
            if "http.response.trailers" not in scope.get("extensions", ()):
                return 400, b"gRPC needs HTTP/2\n", TEXT
            return None
        if scope["path"] not in self._methods:
            return 404, b"this port speaks gRPC\n", TEXT
        if scope["method"] != "POST":
            return _NOT_POST
        return 415, b'invalid gRPC request content-type "' + content_type + b'"\n', TEXT

    async def pass_on(self, http: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
        """Let `http` serve a request that is not a gRPC call.

        A WebSocket, or a request whose body is still arriving, counts as an open stream.

        Args:
            http: the application for such requests.
            scope: the request's ASGI scope.
            receive: returns the request's next ASGI event.
            send: sends an ASGI event of the response.
        """
        is_http = scope["type"] == "http"
        is_stream = not (is_http and _body_complete(scope))
        allocation = self._allocation(scope, Priority.SMALL, is_stream)
        self._load.streams += is_stream
        try:
            await allocation.acquire(STREAM_BYTES)
        except StatusError:
            if is_http:
                # Send no body, because it could wait for the client's flow-control window.
                await respond(send, 503, b"", TEXT)
            else:
                await send({"type": "websocket.close", "code": _GOING_AWAY})
        else:
            await http({**scope, COUNTED_STREAM: is_stream, ALLOCATION: allocation}, receive, send)
        finally:
            self._load.streams -= is_stream
            allocation.release()

    def _allocation(self, scope: Scope, priority: Priority, lasts: bool) -> Allocation:
        return Allocation(self._load.account_of(scope), self._priorities.get(scope["path"], priority), lasts=lasts)

    async def _call(self, scope: Scope, receive: Receive, send: Send, headers: dict[bytes, bytes]) -> None:
        path, load = scope["path"], self._load
        method = self._methods.get(path)
        if method is None:
            await send_status(send, self._unknown_method(path), started=False)
            return
        direct: Stream | None = scope["extensions"].get(DIRECT)
        is_unary = method.kind is Kind.UNARY
        self._count_start(method, headers)
        is_stream = method.limited and not (is_unary and _body_complete(scope))
        counts = is_stream and not scope.get(COUNTED_STREAM)
        load.streams += counts
        sink: Sink = direct or scope["extensions"].get(SINK) or AsgiSink(send)
        # Calls with a single request, such as RangeStream, are small even if they are served as streams.
        priority = Priority.SMALL if method.kind in (Kind.UNARY, Kind.SERVER_STREAM) else Priority.BULK
        allocation = self._allocation(scope, priority, is_stream)
        response_allocation = ResponseAllocation(allocation.account)
        responses = StreamResponses(send, self._max_send_bytes, method.calls, response_allocation, sink)
        code: Code | None = Code.CANCELED
        try:
            with TaskCancelScope() as cancel_scope:
                encoding = headers.get(b"grpc-encoding", b"")
                if encoding and encoding not in (b"identity", b"gzip"):
                    text = f'grpc: Decompressor is not installed for grpc-encoding "{encoding.decode("latin-1")}"'
                    raise StatusError(Code.UNIMPLEMENTED, text)
                if is_unary:
                    context = _context(scope, headers, response_allocation)
                else:
                    context = _context(scope, headers, response_allocation, cancel_scope, responses)
                if context.deadline is not None:
                    self._deadlines.add(context.deadline, cancel_scope)
                if ALLOCATION in scope:
                    # Calls that kept one allocation while they waited for another could wait for each other.
                    scope[ALLOCATION].release()
                    await allocation.acquire(2 * STREAM_BYTES)
                elif method.limited:
                    await allocation.acquire(
                        STREAM_BYTES, 0 if direct is None else min(direct.unread_bytes, SMALL_BYTES)
                    )
                if is_unary:
                    message = await self._read_request(receive, direct, encoding, allocation)
                else:
                    messages = self._allocation(scope, Priority.PAGE, is_stream)
                    await self._stream(scope["path"], method, receive, direct, encoding, context, responses, messages)
            if is_unary:
                # From here on, `UnaryCall` counts the status.
                code = None
                allocation.set_lasting(False)
                call = UnaryCall(method, direct, self._max_send_bytes, allocation, context, self._unary_tasks)
                await call.serve(message, self._deadlines, send)
            else:
                code = Code.OK
                await send_status(send, None, started=True)
        except Disconnected:
            pass
        except Exception as error:
            code = await send_error(send, error, method.handler, started=responses.started)
        finally:
            load.streams -= counts
            allocation.release()
            response_allocation.release()
            if code is not None:
                method.calls.handled[code] += 1

    def _unknown_method(self, path: str) -> StatusError:
        service, slash, name = path.removeprefix("/").rpartition("/")
        if not slash:
            text = f'malformed method name: "{path}"'
        elif service in self._services:
            text = f"unknown method {name} for service {service}"
        else:
            text = f"unknown service {service}"
        return StatusError(Code.UNIMPLEMENTED, text)

    async def _read_request(
        self, receive: Receive, direct: Stream | None, encoding: bytes, allocation: Allocation
    ) -> bytes:
        """Read the request of a unary call, which may be compressed and arrive in several chunks."""
        if direct is not None and not direct.request_ended:
            receive = with_body_deadline(receive)
        deframer = Deframer(encoding, self._max_receive_bytes)
        messages: list[bytes] = []
        more = True
        while more:
            event = await receive()
            if event["type"] == "http.disconnect":
                raise Disconnected
            more = event.get("more_body", False)
            _add_only_message(messages, deframer.feed(event.pop("body", b"")))
            # Reserve the whole message at once, so that incomplete ones cannot wait for each other.
            size = deframer.expected_bytes + sum(map(len, messages))
            await allocation.receive(STREAM_BYTES + size, size)
        deframer.finish()
        if not messages:
            raise StatusError(Code.INTERNAL, "grpc: a unary call has one request message, but this one has none")
        return messages[0]

    async def _stream(
        self,
        path: str,
        method: Method,
        receive: Receive,
        direct: Stream | None,
        encoding: bytes,
        context: Context,
        responses: StreamResponses,
        allocation: Allocation,
    ) -> None:
        """Run the handler and send its responses."""
        cancel_scope = context.cancel_scope
        assert cancel_scope is not None
        if self._stopping:
            raise _stopping()
        deframer = Deframer(encoding, method.max_receive_bytes or self._max_receive_bytes)
        requests = Requests(receive, deframer, cancel_scope, method.calls, direct, allocation, self._load.scheduler)
        requests.start()
        self._streams[cancel_scope] = path, context
        try:
            if method.kind is Kind.CLIENT_STREAM:
                await responses.send(await method.handler(requests, context))
            else:
                request = requests if method.kind is Kind.BIDI else await requests.only()
                # Send the headers immediately: clients may wait for them, and the first message may come much later.
                await responses.start()
                await forward(method.handler(request, context), responses.send)
        finally:
            del self._streams[cancel_scope]
            requests.close()


def is_grpc(content_type: bytes) -> bool:
    """Return whether a content type is that of gRPC."""
    return _GRPC_TYPE.match(content_type) is not None


def _context(
    scope: Scope,
    headers: dict[bytes, bytes],
    allocation: ResponseAllocation,
    cancel_scope: TaskCancelScope | None = None,
    responses: StreamResponses | None = None,
) -> Context:
    """Return the context of a call.

    Raises:
        StatusError: the timeout of the call is 0 or malformed.
    """
    timeout = headers.get(b"grpc-timeout")
    deadline = None if timeout is None else deadline_of(timeout)
    user, peer, identity = scope.get(CERTIFICATE_USER, ""), scope.get("client"), scope.get(IDENTITY, "")
    return Context(scope["headers"], peer, deadline, user, cancel_scope, responses, allocation, identity)


def _add_only_message(messages: list[bytes], arrived: Iterable[bytes]) -> None:
    """Append the request of a unary call to `messages`, and refuse a second one before any more are inflated."""
    for message in arrived:
        if messages:
            raise StatusError(Code.INTERNAL, "grpc: a unary call has one request message, but this one has several")
        messages.append(message)


def _stopping() -> StatusError:
    return StatusError(Code.UNAVAILABLE, "the server is stopping")


def _body_complete(scope: Scope) -> bool:
    """Return whether the whole body has arrived; False if the server does not tell."""
    extensions = scope.get("extensions", {})
    direct: Stream | None = extensions.get(DIRECT)
    if direct is not None:
        return direct.request_ended
    return BODY_COMPLETE in extensions and bool(extensions[BODY_COMPLETE]())
