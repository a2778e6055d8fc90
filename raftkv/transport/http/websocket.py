"""A WebSocket connection (RFC 6455), which passes its messages to an ASGI application. wsproto does the parsing."""

import asyncio
import logging
import sys
from collections import deque
from collections.abc import Callable, MutableMapping
from typing import Any

from wsproto import ConnectionType, WSConnection, events
from wsproto.utilities import RemoteProtocolError

from raftkv.load.accounts import Account
from raftkv.load.policy import READ_AHEAD_BYTES
from raftkv.transport.http.asgi import ASGIApp, Scope

logger = logging.getLogger(__name__)

MAX_MESSAGE_BYTES = 16 << 20
"""Maximum size of a message; a larger one closes the connection."""
_FRAGMENT_OVERHEAD = 256
"""Memory overhead of a fragment and its event in bytes, which counts towards the size of its message."""
_NORMAL, _GOING_AWAY, _TOO_BIG, _LOST = 1000, 1001, 1009, 1006


class WebSocket(asyncio.Protocol):
    """The server side of a WebSocket, which replaces an HTTP/1.1 connection."""

    def __init__(
        self,
        app: ASGIApp,
        transport: asyncio.Transport,
        scope: Scope,
        on_close: Callable[["WebSocket"], None],
        account: Account,
    ) -> None:
        """Take over a connection after its upgrade request, and start the application.

        Args:
            app: the application that handles the messages.
            transport: the socket of the HTTP/1.1 connection.
            scope: the ASGI scope of the upgrade request.
            on_close: called after the connection is closed.
            account: counts the connection's memory.
        """
        self._account = account
        self._on_close = on_close
        self._ws = WSConnection(ConnectionType.SERVER)
        self._ws.initiate_upgrade_connection(scope["headers"], scope["raw_path"])
        [request] = [event for event in self._ws.events() if isinstance(event, events.Request)]
        self._transport = transport
        self._fragments: list[str | bytes] = []
        """Fragments of the message that is being received."""
        self._message_bytes = 0
        self._unread: deque[tuple[MutableMapping[str, Any], int]] = deque([({"type": "websocket.connect"}, 0)])
        """ASGI events that the application has not read, with their sizes."""
        self._unread_bytes = 0
        self._received = asyncio.Event()
        self._code: int | None = None
        """Status code with which the connection ended."""
        self._writable = asyncio.Event()
        self._writable.set()
        scope = {**scope, "type": "websocket", "subprotocols": list(request.subprotocols)}
        self._task: asyncio.Task[None] | None = asyncio.ensure_future(app(scope, self.receive, self.send))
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
            self._end(_LOST, error.event_hint)

    def connection_lost(self, exc: Exception | None) -> None:
        self._account.close()
        self._fragments.clear()
        self._writable.set()
        self._end(_LOST)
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
                self._end(_TOO_BIG, events.CloseConnection(_TOO_BIG))
            elif event.message_finished:
                self._finish_message()
        elif isinstance(event, events.Ping):
            self._write(event.response())
        elif isinstance(event, events.CloseConnection):
            self._end(event.code, event.response())

    def _finish_message(self) -> None:
        fragments, size = self._fragments, self._message_bytes
        self._fragments, self._message_bytes = [], 0
        message: MutableMapping[str, Any] = {"type": "websocket.receive"}
        if isinstance(fragments[0], str):
            message["text"] = "".join(map(str, fragments))
        else:
            message["bytes"] = b"".join(fragment for fragment in fragments if isinstance(fragment, bytes))
        self._unread.append((message, size))
        self._unread_bytes += size
        self._received.set()
        self._update_reading()

    async def receive(self) -> MutableMapping[str, Any]:
        """Wait for the next ASGI event from the client."""
        while not self._unread:
            if self._code is not None:
                return {"type": "websocket.disconnect", "code": self._code}
            self._received.clear()
            await self._received.wait()
        event, size = self._unread.popleft()
        self._unread_bytes -= size
        self._count_input()
        self._update_reading()
        return event

    async def send(self, event: MutableMapping[str, Any]) -> None:
        """Accept the connection, send a message or close, as the ASGI event says.

        Raises:
            ConnectionResetError: the connection has ended.
        """
        if self._code is not None:
            raise ConnectionResetError("the client disconnected")
        kind = event["type"]
        if kind == "websocket.accept":
            self._write(events.AcceptConnection(subprotocol=event.get("subprotocol")))
        elif kind == "websocket.send":
            text = event.get("text")
            self._write(events.BytesMessage(event["bytes"]) if text is None else events.TextMessage(text))
            await self._writable.wait()
        elif kind == "websocket.close":
            self._close(event.get("code", _NORMAL))

    def _write(self, event: events.Event) -> None:
        if not self._transport.is_closing():
            data = self._ws.send(event)
            self._transport.write(data)
            if not self._writable.is_set():
                self._account.count_write(len(data), self._transport.get_write_buffer_size())

    def _close(self, code: int) -> None:
        accepted = self._ws.connection is not None
        status = 503 if code == _GOING_AWAY else 403
        self._end(code, events.CloseConnection(code) if accepted else events.RejectConnection(status_code=status))

    def _end(self, code: int, last_event: events.Event | None = None) -> None:
        """Close the connection after a last event, and tell the application the status code."""
        if self._code is None:
            self._code = code
            self._received.set()
        if last_event is not None:
            self._write(last_event)
        self._transport.close()

    def _task_done(self, task: "asyncio.Task[None]") -> None:
        self._task = None
        error = None if task.cancelled() else task.exception()
        if error is not None and not isinstance(error, ConnectionError):
            logger.error("the application failed to handle a WebSocket", exc_info=error)
        if self._code is None:
            self._close(_NORMAL)

    def shutdown(self) -> None:
        """Close the connection; the client may reconnect to another member."""
        if self._code is None:
            self._close(_GOING_AWAY)

    def abort(self) -> None:
        """Cancel the application, and close the socket immediately."""
        if self._task is not None:
            self._task.cancel()
        self._transport.abort()
