"""A minimal HTTP/2 client for load generators.

It grants the server the largest possible flow-control windows, so it never has to update them during a run. It respects
the server's window for the connection. A request always fits into the window of its stream.
"""

import socket
import ssl
from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

from hpack import Encoder, NeverIndexedHeaderTuple

from tests.support.load.grpc_protocol import frame
from tests.support.load.tls import uses_tls

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
ACK = END_STREAM = 1
END_HEADERS = 4
HEAD_BYTES = 9
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
INITIAL_WINDOW_SIZE = 4
WINDOW_DEFAULT = 65_535
WINDOW_MAX = 2**31 - 1
RECEIVE_BYTES = 1 << 18


class Frame(NamedTuple):
    """A received frame."""

    kind: int
    flags: int
    stream: int
    payload: bytes


def encode_frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    """Return a frame with its header."""
    return len(payload).to_bytes(3, "big") + bytes((kind, flags)) + stream.to_bytes(4, "big") + payload


def split(data: bytes) -> Iterator[tuple[Frame, int]]:
    """Yield each complete frame in `data`, and the position after it."""
    position = 0
    while position + HEAD_BYTES <= len(data):
        end = position + HEAD_BYTES + int.from_bytes(data[position : position + 3], "big")
        if end > len(data):
            return
        stream = int.from_bytes(data[position + 5 : position + HEAD_BYTES], "big")
        yield Frame(data[position + 3], data[position + 4], stream, data[position + HEAD_BYTES : end]), end
        position = end


def header_block(endpoint: str, path: str, *metadata: tuple[str, str]) -> bytes:
    """Return the encoded headers of a gRPC call."""
    scheme, _, address = endpoint.partition("://")
    pairs = [(":method", "POST"), (":scheme", scheme), (":path", path), (":authority", address)]
    pairs += [("content-type", "application/grpc"), ("te", "trailers"), *metadata]
    # Headers that are never indexed can be encoded once and sent with every request.
    return Encoder().encode([NeverIndexedHeaderTuple(name, value) for name, value in pairs])


class Connection:
    """A connection to a member, for the methods with these paths. Errors of the socket are not caught.

    It comes from the address `source`, if that is given, and sends `token` with each call.
    """

    def __init__(self, endpoint: str, *paths: str, source: str = "", token: str = "") -> None:
        host, _, port = endpoint.partition("://")[2].rpartition(":")
        self.socket = socket.create_connection(
            (host, int(port)), timeout=30.0, source_address=(source, 0) if source else None
        )
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if uses_tls(endpoint):
            # Like h2load, this client does not verify the server.
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            context.set_alpn_protocols(["h2"])
            self.socket = context.wrap_socket(self.socket)
        metadata = [("token", token)] if token else []
        self._blocks = [header_block(endpoint, path, *metadata) for path in paths]
        self._window = WINDOW_DEFAULT
        self._waiting: deque[tuple[int, bytes]] = deque()
        self._next_stream = 1
        self.rest = b""
        """Received data after the last complete frame."""
        settings = INITIAL_WINDOW_SIZE.to_bytes(2, "big") + WINDOW_MAX.to_bytes(4, "big")
        enlarge = (WINDOW_MAX - WINDOW_DEFAULT).to_bytes(4, "big")
        self.socket.sendall(
            PREFACE + encode_frame(SETTINGS, 0, 0, settings) + encode_frame(WINDOW_UPDATE, 0, 0, enlarge)
        )

    def request(self, messages: list[bytes], *, last: bool) -> int:
        """Start a call with these messages and return its stream ID. `last` ends the request."""
        stream = self.queue(messages, last=last)
        self.flush()
        return stream

    def queue(self, messages: list[bytes], *, last: bool, method: int = 0) -> int:
        """Start a call with the next `flush`, and return its stream ID. `method` is the index of its path."""
        stream, self._next_stream = self._next_stream, self._next_stream + 2
        body = b"".join(map(frame, messages))
        head = encode_frame(HEADERS, END_HEADERS, stream, self._blocks[method])
        self._waiting.append((len(body), head + encode_frame(DATA, END_STREAM * last, stream, body)))
        return stream

    def flush(self) -> None:
        """Send the queued calls in one write, as far as the server's window allows."""
        allowed = []
        while self._waiting and self._waiting[0][0] <= self._window:
            size, sent = self._waiting.popleft()
            self._window -= size
            allowed.append(sent)
        if allowed:
            self.socket.sendall(b"".join(allowed))

    def receive(self) -> list[Frame]:
        """Wait for data. Return the complete frames of all streams.

        Raises:
            ConnectionError: the server has closed the connection, or is about to.
        """
        received = self.socket.recv(RECEIVE_BYTES)
        if not received:
            raise ConnectionError("the server closed the connection")
        data = self.rest + received
        frames, whole = [], 0
        for one, end in split(data):
            whole = end
            if one.stream == 0:
                self._control(one)
            else:
                frames.append(one)
        self.rest = data[whole:]
        return frames

    def _control(self, one: Frame) -> None:
        if one.kind == WINDOW_UPDATE:
            self._window += int.from_bytes(one.payload, "big")
            self.flush()
        elif one.kind in (SETTINGS, PING) and not one.flags & ACK:
            self.socket.sendall(encode_frame(one.kind, ACK, 0, one.payload if one.kind == PING else b""))
        elif one.kind == GOAWAY:
            raise ConnectionError("the server sent a GOAWAY")

    def close(self) -> None:
        """Close the connection."""
        self.socket.close()
