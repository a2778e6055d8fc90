"""gRPC calls without sockets.

A request passes through the same ASGI application as on a real port, with its framing, deadlines, cancellation and
errors. Only HTTP/2 is replaced: by two channels of the simulated network and a flow-control window for responses.
"""

import asyncio
import struct
from collections.abc import Callable, MutableMapping, Sequence
from typing import Any
from urllib.parse import unquote

from raftkv.protocol.status import Code, StatusError
from raftkv.tools.simulation.network import Channel, SimulatedNetwork
from raftkv.tools.simulation.scheduler import ProcessLoop, ScheduledEvent
from raftkv.transport.grpc.framing import Deframer
from raftkv.transport.http import ServerLoad
from raftkv.transport.http.asgi import ASGIApp
from raftkv.transport.peer.paths import SNAPSHOT

WINDOW_BYTES = 64 << 10
"""Size of the flow-control window for the responses of one call."""
SNAPSHOT_SECONDS = 20.0
"""Time without a response after which the call of a snapshot counts as broken. It stands in for pings."""
_PREFIX = struct.Struct(">BI")
_MAX_BYTES = 1 << 30
_TRAILERS: dict[str, dict[str, object]] = {"http.response.trailers": {}}

Metadata = Sequence[tuple[str, str]]
OnMessage = Callable[[bytes], None]
OnEnd = Callable[[int | None, str], None]
"""Called with the gRPC status and its message, or with None and a reason if there was no response."""


class Exchange:
    """One call: its client side and its server side.

    Invariants:
    1. `on_end` is called at most once. No callback runs after it or after `close`.
    2. At most `WINDOW_BYTES` and one message are buffered for a client that does not read.
    """

    def __init__(
        self,
        caller: "SimulatedCaller",
        target: int,
        path: str,
        on_message: OnMessage,
        on_end: OnEnd,
        port: str = "client",
        metadata: Metadata = (),
    ) -> None:
        """Open a call.

        Args:
            caller: the endpoint and the event loop of the client.
            target: the number of the server's machine.
            path: the gRPC method, such as `/etcdserverpb.KV/Put`.
            on_message: called with each encoded response.
            on_end: called when the call ends, unless the client has closed it.
            port: `client` or `peer`.
            metadata: the gRPC metadata of the request.
        """
        self._caller = caller
        self._target = target
        self.port = port
        self._path = path
        self._metadata = metadata
        self._on_message = on_message
        self._on_end = on_end
        self._up = Channel(caller.network, (caller.endpoint, target), bulk=path == SNAPSHOT)
        self._down = Channel(caller.network, (target, caller.endpoint))
        self._deframer = Deframer(b"", _MAX_BYTES)
        self._inbox: asyncio.Queue[MutableMapping[str, Any]] = asyncio.Queue()
        self._unread = 0
        self._read = 0
        self._window_open = asyncio.Event()
        self._held: list[bytes] | None = None
        self._task: asyncio.Task[None] | None = None
        self._over = False
        """Whether the client no longer waits for responses."""
        self._gone = False
        """Whether the server side has ended: the call was refused, its handler has ended, or its process died."""
        self._up.put(self._open)

    # The client

    def send(self, message: bytes, *, last: bool = False) -> None:
        """Send a request message."""
        body = _PREFIX.pack(0, len(message)) + message
        event = {"type": "http.request", "body": body, "more_body": not last}
        self._up.put(self._in_server, self._inbox.put_nowait, event, size_bytes=len(body))

    def close(self) -> None:
        """Cancel the call. The server learns of it when the network delivers the cancellation."""
        if not self._over:
            self._over = True
            self._down.close()
            self._to_server(self._inbox.put_nowait, {"type": "http.disconnect"})
            self._to_server(self._increase_window, 0)

    def break_connection(self) -> None:
        """Break the connection after the requests that were sent so far. Both sides notice that."""

        def reset() -> None:
            if not self._gone:
                self._in_server(self._inbox.put_nowait, {"type": "http.disconnect"})
            self._to_caller(self._end, None, "the connection is lost")

        self._up.put(reset)

    def hold(self) -> None:
        """Stop reading responses."""
        self._held = []

    def read_on(self) -> None:
        """Read the buffered responses and continue reading."""
        held, self._held = self._held or [], None
        for body in held:
            self._take(body)

    def _take(self, body: bytes) -> None:
        if self._over:
            return
        if self._held is not None:
            self._held.append(body)
            return
        self._read += len(body)
        if self._read > WINDOW_BYTES // 4:
            self._to_server(self._increase_window, self._read)
            self._read = 0
        for message in self._deframer.feed(body):
            if not self._over:
                self._on_message(message)

    def _end(self, code: int | None, details: str) -> None:
        if self._over:
            return
        self._over = True
        self._up.close()
        self._down.close()
        self._on_end(code, details)

    def _to_server(self, callback: Callable[..., None], *args: Any) -> None:
        self._up.put(self._in_server, callback, *args)

    def _to_caller(self, callback: Callable[..., None], *args: Any) -> None:
        self._down.put(self._caller.loop.run_in, callback, *args)

    def broken(self, seconds: float) -> None:
        """End the call because the server's process died. The client notices after a delay."""
        self._gone = True
        self._caller.loop.scheduler.after(seconds, self._to_caller, self._end, None, "the connection is lost")

    # The server

    def _open(self) -> None:
        server = self._caller.find_server(self._target)
        app = None if server is None else server.apps.get(self.port)
        if server is None or app is None:
            self._gone = True
            self._to_caller(self._end, None, "connection refused")
            return
        self._server: Server = server
        server.exchanges[self] = None
        server.loop.run_in(self._start, app)

    def _in_server(self, callback: Callable[..., None], *args: Any) -> None:
        if not self._gone:
            self._server.loop.run_in(callback, *args)

    def _start(self, app: ASGIApp) -> None:
        if self._gone:
            return
        headers = [(b"content-type", b"application/grpc"), *((k.encode(), v.encode()) for k, v in self._metadata)]
        scope = {"type": "http", "method": "POST", "path": self._path, "headers": headers, "extensions": _TRAILERS}
        self._task = self._server.loop.create_task(app(scope, self._inbox.get, self._send))
        self._task.add_done_callback(self._handler_ended)

    def _handler_ended(self, task: "asyncio.Task[None]") -> None:
        self._server.exchanges.pop(self, None)
        self._gone = True
        if not task.cancelled() and task.exception() is not None:
            self._server.loop.call_exception_handler({"message": self._path, "exception": task.exception()})

    def abort(self) -> "asyncio.Task[None] | None":
        """End the call because its port is no longer served. Return its handler, which is being cancelled."""
        self.broken(0.0)
        if self._task is not None:
            self._task.cancel()
        return self._task

    def _increase_window(self, size: int) -> None:
        self._unread -= size
        self._window_open.set()

    async def _send(self, event: MutableMapping[str, Any]) -> None:
        if self._over:
            raise OSError("the client is gone")
        kind = event["type"]
        if kind == "http.response.trailers":
            status = dict(event["headers"])
            details = unquote(status.get(b"grpc-message", b"").decode("latin-1"))
            self._to_caller(self._end, int(status[b"grpc-status"]), details)
        elif kind == "http.response.body" and event["body"]:
            while self._unread > WINDOW_BYTES and not self._over:
                self._window_open.clear()
                await self._window_open.wait()
            self._unread += len(event["body"])
            self._to_caller(self._take, event["body"])


class SnapshotCall:
    """The `Call` of `raftkv.transport.peer.snapshot`, on a connection that a fragile link breaks."""

    def __init__(self, caller: "SimulatedCaller", target: int, metadata: Metadata, on_response: OnMessage) -> None:
        """Open the call.

        Args:
            caller: the endpoint and the event loop of the sender.
            target: the number of the receiver's machine.
            metadata: the gRPC metadata of the request.
            on_response: called with each encoded response.
        """
        self._caller = caller
        self._link = caller.endpoint, target
        self._on_response = on_response
        self._sent_bytes = 0
        self._broken = False
        self.ended: asyncio.Future[tuple[int | None, str]] = caller.loop.create_future()
        self._exchange = Exchange(caller, target, SNAPSHOT, self._responded, self._end, "peer", metadata)
        self._timer = self._start_timer()

    def write(self, message: bytes) -> None:
        """Send a request message."""
        if self._broken or self.ended.done():
            return
        self._sent_bytes += len(message)
        self._broken = self._sent_bytes > self._caller.network.fragile.get(self._link, self._sent_bytes)
        if self._broken:
            self._exchange.break_connection()
        else:
            self._exchange.send(message)

    def close(self) -> None:
        """End the call."""
        self._timer.cancel()
        self._exchange.close()

    def _start_timer(self) -> ScheduledEvent:
        timer: ScheduledEvent = self._caller.loop.call_later(SNAPSHOT_SECONDS, self._end, None, "no answer in time")
        return timer

    def _responded(self, response: bytes) -> None:
        self._timer.cancel()
        self._timer = self._start_timer()
        self._on_response(response)

    def _end(self, code: int | None, details: str) -> None:
        if not self.ended.done():
            self.ended.set_result((code, details))


class Server:
    """The ports of one process, and the calls that it serves."""

    def __init__(self, loop: ProcessLoop) -> None:
        self.loop = loop
        self.apps: dict[str, ASGIApp] = {}
        """The applications that listen on the client port and the peer port."""
        self.exchanges: dict[Exchange, None] = {}
        """The calls in progress, oldest first."""

    def break_calls(self, seconds: float) -> None:
        """End all calls because the process died. Their clients notice after a delay."""
        for exchange in self.exchanges:
            exchange.broken(seconds)
        self.exchanges.clear()


class Port:
    """One port of a process: the `Listening` of `raftkv.server.member.host`."""

    def __init__(self, server: Server, name: str) -> None:
        self._server = server
        self._name = name

    async def serve(self, app: ASGIApp, load: ServerLoad | None = None) -> None:
        """Answer new calls with an application."""
        self._server.apps[self._name] = app

    async def stop(self) -> None:
        """Refuse new calls, and end those in progress."""
        server = self._server
        server.apps.pop(self._name, None)
        handlers = []
        for exchange in [one for one in server.exchanges if one.port == self._name]:
            del server.exchanges[exchange]
            if (handler := exchange.abort()) is not None:
                handlers.append(handler)
        if handlers:
            await asyncio.wait(handlers)


class SimulatedCaller:
    """Makes calls from one endpoint of the network."""

    def __init__(
        self, network: SimulatedNetwork, find_server: Callable[[int], Server | None], endpoint: int, loop: ProcessLoop
    ) -> None:
        """Attach a caller to the network.

        Args:
            network: the links that carry the calls.
            find_server: returns the server on the machine with a number, or None if no process runs there.
            endpoint: the caller's machine number, or a negative number for a client.
            loop: the event loop that receives the responses.
        """
        self.network = network
        self.find_server = find_server
        self.endpoint = endpoint
        self.loop = loop

    async def call(
        self,
        target: int,
        path: str,
        requests: Sequence[bytes],
        timeout: float,
        *,
        port: str = "client",
        metadata: Metadata = (),
    ) -> bytes:
        """Make a call, and return its single encoded response.

        Args:
            target: the number of the server's machine.
            path: the gRPC method.
            requests: the encoded request messages.
            timeout: seconds to wait for the response.
            port: `client` or `peer`.
            metadata: the gRPC metadata of the request.

        Raises:
            StatusError: the server returned an error.
            ConnectionError: there was no connection, or no response in time.
        """
        ended: asyncio.Future[tuple[int | None, str]] = self.loop.create_future()
        responses: list[bytes] = []

        def on_end(code: int | None, details: str) -> None:
            if not ended.done():
                ended.set_result((code, details))

        exchange = Exchange(self, target, path, responses.append, on_end, port, metadata)
        timer = self.loop.call_later(timeout, on_end, None, "no answer in time")
        try:
            for number, request in enumerate(requests, 1):
                exchange.send(request, last=number == len(requests))
            code, details = await ended
        finally:
            timer.cancel()
            exchange.close()
        if code:
            raise StatusError(Code(code), details)
        if code is None or not responses:
            raise ConnectionError(details)
        return responses[0]

    async def try_call(self, target: int, path: str, request: bytes, timeout: float) -> bytes | None:
        """Make a unary call to a client port. Return the encoded response, or None if the call failed.

        Args:
            target: the number of the server's machine.
            path: the gRPC method.
            request: the encoded request.
            timeout: seconds to wait for the response.
        """
        try:
            return await self.call(target, path, [request], timeout)
        except (StatusError, ConnectionError):
            return None
