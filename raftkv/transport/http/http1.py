"""The server side of an HTTP/1.1 connection, which passes each request to an application. h11 does the parsing."""

import asyncio
from collections.abc import Callable, Sequence
from http import HTTPStatus
from typing import Any
from urllib.parse import urlsplit

import h11
import wsproto.utilities

from raftkv.load.policy import ITERATION_EVENTS, SMALL_BYTES
from raftkv.transport.http.exchange import BODILESS, Application, Disconnected, log_failure
from raftkv.transport.http.frames import Headers
from raftkv.transport.http.hpack import ENTRY_BYTES
from raftkv.transport.http.limits import LingeringClose
from raftkv.transport.http.requests import (
    HEADER_COPIES,
    MAX_HEADER_BYTES,
    SMALL_HEADER_BYTES,
    ConnectionInfo,
    Request,
    split_target,
)
from raftkv.transport.http.websocket import WebSocket

HEAD_SECONDS = 10.0
"""Maximum time to receive the request line and headers."""
_PHRASES = {status.value: status.phrase.encode() for status in HTTPStatus}
"""Reason phrases by status. A phrase is optional, but some clients do not parse a status line without one."""


class Http1(asyncio.Protocol):
    """The server side of an HTTP/1.1 connection, and the `Exchange` of its current request.

    It handles one request at a time; the next one is read after the socket has taken the response.
    """

    request: Request
    """Unset between requests, because the headers are no longer counted then."""

    def __init__(
        self,
        app: Application,
        transport: asyncio.Transport,
        info: ConnectionInfo,
        on_upgrade: Callable[[WebSocket], None],
        on_close: Callable[[Any], None],
    ) -> None:
        """Take over an accepted connection.

        Args:
            transport: the socket, after any TLS handshake.
            info: the connection's account and client.
            on_upgrade: called with the WebSocket that replaces this connection.
            on_close: called with this connection when it is closed or replaced, and with its WebSocket when that
                closes.
        """
        self._account = info.account
        self._info = info
        self._on_upgrade = on_upgrade
        self._loop = asyncio.get_running_loop()
        self._app = app
        self._on_close = on_close
        self._h11 = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEADER_BYTES)
        self._transport = transport
        self._head_timer: asyncio.TimerHandle | None = None
        self._lingering_close: LingeringClose | None = None
        self._deferred = False
        self._writable = asyncio.Event()
        self._writable.set()
        self._shutting_down = False
        self._closed = self._lost = False
        # The current request
        self._task: asyncio.Task[None] | None = None
        self._header_bytes = 0
        self._answered = False
        """Whether the response is complete, and waits in the socket's write buffer."""
        self._bodiless = False
        """Whether the response has no body."""
        self._head = b""
        """The status line and headers of the response, which wait to share a write with its body."""
        self._body = bytearray()
        """The part of the request's body that the application has not read."""
        self.request_ended = self._body_delivered = False
        self._received = asyncio.Event()
        self._start_head_timer()

    def data_received(self, data: bytes) -> None:
        if not self._closed and len(data) > SMALL_BYTES:
            self._account.set_input(self._account.input_bytes + len(data))
        if not self._closed and not self._account.closed:
            self._h11.receive_data(data)
            if not self._deferred:
                self._process()
            self._update_reading()

    def eof_received(self) -> bool:
        """Return whether to stay open, to answer a complete GET or HEAD. Other requests may never end by themselves."""
        stays = self._is_open() and (self._deferred or (self.request_ended and self.request.method in ("GET", "HEAD")))
        if stays:
            # The transport reports the end again when reading resumes.
            self._transport.pause_reading()
        return stays

    def connection_lost(self, exc: Exception | None) -> None:
        self._closed = self._lost = True
        self._account.close()
        self._body.clear()
        self._writable.set()
        self._stop_head_timer()
        if self._lingering_close is not None:
            self._lingering_close.closed()
        if self._task is None:
            self._on_close(self)
        self._cancel()

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._account.set_socket(0)
        self._writable.set()
        if self._answered:
            self._answered = False
            self._loop.call_soon(self._next_request)

    def _process(self) -> None:
        self._deferred = False
        try:
            for _ in range(ITERATION_EVENTS):
                if self._closed or self._account.closed or not self._handle(self._h11.next_event()):
                    break
            else:
                self._deferred = True
                self._loop.call_soon(self._process_more)
        except h11.RemoteProtocolError as error:
            self._refuse(error.error_status_hint, str(error))

    def _process_more(self) -> None:
        self._process()
        self._update_reading()

    def _handle(self, event: Any) -> bool:
        """Handle the next event. Return False if there is none to handle now."""
        if isinstance(event, h11.Request):
            self._stop_head_timer()
            self._start_request(event)
        elif isinstance(event, h11.Data):
            self._body += event.data
            self._received.set()
        elif isinstance(event, h11.EndOfMessage):
            self.request_ended = True
            self._received.set()
        else:
            if self._h11.their_state is h11.IDLE and self._h11.trailing_data[0]:
                self._start_head_timer()
            return False
        return True

    def _start_head_timer(self) -> None:
        if self._head_timer is None:
            text = f"the request headers did not arrive within {HEAD_SECONDS:g}s"
            self._head_timer = self._loop.call_later(HEAD_SECONDS, self._refuse, 408, text)

    def _stop_head_timer(self) -> None:
        if self._head_timer is not None:
            self._head_timer.cancel()
            self._head_timer = None

    def _start_request(self, request: h11.Request) -> None:
        self._bodiless = request.method == b"HEAD"
        target, headers = _origin_form(request.target), request.headers
        size = len(target) + sum(len(name) + len(value) + ENTRY_BYTES for name, value in headers)
        if size > MAX_HEADER_BYTES:
            raise h11.RemoteProtocolError(f"the headers are larger than {MAX_HEADER_BYTES} bytes", 431)
        self._header_bytes = HEADER_COPIES * size if size > SMALL_HEADER_BYTES else 0
        path, query = split_target(target)
        self.request = Request(self._info, request.method.decode("latin-1"), path, query, list(headers))
        self._account.identify(self.request.headers)
        if (b"upgrade", b"websocket") in [(name, value.lower()) for name, value in headers]:
            self._upgrade()
            return
        work = self._app.start(self)
        assert work is not None, "only a stream of HTTP/2 can do without a task"
        self._task = self._loop.create_task(work)
        self._task.add_done_callback(self._task_done)

    def _upgrade(self) -> None:
        try:
            socket = WebSocket(self._app, self._transport, self.request, self._on_close)
        except (wsproto.utilities.RemoteProtocolError, h11.LocalProtocolError) as error:
            raise h11.RemoteProtocolError(str(error)) from error
        except UnicodeError as error:
            raise h11.RemoteProtocolError("a WebSocket header is not ASCII") from error
        data, _ = self._h11.trailing_data
        self._closed = True
        self._on_upgrade(socket)
        self._on_close(self)
        self._transport.set_protocol(socket)
        self._transport.resume_reading()
        self._account.set_input(0)
        self._account.count_fixed(self._header_bytes)
        if data:
            socket.data_received(data)

    def _task_done(self, task: asyncio.Task[None]) -> None:
        # Break the reference cycle of connection, task and traceback, which would wait for the garbage collector.
        self._task = None
        log_failure(task)
        if self._lost:
            self._on_close(self)
        elif self._h11.our_state is h11.SEND_RESPONSE:
            self._refuse(500, "internal error")
        elif self._h11.our_state is not h11.DONE or self._h11.their_state is not h11.DONE or self._shutting_down:
            self._close()
        elif self._writable.is_set():
            self._next_request()
        else:
            self._answered = True

    def _next_request(self) -> None:
        self._h11.start_next_cycle()
        self._body.clear()
        del self.request
        self._header_bytes = 0
        self.request_ended = self._body_delivered = self._bodiless = False
        self._process_more()

    def _refuse(self, status: int, text: str) -> None:
        """Send an error response if none has started, and close the connection."""
        if self._closed or self._account.closed:
            return
        if self._h11.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            body = f"{text}\n".encode()
            headers = [("content-length", str(len(body))), ("connection", "close")]
            head = h11.Response(status_code=status, headers=headers, reason=_PHRASES.get(status, b""))
            self._write(head, *self._data(body), h11.EndOfMessage())
        self._close()
        self._cancel()

    def _cancel(self) -> None:
        """Cancel the application, because the client disconnected or has received an error."""
        self._received.set()
        if self._task is not None:
            self._task.cancel()

    def _close(self) -> None:
        self._stop_head_timer()
        if not self._closed:
            self._closed = True
            self._lingering_close = LingeringClose(self._transport)

    def _update_reading(self) -> None:
        """Pause or resume reading from the client.

        Requests that arrive before the current one is answered wait in h11, up to a limit. Above it, nothing is read,
        and a disconnected client is not noticed.
        """
        if not self._is_open():
            return
        unparsed = len(self._h11.trailing_data[0])
        self._account.set_input(unparsed + self._header_bytes + len(self._body))
        if self._account.closed:
            return
        pipelined = self._h11.their_state is not h11.IDLE and unparsed > MAX_HEADER_BYTES
        if self._deferred or pipelined or (len(self._body) > SMALL_BYTES and not self.request_ended):
            self._transport.pause_reading()
        else:
            self._transport.resume_reading()

    # The current request

    async def read(self) -> bytes:
        if self._h11.they_are_waiting_for_100_continue:
            self._write(h11.InformationalResponse(status_code=100, headers=[], reason=b"Continue"))
        while not self._closed:
            if (self._body or self.request_ended) and not self._body_delivered:
                body, self._body = bytes(self._body), bytearray()
                self._body_delivered = self.request_ended
                self._update_reading()
                return body
            self._received.clear()
            await self._received.wait()
        raise Disconnected

    def start(self, status: int, headers: Headers) -> None:
        self._bodiless = self._bodiless or status in BODILESS
        if self._shutting_down:
            headers = (*headers, (b"connection", b"close"))
        if self._is_open():
            head = h11.Response(status_code=status, headers=list(headers), reason=_PHRASES.get(status, b""))
            self._head = self._h11.send(head)

    def write(self, body: bytes) -> None:
        self._write(*self._data(body))

    def try_write(self, chunks: Sequence[bytes]) -> bool:
        if not (self._is_open() and self._writable.is_set() and self._h11.our_state is h11.SEND_BODY):
            return False
        self._write(*self._data(*chunks))
        return True

    async def drain(self) -> None:
        await self._writable.wait()
        if not self._is_open():
            raise Disconnected

    def end(self, body: bytes = b"") -> None:
        self._write(*self._data(body), h11.EndOfMessage())

    def _data(self, *chunks: bytes) -> list[h11.Data]:
        return [] if self._bodiless else [h11.Data(data=chunk) for chunk in chunks if chunk]

    def _is_open(self) -> bool:
        return not (self._closed or self._transport.is_closing())

    def _write(self, *events: h11.Event) -> None:
        if not self._is_open():
            return
        head, self._head = self._head, b""
        if data := b"".join([head, *(self._h11.send(event) or b"" for event in events)]):
            self._transport.write(data)
            if not self._writable.is_set():
                self._account.count_write(len(data), self._transport.get_write_buffer_size())

    # Shutdown

    @property
    def awaits_request(self) -> bool:
        """Whether the connection is new, or has received only a part of a request's headers."""
        return self._head_timer is not None

    def shutdown(self) -> None:
        """Close the connection once the current or arriving request has been answered."""
        self._shutting_down = True
        if self._task is None and not self.awaits_request:
            self._close()

    def abort(self) -> None:
        """Close the socket immediately, which cancels the current request."""
        self._transport.abort()


def _origin_form(target: bytes) -> bytes:
    """Return the path and query of a request target."""
    if target.startswith(b"/") or target == b"*":
        return target
    try:
        parts = urlsplit(target)
    except ValueError as error:
        raise h11.RemoteProtocolError("the request target is not a valid URL") from error
    if parts.scheme not in (b"http", b"https") or not parts.netloc:
        raise h11.RemoteProtocolError("the request target is neither a path nor a URL")
    return (parts.path or b"/") + (b"?" + parts.query if parts.query else b"")
