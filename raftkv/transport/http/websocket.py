"""A WebSocket connection (RFC 6455), which passes its messages to an application. wsproto does the parsing."""

import asyncio
import sys
from collections import deque
from collections.abc import Callable, Sequence

from wsproto import ConnectionType, WSConnection, events
from wsproto.utilities import RemoteProtocolError

from raftkv.load.policy import READ_AHEAD_BYTES
from raftkv.transport.http.exchange import Application, Disconnected, log_failure
from raftkv.transport.http.frames import Headers
from raftkv.transport.http.requests import Request

MAX_MESSAGE_BYTES = 16 << 20
"""Maximum size of a message; a larger one closes the connection."""
_FRAGMENT_OVERHEAD = 256
"""Memory overhead of a fragment and its event in bytes, which counts towards the size of its message."""
_NORMAL, _GOING_AWAY, _TOO_BIG = 1000, 1001, 1009


class WebSocket(asyncio.Protocol):
    """The server side of a WebSocket, which replaces an HTTP/1.1 connection.

    It is an `Exchange` in which messages are lines. Each message of the client is a line of the request's body, and
    each line of the response is a text message. A response that starts before `accept` rejects the handshake.
    The socket closes when the application returns.
    """

    def __init__(
        self, app: Application, transport: asyncio.Transport, request: Request, on_close: Callable[[WebSocket], None]
    ) -> None:
        """Take over a connection after its upgrade request, and start the application.

        Args:
            transport: the socket of the HTTP/1.1 connection.
            request: the upgrade request.
            on_close: called after the connection is closed.
        """
        self.request = request
        self.request_ended = False
        self._account = request.connection.account
        self._on_close = on_close
        self._ws = WSConnection(ConnectionType.SERVER)
        self._ws.initiate_upgrade_connection(request.headers, "/")
        [handshake] = [event for event in self._ws.events() if isinstance(event, events.Request)]
        self.subprotocols = handshake.subprotocols
        """The subprotocols that the client offers."""
        self._transport = transport
        self._is_last: Callable[[bytes], bool] | None = None
        self._fragments: list[str | bytes] = []
        """Fragments of the message that is being received."""
        self._message_bytes = 0
        self._unread: deque[tuple[bytes, int]] = deque()
        """Messages that the application has not read, with their memory in bytes."""
        self._unread_bytes = 0
        self._received = asyncio.Event()
        self._unsent = b""
        """The incomplete last line of the response."""
        self._closed = False
        self._writable = asyncio.Event()
        self._writable.set()
        work = app.start(self)
        assert work is not None, "only a stream of HTTP/2 can do without a task"
        self._task: asyncio.Task[None] | None = asyncio.ensure_future(work)
        self._task.add_done_callback(self._task_done)

    def data_received(self, data: bytes) -> None:
        try:
            self._ws.receive_data(data)
            for event in self._ws.events():
                if self._account.closed:
                    self._fragments.clear()
                    self._unread.clear()
                    return
                self._handle(event)
        except RemoteProtocolError as error:
            self._end(error.event_hint)

    def connection_lost(self, exc: Exception | None) -> None:
        self._account.close()
        self._fragments.clear()
        self._writable.set()
        self._end()
        self._on_close(self)

    def pause_writing(self) -> None:
        self._writable.clear()
        self._update_reading()

    def resume_writing(self) -> None:
        self._account.set_socket(0)
        self._writable.set()
        self._update_reading()

    def _update_reading(self) -> None:
        """Read only while the client reads as well: otherwise the responses to pings would pile up."""
        if self._transport.is_closing():
            return
        if self._writable.is_set() and self._unread_bytes <= READ_AHEAD_BYTES:
            self._transport.resume_reading()
        else:
            self._transport.pause_reading()

    def _count_input(self) -> None:
        if not self._account.closed:
            self._account.set_input(self._message_bytes + self._unread_bytes)

    def _handle(self, event: events.Event) -> None:
        if isinstance(event, events.Message):
            if event.data or not self._fragments:
                self._fragments.append(event.data if isinstance(event.data, str) else bytes(event.data))
                self._message_bytes += sys.getsizeof(event.data) + _FRAGMENT_OVERHEAD
                self._count_input()
            if self._message_bytes > MAX_MESSAGE_BYTES:
                self._end(events.CloseConnection(_TOO_BIG))
            elif event.message_finished:
                self._finish_message()
        elif isinstance(event, events.Ping):
            self._write(event.response())
        elif isinstance(event, events.CloseConnection):
            self._end(event.response())

    def _finish_message(self) -> None:
        parts = [fragment.encode() if isinstance(fragment, str) else fragment for fragment in self._fragments]
        message = b"".join([*parts, b"\n"])
        size = max(self._message_bytes, len(message))
        self._fragments, self._message_bytes = [], 0
        self._unread.append((message, size))
        self._unread_bytes += size
        self._received.set()
        self._update_reading()

    def accept(self, subprotocol: str | None = None, is_last: Callable[[bytes], bool] | None = None) -> None:
        """Complete the handshake. `is_last` returns whether a message ends the request; by default, none does."""
        self._is_last = is_last
        self._write(events.AcceptConnection(subprotocol=subprotocol))

    async def read(self) -> bytes:
        while self.request_ended:
            await self._next_message()
        message = await self._next_message()
        self.request_ended = self._is_last is not None and self._is_last(message)
        return message

    async def _next_message(self) -> bytes:
        while not self._unread:
            if self._closed:
                raise Disconnected
            self._received.clear()
            await self._received.wait()
        message, size = self._unread.popleft()
        self._unread_bytes -= size
        self._count_input()
        self._update_reading()
        return message

    def start(self, status: int, headers: Headers) -> None:
        if self._ws.connection is None:
            self._close(_GOING_AWAY if status == 503 else _NORMAL)

    def write(self, body: bytes) -> None:
        *lines, rest = (self._unsent + body).split(b"\n")
        self._keep_unsent(rest)
        for line in lines:
            self._write(events.TextMessage(line.decode()))

    def _keep_unsent(self, rest: bytes) -> None:
        before, self._unsent = self._unsent, rest
        # A line is copied twice while it is sent.
        self._account.count_buffered(3 * (len(rest) - len(before)))

    def try_write(self, chunks: Sequence[bytes]) -> bool:
        return False

    async def drain(self) -> None:
        await self._writable.wait()
        if self._closed or self._account.closed:
            raise Disconnected

    def end(self, body: bytes = b"") -> None:
        self.write(body)
        if self._unsent:
            self.write(b"\n")

    def _write(self, event: events.Event) -> None:
        if not (self._closed or self._account.closed or self._transport.is_closing()):
            data = self._ws.send(event)
            self._transport.write(data)
            if not self._writable.is_set():
                self._account.count_write(len(data), self._transport.get_write_buffer_size())

    def _close(self, code: int) -> None:
        accepted = self._ws.connection is not None
        status = 503 if code == _GOING_AWAY else 403
        self._end(events.CloseConnection(code) if accepted else events.RejectConnection(status_code=status))

    def _end(self, last_event: events.Event | None = None) -> None:
        """Close the connection after a last event. Safe to call twice."""
        if last_event is not None:
            self._write(last_event)
        self._closed = True
        self._received.set()
        self._transport.close()

    def _task_done(self, task: asyncio.Task[None]) -> None:
        self._task = self._is_last = None
        log_failure(task)
        self._keep_unsent(b"")
        self._close(_NORMAL)

    def shutdown(self) -> None:
        """Close the connection; the client may reconnect to another member."""
        self._close(_GOING_AWAY)

    def abort(self) -> None:
        """Cancel the application, and close the socket immediately."""
        if self._task is not None:
            self._task.cancel()
        self._transport.abort()
