"""The client side of gRPC over HTTP/2, for calls between members.

It is written by hand because every message between members passes through it (docs/design.md#http). It omits limits on
the number of concurrent streams, which members do not set for each other.
"""

import asyncio
import contextlib
import hashlib
import socket
import ssl
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, cast
from urllib.parse import unquote, urlsplit

from raftkv.load.accounts import Account
from raftkv.load.memory import unlimited_budget
from raftkv.protocol.status import Code, StatusError
from raftkv.system import sockets
from raftkv.system.files import stamp
from raftkv.transport.grpc import framing
from raftkv.transport.grpc.timeouts import within
from raftkv.transport.http import frames
from raftkv.transport.http.frames import ErrorCode, ProtocolError
from raftkv.transport.http.hpack import Decoder
from raftkv.transport.http.http2 import Http2Connection, SendQueue, unpadded
from raftkv.transport.http.requests import MAX_HEADER_BYTES
from raftkv.transport.http.revocations import CertificateRefused, Revocations
from raftkv.transport.http.tls import DialTls
from raftkv.transport.peer.happy_eyeballs import first_connected, open_socket
from raftkv.transport.peer.resolver import Resolver

CONNECT_SECONDS = 5.0
"""Time to connect to one address, and then to receive the settings of the server. It excludes the name lookup."""
PING_SECONDS = 5.0
PONG_SECONDS = 3.0
"""How long to wait for the response to a ping. A member that vanishes is noticed after `PING_SECONDS` plus this
time."""

MAX_MESSAGE_BYTES = (1 << 32) - 1
MAX_ANSWER_BYTES = 512 << 20
"""Maximum size of a response. It equals the limit on a request from an authenticated member."""
LAST_STREAM = 2**31 - 1
"""Highest stream ID of a connection."""
_WINDOW_BYTES: Final = 1 << 30
"""Flow-control windows for responses. They are larger than any response, so a stream never needs a WINDOW_UPDATE."""
_UNLIMITED_WORK: Final = 1 << 30
_LOST: Final = "the connection was lost"
_CODES: Final = {b"%d" % code: code.value for code in Code}

type Metadata = Sequence[tuple[str, str]]


class PeerStream(SendQueue):
    """The HTTP/2 stream of one call to another member, and the response received so far.

    `ended` completes with the gRPC status, or None if the connection failed, and a text.
    """

    def __init__(self, stream_id: int) -> None:
        super().__init__(stream_id)
        self.answer = bytearray()
        self.status: dict[bytes, bytes] = {}
        self.ended: asyncio.Future[tuple[int | None, str]] = asyncio.get_running_loop().create_future()

    def end(self, problem: str) -> None:
        """Complete the call with the status that was received, otherwise with `problem`."""
        self.unsent.clear()
        if self.ended.done():
            return
        status, http = self.status.get(b"grpc-status", b""), self.status.get(b":status", b"200").decode("latin-1")
        if status.isdigit():
            text = self.status.get(b"grpc-message", b"").decode("latin-1")
            self.ended.set_result((_CODES.get(status, Code.UNKNOWN.value), unquote(text)))
        else:
            self.ended.set_result((None, problem if http == "200" else f"HTTP status {http}"))


class PeerConnection(Http2Connection[PeerStream]):
    """An HTTP/2 connection to another member, with its calls in progress.

    Once `open` is false, no new call is started, and the connection is closed when it has no calls left.
    """

    def __init__(self, authority: str, on_round_trip: Callable[[float], None] = lambda seconds: None) -> None:
        """`on_round_trip` is called with the duration of each answered ping (seconds)."""
        # The lanes bound the messages that this member sends, and flow control bounds the responses.
        super().__init__(Account(unlimited_budget()))
        self.open = True
        self.ready: asyncio.Future[str] = self._loop.create_future()
        """Completes when the flow-control windows of the server are known. If the connection ends first, the result is
        the reason."""
        self._authority = authority
        self._on_round_trip = on_round_trip
        self._decoder = Decoder(MAX_HEADER_BYTES)
        self._timer: asyncio.TimerHandle | None = None
        self._pinged_at: float | None = None
        """Time of the ping that awaits its response (monotonic seconds)."""
        self._silent = False
        """Whether nothing has been received since the last check."""

    def close(self) -> None:
        """End all calls, discard data that is still to be sent, and close the connection."""
        self._end("closed here")

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # The transports of uvloop do not inherit from asyncio's.
        self._transport = cast(asyncio.Transport, transport)
        if self.closed:
            self._transport.abort()
            return
        wanted = frames.settings(((frames.ENABLE_PUSH, 0), (frames.INITIAL_WINDOW_SIZE, _WINDOW_BYTES)))
        self.write_frames(frames.PREFACE + wanted + frames.number_frame(frames.WINDOW_UPDATE, 0, _WINDOW_BYTES))
        self._timer = self._loop.call_later(PING_SECONDS, self._ping)

    def data_received(self, data: bytes) -> None:
        if self.closed:
            return
        self._silent = False
        self._budget = _UNLIMITED_WORK
        self._corked = True
        try:
            self._received = self._receive_frames(self._received + data)
            self._apply_initial_window()
        except ProtocolError as error:
            self._end(f"the server does not speak HTTP/2: {error}")
        self._corked = False
        self._write_output()

    def connection_lost(self, exc: Exception | None) -> None:
        self._end(_LOST if exc is None else f"{_LOST}: {exc}")

    def _receive_settings(self, flags: int, payload: bytes) -> None:
        super()._receive_settings(flags, payload)
        if not self.ready.done():
            self.ready.set_result("")

    def _receive_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        if payload:
            self.write_frames(frames.number_frame(frames.WINDOW_UPDATE, 0, len(payload)))
        stream = self._streams.get(stream_id)
        if stream is None:
            return
        stream.answer += unpadded(payload) if flags & frames.PADDED else payload
        if len(stream.answer) > MAX_ANSWER_BYTES:
            self._abandon(stream, f"the response is larger than {MAX_ANSWER_BYTES} bytes")
        elif flags & frames.END_STREAM:
            self._finish(stream, "the call was ended")

    def _receive_block(self, flags: int, stream_id: int, block: bytes) -> None:
        headers = self._decoder.decode(block)
        if (stream := self._streams.get(stream_id)) is not None:
            if flags & frames.END_STREAM:
                stream.status.update(headers)
                self._finish(stream, "the call was ended")
            else:
                # A gRPC status before the end would let a call succeed that is then cut short.
                stream.status.update([header for header in headers if header[0] == b":status"])

    def _receive_reset(self, stream: PeerStream, code: int) -> None:
        self._finish(stream, f"the call was reset with HTTP/2 error {code}")

    def _receive_goaway(self, last_stream: int) -> None:
        self.open = False
        for stream in [stream for stream in self._streams.values() if stream.id > last_stream]:
            self._finish(stream, "the member refuses calls")
        self._close_if_over()

    def reset(self, stream: PeerStream, code: ErrorCode) -> None:
        self._abandon(stream, f"the member violated HTTP/2: {code.name}")

    def _receive_ping(self, flags: int, payload: bytes) -> None:
        if not flags & frames.ACK:
            self.write_frames(frames.frame(frames.PING, frames.ACK, 0, payload))
        elif self._timer is not None and self._pinged_at is not None and not self.closed:
            # Use the system's clock, because the event loop's may not advance within an iteration.
            self._on_round_trip(time.monotonic() - self._pinged_at)
            self._pinged_at = None
            self._timer.cancel()
            self._timer = self._loop.call_later(PING_SECONDS, self._ping)

    def _ping(self) -> None:
        self._pinged_at = time.monotonic()
        self.write_frames(frames.frame(frames.PING, 0, 0, bytes(8)))
        self._silent = False
        self._judge()

    def _judge(self) -> None:
        """End the connection if nothing was received since the last check. Any data counts, because a ping or its
        response may be queued behind much data. A member confirms that data is still arriving (`PROGRESS_SECONDS`)."""
        if self._silent:
            self._end(f"nothing received for {PONG_SECONDS:g} s")
        else:
            self._silent = True
            self._timer = self._loop.call_later(PONG_SECONDS, self._judge)

    def _send_headers(self, path: str, metadata: Metadata) -> None:
        """Send the request headers of the newest stream."""
        secure = self._transport is not None and self._transport.get_extra_info("ssl_object") is not None
        headers = (
            (":method", "POST"),
            (":scheme", "https" if secure else "http"),
            (":path", path),
            (":authority", self._authority),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
            *metadata,
        )
        block = frames.header_block(tuple((name.encode(), value.encode()) for name, value in headers))
        self.write_frames(frames.header_frames(self.header_prefix() + block, self._last_stream, 0))

    def _abandon(self, stream: PeerStream, problem: str) -> None:
        """Reset a stream whose response is not needed any more."""
        self.write_frames(frames.number_frame(frames.RST_STREAM, stream.id, ErrorCode.CANCEL))
        self._finish(stream, problem)

    def _finish(self, stream: PeerStream, problem: str) -> None:
        self._streams.pop(stream.id, None)
        stream.end(problem)
        self._close_if_over()

    def _close_if_over(self) -> None:
        if not self.open and not self._streams:
            self._end("closed here")

    def _end(self, problem: str) -> None:
        if self.closed:
            return
        self.open = False
        if self._timer is not None:
            self._timer.cancel()
        transport = self._transport
        # A graceful close is only possible after the server has responded. uvloop also closes the transport of a
        # cancelled connection attempt silently, without setting `is_closing`, and writing to it would be an error.
        greeted = self.ready.done() and not self.ready.cancelled()
        if transport is not None and greeted and not self._writing_paused and not transport.is_closing():
            self.write_frames(frames.goaway(0, ErrorCode.NO_ERROR))
            self._write_output()
            transport.close()
        elif transport is not None:
            transport.abort()
        self.closed = True
        if not self.ready.done():
            self.ready.set_result(problem)
        while self._streams:
            self._streams.popitem()[1].end(problem)


class ClientStream(PeerConnection):
    """A call that streams requests and returns only a status, on a connection of its own.

    `ended` completes with the gRPC status, or None if the connection failed, and a text.
    """

    def __init__(
        self,
        path: str,
        authority: str,
        metadata: Metadata,
        on_writable: Callable[[], None],
        on_round_trip: Callable[[float], None] = lambda seconds: None,
    ) -> None:
        """Prepare a call, which starts when `Dialer.connect` has connected it.

        Args:
            path: the gRPC method.
            authority: the server's `host:port`.
            metadata: additional request headers.
            on_writable: called whenever `congested` may have become false.
            on_round_trip: called with the duration of each answered ping (seconds).
        """
        super().__init__(authority, on_round_trip)
        self._on_writable = on_writable
        self._path = path
        self._metadata = metadata
        self._last_stream = 1
        self._stream = self._streams[1] = PeerStream(1)
        self.ended = self._stream.ended
        self.open = False

    @property
    def congested(self) -> bool:
        """Whether data written now would have to wait."""
        return self._writing_paused or bool(self._stream.unsent)

    @property
    def unsent_bytes(self) -> int:
        """Size of the written data that has not left this machine."""
        if self._transport is None or self._transport.is_closing():
            return 0
        in_kernel = sockets.unsent_bytes(self._transport.get_extra_info("socket"))
        return self._stream.unsent_bytes + self._transport.get_write_buffer_size() + in_kernel

    def write(self, message: bytes) -> None:
        """Send a request message; data that cannot be sent yet is buffered."""
        if not self.ended.done():
            self._corked = True
            self.send(self._stream, framing.frame(message, MAX_MESSAGE_BYTES))
            self._corked = False
            self._write_output()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._send_headers(self._path, self._metadata)

    def data_received(self, data: bytes) -> None:
        super().data_received(data)
        if not self.congested:
            self._on_writable()

    def resume_writing(self) -> None:
        super().resume_writing()
        if not self.congested:
            self._on_writable()


class BidiStream(ClientStream):
    """A `ClientStream` that also has a stream of responses."""

    def __init__(self, path: str, authority: str, metadata: Metadata, on_response: Callable[[bytes], None]) -> None:
        """Prepare a call, which starts when `Dialer.connect` has connected it.

        Args:
            path: the gRPC method.
            authority: the server's `host:port`.
            metadata: additional request headers.
            on_response: called with each encoded response.
        """
        super().__init__(path, authority, metadata, lambda: None)
        self._on_response = on_response
        self._deframer = framing.Deframer(b"", MAX_ANSWER_BYTES)

    def data_received(self, data: bytes) -> None:
        super().data_received(data)
        stream = self._stream
        body = bytes(stream.answer)
        stream.answer.clear()
        # The body of another HTTP status is the error page of a proxy.
        if body and stream.status.get(b":status") == b"200":
            try:
                for response in self._deframer.feed(body):
                    self._on_response(response)
            except StatusError as error:
                self._end(f"the response is malformed: {error.message}")


class UnaryConnection(PeerConnection):
    """A connection for concurrent unary calls."""

    async def call(self, path: str, request: bytes, metadata: Metadata) -> bytes:
        """Call a method and return its response.

        Raises:
            StatusError: the call fails.
            ConnectionError: there is no response, or an invalid one.
        """
        if not self.open:
            raise ConnectionError(_LOST)
        self._last_stream += 2 if self._last_stream else 1
        self.open = self._last_stream < LAST_STREAM
        stream = self._streams[self._last_stream] = PeerStream(self._last_stream)
        stream.last_flags = frames.END_STREAM
        self._send_headers(path, metadata)
        self.send(stream, framing.frame(request, MAX_MESSAGE_BYTES))
        try:
            code, text = await stream.ended
        finally:
            if stream.id in self._streams:
                self._abandon(stream, "")
        if code is None:
            raise ConnectionError(text)
        if code != Code.OK:
            raise StatusError(Code(code), text)
        answer = framing.single_message(bytes(stream.answer), MAX_ANSWER_BYTES)
        if answer is None:
            raise ConnectionError("the response is not a single message")
        return answer


class Dialer:
    """Connects to other members, with TLS for https URLs. Certificates are read for every connection, so replaced files
    take effect with the next one."""

    def __init__(self, tls: DialTls | None = None, revocations: Revocations | None = None) -> None:
        """Without `tls`, the system's CAs verify servers. `revocations` is `tls.revoked`, if that is loaded already."""
        self._tls = tls or DialTls()
        self._revocations = revocations or (None if self._tls.revoked is None else Revocations(self._tls.revoked))
        self._resolver = Resolver()
        self._preferred: dict[str, str] = {}
        """The address of each host that last accepted a connection."""
        self._certificates: set[bytes] = set()
        self._noted: object = None
        """The stamp of the file whose certificate was noted last."""

    def certificates(self) -> set[bytes]:
        """Return the SHA-256 of the current certificate, and of the earlier ones, which open connections may have."""
        if self._tls.certificate is not None and (found := stamp(self._tls.certificate)) != self._noted:
            # A file that is being replaced is read again for the next connection.
            with contextlib.suppress(OSError, ValueError):
                self._certificates.add(hashlib.sha256(self._tls.presented()).digest())
                self._noted = found
        return self._certificates

    async def connect(self, url: str, connection: PeerConnection) -> None:
        """Connect to a URL, and wait until requests can be sent.

        Raises:
            OSError: the member is unreachable or does not respond in time, its certificate is not valid, or it does not
                speak HTTP/2.
        """
        await self.handshake(url, await self.open_socket(url), connection)

    async def open_socket(self, url: str) -> socket.socket:
        """Open a TCP connection to the first address of a URL that accepts. Raise OSError if none does."""
        parts = urlsplit(url)
        host, port = parts.hostname or "", parts.port or (443 if parts.scheme == "https" else 80)
        try:
            addresses = await self._resolver.addresses(host)
        except ValueError as error:
            # Name resolution rejects names with empty or overlong labels before any request.
            raise ConnectionError(f"{host} is not a valid host name: {error}") from error
        preferred = self._preferred.get(host)
        addresses = sorted(addresses, key=lambda one: one != preferred)
        connect = partial(open_socket, host=host, port=port, seconds=CONNECT_SECONDS)
        address, opened = await first_connected(addresses, connect)
        self._preferred[host] = address
        return opened

    async def handshake(self, url: str, opened: socket.socket, connection: PeerConnection) -> None:
        """Take over a socket from `open_socket`, and wait until requests can be sent. Errors are those of `connect`."""
        parts = urlsplit(url)
        secure = parts.scheme == "https"
        try:
            await self._attach(opened, parts.hostname if secure else None, connection)
            problem = await within(CONNECT_SECONDS, connection.ready)
        except TimeoutError:
            raise ConnectionError(f"no response within {CONNECT_SECONDS:g} s") from None
        except ssl.SSLCertVerificationError as error:
            raise ConnectionError(f"CERTIFICATE_VERIFY_FAILED: {self._tls.explain(error)}") from error
        except CertificateRefused as error:
            connection.close()
            raise ConnectionError(f"{error}: give that member a new certificate") from error
        except ssl.SSLError as error:
            if "WRONG_VERSION_NUMBER" in str(error):
                raise ConnectionError("WRONG_VERSION_NUMBER: the URL has https, but that port has no TLS") from error
            raise ConnectionError("; ".join([self._tls.explain(error), *self._tls.flaws()])) from error
        except ValueError as error:
            raise ConnectionError(str(error)) from error
        if problem.startswith(_LOST):
            # A server gives no reason in either case, and the connection ends with or without a reset.
            if secure:
                refused = f"{problem}; the member has stopped, or rejects this member's certificate"
                raise ConnectionError("; ".join([refused, *self._tls.flaws()]))
            raise ConnectionError(f"{_LOST} before any response; the member has stopped, or its port expects TLS")
        if problem:
            raise ConnectionError(problem)

    async def _attach(self, opened: socket.socket, tls_name: str | None, connection: PeerConnection) -> None:
        try:
            # Note the certificate before and after it is loaded, because its file may be replaced in between.
            self.certificates()
            context = None if tls_name is None else self._tls.context()
            self.certificates()
        except Exception:
            opened.close()
            raise
        create = asyncio.get_running_loop().create_connection
        opening = create(lambda: connection, sock=opened, ssl=context, server_hostname=tls_name)
        transport, _ = await within(CONNECT_SECONDS, opening)
        if context is not None and self._revocations is not None and not connection.closed:
            self._revocations.admit(transport)
