"""The TLS layer of an accepted connection, between the socket's transport and HTTP.

It only moves bytes to and from an `ssl.SSLObject`, which does all of TLS. docs/design.md#http explains why the event
loop's own layer is not used.
"""

import asyncio
import contextlib
import logging
import ssl
from typing import Any, Final

from raftkv.transport.http.limits import LingeringClose

logger = logging.getLogger(__name__)

RECORD_BYTES: Final = 16 << 10
"""Maximum plaintext of a TLS record (RFC 8446, section 5.1)."""


class TlsTransport(asyncio.Protocol):
    """The protocol of a socket's transport, and the transport of the protocol above it.

    It has the methods of `asyncio.Transport` that this package uses. All that arrives is decrypted and passed on at
    once, and all that is written is encrypted at once, so buffering and flow control are those of the socket.

    Invariants:
    1. `_outgoing` is empty whenever other code runs: each call of OpenSSL that adds to it is followed by `_flush`.
    """

    def __init__(self, socket: asyncio.Transport, context: ssl.SSLContext, outgoing: ssl.MemoryBIO) -> None:
        """Prepare the server's side of a handshake. Call `handshake` until it is complete, and then `start`.

        The connections of one event loop may share `outgoing`, the buffer for their encrypted data. Such a buffer never
        shrinks, so a connection with one of its own would keep the memory of its largest write.
        """
        self._socket = socket
        self._incoming = ssl.MemoryBIO()
        self._outgoing = outgoing
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._protocol: asyncio.Protocol | None = None
        self.flights = 0
        """Number of times that the server has answered the client during the handshake."""
        self._closing = self._close_notified = False
        self._lingering_close: LingeringClose | None = None

    def handshake(self, data: bytes) -> bool:
        """Continue the handshake with received data, and return whether it is complete.

        Raises:
            ssl.SSLError: the handshake has failed. The alert for the client is written.
        """
        self._incoming.write(data)
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        finally:
            if self._outgoing.pending:
                self.flights += 1
            self._flush()
        return True

    def start(self, protocol: asyncio.Protocol) -> None:
        """Take over the socket, and give `protocol` the data that arrived with the end of the handshake."""
        self._protocol = protocol
        self._socket.set_protocol(self)
        transport: Any = self
        protocol.connection_made(transport)
        self.data_received(b"")

    def _flush(self) -> None:
        if self._outgoing.pending:
            data = self._outgoing.read()
            if not self._socket.is_closing():
                self._socket.write(data)

    def _fail(self, reason: str) -> None:
        logger.debug("closing a TLS connection: %s", reason)
        self._flush()
        self.abort()

    # Called by the socket's transport

    def data_received(self, data: bytes) -> None:
        """Decrypt the complete records, and pass them on together."""
        if self._closing:
            return
        records: list[bytes] = []
        try:
            # The buffer never shrinks, so it gets a large read in parts.
            for start in range(0, len(data) or 1, RECORD_BYTES):
                if not self._close_notified:
                    self._close_notified = self._decrypt(data[start : start + RECORD_BYTES], records)
        except ssl.SSLError as error:
            self._fail(str(error))
            return
        if self._outgoing.pending:
            if self._tls.version() != "TLSv1.3":
                # OpenSSL refuses each attempt with an alert, and they would pile up for a client that does not read.
                self._fail("the client tried to renegotiate")
                return
            self._flush()
        plaintext = b"".join(records)
        if plaintext and self._protocol is not None:
            self._protocol.data_received(plaintext)
        if self._close_notified and not self._stays_open():
            self._send_close_notify()
            self._socket.close()

    def _decrypt(self, data: bytes, records: list[bytes]) -> bool:
        """Append the records that `data` completes. Return whether the client has sent close_notify."""
        self._incoming.write(data)
        try:
            # OpenSSL takes one record at a time. Asking for another one in vain would cost an exception.
            while self._incoming.pending:
                record = self._tls.read(RECORD_BYTES)
                if not record:
                    return True
                records.append(record)
        except ssl.SSLWantReadError:
            pass
        return False

    def _stays_open(self) -> bool:
        return not self._closing and self._protocol is not None and bool(self._protocol.eof_received())

    def eof_received(self) -> bool:
        """Return whether the protocol still has something to send."""
        self._closing = not self._stays_open()
        return not self._closing

    def connection_lost(self, exc: Exception | None) -> None:
        self._closing = True
        if self._lingering_close is not None:
            self._lingering_close.closed()
        # The protocol refers to this transport, and the cycle would wait for the garbage collector.
        protocol, self._protocol = self._protocol, None
        if protocol is not None:
            protocol.connection_lost(exc)

    def pause_writing(self) -> None:
        if self._protocol is not None:
            self._protocol.pause_writing()

    def resume_writing(self) -> None:
        if self._protocol is not None:
            self._protocol.resume_writing()

    # Called by the protocol

    def write(self, data: bytes) -> None:
        """Encrypt and send data. It is discarded if the connection is closing."""
        if self._closing:
            return
        try:
            self._tls.write(data)
        finally:
            self._flush()

    def close(self) -> None:
        """Send close_notify after all that was written, and close the socket once the client has had time to read."""
        if not self.is_closing():
            self._send_close_notify()
            self._lingering_close = LingeringClose(self._socket)

    def _send_close_notify(self) -> None:
        if not self._closing:
            self._closing = True
            # This raises an error unless the client's close_notify has arrived, which we do not need.
            with contextlib.suppress(ssl.SSLError):
                self._tls.unwrap()
            self._flush()

    def abort(self) -> None:
        self._closing = True
        self._socket.abort()

    def is_closing(self) -> bool:
        return self._closing or self._socket.is_closing()

    def can_write_eof(self) -> bool:
        return False

    def set_protocol(self, protocol: asyncio.Protocol) -> None:
        self._protocol = protocol

    def get_extra_info(self, name: str) -> Any:
        return self._tls if name == "ssl_object" else self._socket.get_extra_info(name)

    def pause_reading(self) -> None:
        if not self._closing:
            self._socket.pause_reading()

    def resume_reading(self) -> None:
        if not self._closing:
            self._socket.resume_reading()
            if self._close_notified:
                # Report the end again, as a socket does.
                asyncio.get_running_loop().call_soon(self.data_received, b"")

    def get_write_buffer_size(self) -> int:
        return self._socket.get_write_buffer_size()

    def set_write_buffer_limits(self, high: int) -> None:
        self._socket.set_write_buffer_limits(high=high)
