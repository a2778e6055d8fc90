"""An HTTP/2 client for the simulated network. The member's side is the production code (`sockets`).

It checks the frames of each response, `codecs` its format, and `answers` its messages (I61).
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial

from raftkv.protocol.status import Code, StatusError
from raftkv.simulation.world.answers import Answers
from raftkv.simulation.world.codecs import Codec, Fields, GrpcCodec, JsonCodec, require
from raftkv.simulation.world.network import Channel, SimulatedNetwork
from raftkv.simulation.world.scheduler import ProcessLoop, ScheduledEvent
from raftkv.simulation.world.sockets import Server, ServerSocket
from raftkv.transport.http import frames
from raftkv.transport.http.frames import Headers
from raftkv.transport.http.hpack import Decoder
from raftkv.transport.peer import rpcs

WINDOW_BYTES = 64 << 10
"""Size of the flow-control window for the responses of one call."""
SNAPSHOT_SECONDS = 20.0
"""Time without a response after which the call of a snapshot counts as broken. It stands in for pings."""
NOT_PROCESSED = ("connection refused", "the stream is reset with REFUSED_STREAM")
"""Reasons for the end of a call that prove that it has reached no handler."""
CANCELED = "the stream is reset with CANCEL"
_MAX_BYTES = 1 << 30
_HEADERS = ((b":method", b"POST"), (b":scheme", b"http"))

type Metadata = Sequence[tuple[str, str]]
type OnMessage = Callable[[bytes], None]
type OnEnd = Callable[[int | None, str], None]
"""Called with the gRPC status and its message, or with None and a reason if there was no response."""


class ClientConnection:
    """The client's end of an HTTP/2 connection. It ignores the member's windows, which no simulated request fills."""

    def __init__(
        self,
        caller: SimulatedCaller,
        target: int,
        port: str = "client",
        *,
        bulk: bool = False,
        window_bytes: int = WINDOW_BYTES,
    ) -> None:
        """Begin to connect.

        Args:
            caller: the endpoint and the event loop of the client.
            target: the number of the server's machine.
            port: `client` or `peer`.
            bulk: whether requests travel in the bulk lane.
            window_bytes: the flow-control window for the responses of each call.
        """
        self._caller = caller
        self._up = Channel(caller.network, (caller.endpoint, target), bulk=bulk)
        self._down = Channel(caller.network, (target, caller.endpoint))
        self._socket: ServerSocket | None = None
        self._unsent = frames.PREFACE + frames.settings([(frames.INITIAL_WINDOW_SIZE, window_bytes)])
        self._unsent += frames.number_frame(frames.WINDOW_UPDATE, 0, frames.MAX_WINDOW - frames.DEFAULT_WINDOW)
        self.window_bytes = window_bytes
        self._last_stream = -1
        self.calls: dict[int, ClientCall] = {}
        """The open calls, by the IDs of their streams."""
        self._answered: dict[int, str] = {}
        """The paths of the calls whose responses are complete, by the IDs of their streams."""
        self.closed = False
        self.is_ready = False
        """Whether the member's SETTINGS have arrived, for which real gRPC clients wait before their first call."""
        self.goes_away = False
        """Whether the member has sent GOAWAY."""
        self._up.put(self._connect, target, port)

    def _connect(self, target: int, port: str) -> None:
        server = self._caller.find_server(target)
        if server is None or server.ports[port].app is None:
            self._down.put(self._caller.loop.run_in, self._lose, "connection refused")
        else:
            self._socket = ServerSocket(server.ports[port], self._down, partial(self._caller.loop.run_in, self._read))

    def open_stream(self, call: ClientCall, headers: Headers) -> int:
        """Return the ID of a new stream. As with real clients, its headers share a write with its first message."""
        self._last_stream += 2
        self.calls[self._last_stream] = call
        self._unsent += frames.header_frames(frames.header_block(headers), self._last_stream, 0)
        return self._last_stream

    def write(self, data: bytes) -> None:
        """Send frames."""
        head, self._unsent = self._unsent, b""
        if not self.closed:
            self._up.put(self._arrive, head + data, size_bytes=len(data))

    def _arrive(self, data: bytes) -> None:
        if self._socket is not None:
            self._socket.arrive(data)

    def reset(self) -> None:
        """Break the connection after the data that was sent so far. Both sides notice that."""
        self._up.put(self._arrive, b"")

    def close(self) -> None:
        """Stop receiving. The server learns of it when the network delivers that."""
        if not self.closed:
            self.closed = True
            self._down.close()
            self.reset()

    def _read(self, data: bytes) -> None:
        """Process one write of the member, which consists of whole frames."""
        if not data:
            self._lose("the connection is lost")
        end = 0
        while end < len(data):
            _, size, kind, flags, stream = frames.FRAME_HEADER.unpack_from(data, end)
            end += frames.FRAME_HEADER_BYTES + size
            if kind == frames.GOAWAY:
                assert not any(data[end - size + 4 : end]), f"the member reports an error: {data[end - size : end]!r}"
                self.goes_away = True
            self.is_ready = self.is_ready or kind == frames.SETTINGS
            require(size <= frames.FRAME_BYTES and stream <= self._last_stream + 1, "HTTP/2", "has an invalid frame")
            is_response = kind in (frames.HEADERS, frames.DATA)
            if is_response and stream in self._answered:
                require(False, self._answered[stream], "responds after the end of its stream")
            if (call := self.calls.get(stream)) is not None:
                if is_response and flags & frames.END_STREAM:
                    self._answered[stream] = call.path
                call.receive(kind, flags, data[end - size : end])

    def _lose(self, reason: str) -> None:
        self.close()
        for call in list(self.calls.values()):
            call.end(None, reason)


class ClientCall:
    """One call.

    Invariants:
    1. `on_end` is called at most once. No callback runs after it or after `close`.
    2. At most `WINDOW_BYTES` are buffered for a client that does not read.
    """

    def __init__(
        self,
        caller: SimulatedCaller,
        target: int,
        path: str,
        on_message: OnMessage,
        on_end: OnEnd,
        port: str = "client",
        metadata: Metadata = (),
        connection: ClientConnection | None = None,
        json: bool = False,
    ) -> None:
        """Open a call, which reaches the member with its first request.

        Args:
            caller: the endpoint and the event loop of the client.
            target: the number of the server's machine.
            path: the gRPC method, such as `/etcdserverpb.KV/Put`.
            on_message: called with each encoded response.
            on_end: called when the call ends, unless the client has closed it.
            port: `client` or `peer`.
            connection: an open connection to that port; by default, the call has its own.
            json: whether the call goes through the JSON gateway.
        """
        self._on_message = on_message
        self._on_end = on_end
        self._owns_connection = connection is None
        self.connection = connection or ClientConnection(caller, target, port, bulk=path == rpcs.SNAPSHOT.path)
        self.path = path
        self._codec: Codec = JsonCodec(path) if json else GrpcCodec(path)
        self._answers = Answers(path)
        named = [(":path", self._codec.target), ("content-type", self._codec.content_type), *metadata]
        headers = _HEADERS + tuple([(name.encode(), value.encode()) for name, value in named])
        self._id = self.connection.open_stream(self, headers)
        self._has_headers = False
        self._window = self.connection.window_bytes
        """Bytes that the member may still send."""
        self._read_bytes = 0
        """Bytes that have been read, but not returned to the window."""
        self._held: list[tuple[int, list[bytes]]] | None = None
        """The sizes and the messages of the frames that are not read; None while the client reads."""
        self._over = False
        """Whether the client no longer waits for responses."""

    def send(self, message: bytes, *, last: bool = False, split: bool = False) -> None:
        """Send a request message; if `split`, in two writes."""
        self._answers.sent(message)
        body = self._codec.encode(message)
        if split:
            self._write(body[: len(body) // 2], False)
        self._write(body[len(body) // 2 :] if split else body, last)

    def _write(self, body: bytes, last: bool) -> None:
        parts = []
        for start in range(0, len(body), frames.FRAME_BYTES):
            end = start + frames.FRAME_BYTES
            flags = frames.END_STREAM if last and end >= len(body) else 0
            parts.append(frames.frame(frames.DATA, flags, self._id, body[start:end]))
        self.connection.write(b"".join(parts))

    def close(self) -> None:
        """Cancel the call, unless it has ended."""
        if not self._over:
            self.connection.write(frames.number_frame(frames.RST_STREAM, self._id, frames.ErrorCode.CANCEL))
            self._forget()

    def _forget(self) -> None:
        self._over = True
        del self.connection.calls[self._id]
        if self._owns_connection:
            self.connection.close()

    def hold(self) -> None:
        """Stop reading responses."""
        self._held = []

    def read_on(self) -> None:
        """Read the buffered responses and continue reading."""
        held, self._held = self._held or [], None
        for size, messages in held:
            self._take(size, messages)

    def receive(self, kind: int, flags: int, payload: bytes) -> None:
        """Process a frame of this call's stream."""
        last = bool(flags & frames.END_STREAM)
        if kind == frames.DATA:
            self._receive_data(payload, last)
        elif kind == frames.RST_STREAM:
            code = frames.ErrorCode(int.from_bytes(payload, "big"))
            evicted = code is frames.ErrorCode.INTERNAL_ERROR and self._is_stalled()
            assert evicted or code.name in ("CANCEL", "REFUSED_STREAM"), f"a call ends with {code.name}"
            self.end(None, f"the stream is reset with {code.name}")
        elif kind == frames.HEADERS:
            # The member's header blocks do not depend on each other.
            self._receive_headers(dict(Decoder(_MAX_BYTES).decode(payload)), last)

    def _receive_headers(self, headers: Fields, last: bool) -> None:
        if self._has_headers:
            require(last and b":status" not in headers, self.path, f"has headers twice: {headers}")
        else:
            self._has_headers = True
            self._codec.begin(headers)
        if last:
            self._finish(headers)

    def _receive_data(self, body: bytes, last: bool) -> None:
        require(self._has_headers, self.path, "has data before its headers")
        self._window -= len(body)
        require(self._window >= 0, self.path, "exceeds its flow-control window")
        messages = list(self._codec.feed(body, last))
        for message in messages:
            self._answers.received(message)
        self._take(len(body), messages)
        if last:
            self._finish(None)

    def _finish(self, trailers: Fields | None) -> None:
        code, details = self._codec.end(trailers)
        if code == Code.OK:
            self._answers.succeeded()
        self.end(code, details)

    def _is_stalled(self) -> bool:
        return self._held is not None or not self.connection.window_bytes

    def _take(self, size: int, messages: list[bytes]) -> None:
        if self._over:
            return
        if self._held is not None:
            self._held.append((size, messages))
            return
        self._read_bytes += size
        if self._read_bytes > self.connection.window_bytes // 4:
            self.connection.write(frames.number_frame(frames.WINDOW_UPDATE, self._id, self._read_bytes))
            self._window += self._read_bytes
            self._read_bytes = 0
        for message in messages:
            if not self._over:
                self._on_message(message)

    def end(self, code: int | None, details: str) -> None:
        """Report the end of the call, unless it has ended."""
        if not self._over:
            self._forget()
            self._on_end(code, details)


class SnapshotCall:
    """The `Call` of `raftkv.transport.peer.snapshot`, on a connection that a fragile link breaks."""

    def __init__(self, caller: SimulatedCaller, target: int, metadata: Metadata, on_response: OnMessage) -> None:
        """Open the call.

        Args:
            caller: the endpoint and the event loop of the sender.
            target: the number of the receiver's machine.
            on_response: called with each encoded response.
        """
        self._caller = caller
        self._link = caller.endpoint, target
        self._on_response = on_response
        self._sent_bytes = 0
        self._broken = False
        self.ended: asyncio.Future[tuple[int | None, str]] = caller.loop.create_future()
        self._exchange = ClientCall(caller, target, rpcs.SNAPSHOT.path, self._responded, self._end, "peer", metadata)
        self._timer = self._start_timer()

    def write(self, message: bytes) -> None:
        """Send a request message."""
        if self._broken or self.ended.done():
            return
        self._sent_bytes += len(message)
        self._broken = self._sent_bytes > self._caller.network.fragile.get(self._link, self._sent_bytes)
        if self._broken:
            self._exchange.connection.reset()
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


class SimulatedCaller:
    """Makes calls from one endpoint of the network."""

    def __init__(
        self, network: SimulatedNetwork, find_server: Callable[[int], Server | None], endpoint: int, loop: ProcessLoop
    ) -> None:
        """Attach a caller to the network.

        Args:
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
        connection: ClientConnection | None = None,
        json: bool = False,
        split: bool = False,
    ) -> bytes:
        """Make a call, and return its encoded response. Those of a stream are joined, which merges them.

        Args:
            target: the number of the server's machine.
            path: the gRPC method.
            requests: the encoded request messages.
            timeout: seconds to wait for the response.
            port: `client` or `peer`.
            connection: an open connection to that port; by default, the call has its own.
            json: whether the call goes through the JSON gateway.
            split: whether each request is sent in two writes.

        Raises:
            StatusError: the server returned an error.
            ConnectionError: there was no connection, or no response in time.
        """
        ended: asyncio.Future[tuple[int | None, str]] = self.loop.create_future()
        responses: list[bytes] = []

        def on_end(code: int | None, details: str) -> None:
            if not ended.done():
                ended.set_result((code, details))

        exchange = ClientCall(self, target, path, responses.append, on_end, port, metadata, connection, json)
        timer = self.loop.call_later(timeout, on_end, None, "no answer in time")
        try:
            for number, request in enumerate(requests, 1):
                exchange.send(request, last=number == len(requests), split=split)
            code, details = await ended
        finally:
            timer.cancel()
            exchange.close()
        if code:
            raise StatusError(Code(code), details)
        if code is None or not responses:
            raise ConnectionError(details)
        return b"".join(responses)

    async def try_call(
        self, target: int, path: str, request: bytes, timeout: float, *, json: bool = False, metadata: Metadata = ()
    ) -> bytes | None:
        """Make a unary call to a client port. Return the encoded response, or None if the call failed.

        Args:
            target: the number of the server's machine.
            path: the gRPC method.
            request: the encoded request.
            timeout: seconds to wait for the response.
            json: whether the call goes through the JSON gateway.
        """
        try:
            return await self.call(target, path, [request], timeout, json=json, metadata=metadata)
        except StatusError, ConnectionError:
            return None
