"""Length-prefixed messages, compression, timeouts and percent-encoding (gRPC's PROTOCOL-HTTP2.md)."""

import struct
import zlib
from collections.abc import Iterable
from typing import Final

from google.protobuf.message import DecodeError, Message

from raftkv.protocol.chunked import CHUNK_BYTES as CHUNK_BYTES
from raftkv.protocol.chunked import ChunkedMessage as ChunkedMessage
from raftkv.protocol.shared import SharedMessage
from raftkv.protocol.status import Code, StatusError

_PREFIX: Final = struct.Struct(">BI")
PREFIX_BYTES: Final = 5
"""Size of the prefix, which holds the compressed flag and the size of the message."""
COPIED_BYTES: Final = 4 << 10
"""Size up to which a shared body is copied for each call, because that is cheaper than sharing it."""
_GZIP: Final = 31
_UNITS: Final = {"H": 3600.0, "M": 60.0, "S": 1.0, "m": 1e-3, "u": 1e-6, "n": 1e-9}

type Response = bytes | list[bytes] | ChunkedMessage | SharedMessage
"""A response message as handlers return it: whole, in chunks, or with a body that other calls share."""


def frame(message: bytes, max_bytes: int) -> bytes:
    """Add the prefix to a message, without compression.

    Raises:
        StatusError: RESOURCE_EXHAUSTED if the message is larger than `max_bytes`.
    """
    if len(message) > max_bytes:
        raise _too_large("trying to send message larger", len(message), max_bytes)
    return _PREFIX.pack(0, len(message)) + message


def response_bytes(message: Response, max_bytes: int) -> int:
    """Return the size of a response without its prefix.

    Raises:
        StatusError: RESOURCE_EXHAUSTED if the message is larger than `max_bytes`.
    """
    if isinstance(message, list):
        size = 0
        for part in message:
            size += len(part)
    else:
        size = len(message)
    if size > max_bytes:
        raise _too_large("trying to send message larger", size, max_bytes)
    return size


def check_request_bytes(size: int, max_bytes: int) -> None:
    """Raise StatusError with RESOURCE_EXHAUSTED if the size of a request message exceeds `max_bytes`."""
    if size > max_bytes:
        raise _too_large("received message larger", size, max_bytes)


def frame_response(message: Response, size: int) -> bytes | ChunkedMessage:
    """Add the prefix to a response of `size` bytes. Above `CHUNK_BYTES`, return chunks, to avoid a large copy."""
    prefix = _PREFIX.pack(0, size)
    if PREFIX_BYTES + size <= CHUNK_BYTES:
        return prefix + message if isinstance(message, bytes) else b"".join([prefix, *message])
    if not isinstance(message, ChunkedMessage):
        chunks = [message] if isinstance(message, bytes) else list(message)
        message = ChunkedMessage()
        message.add(chunks)
    message.parts.appendleft(([prefix], PREFIX_BYTES))
    message.bytes += PREFIX_BYTES
    return message


def frame_unary(message: Response, size: int) -> Response:
    """Like `frame_response`, but a large shared body stays shared."""
    if isinstance(message, SharedMessage) and message.body.bytes > COPIED_BYTES:
        return SharedMessage(_PREFIX.pack(0, size) + message.head, message.body)
    return frame_response(message, size)


def chunks_of(message: Response) -> Iterable[bytes]:
    """Return the parts of a message in any of its forms."""
    if isinstance(message, bytes):
        return [message]
    return message.chunks() if isinstance(message, ChunkedMessage) else message


def single_message(body: bytes, max_bytes: int) -> bytes | None:
    """Return the message if the body is exactly one uncompressed message of at most `max_bytes`, otherwise None.

    This is the fast path for nearly all unary requests.
    """
    size = len(body) - PREFIX_BYTES
    if 0 <= size <= max_bytes and body.startswith(_PREFIX.pack(0, size)):
        return body[PREFIX_BYTES:]
    return None


class Deframer:
    """Splits a body, which arrives in chunks of any size, into messages.

    `feed` and `finish` raise RESOURCE_EXHAUSTED for a message that is too large, before it is buffered, and INTERNAL
    for a malformed or incomplete one.
    """

    __slots__ = ("_buffer", "_encoding", "_max_bytes")

    def __init__(self, encoding: bytes, max_bytes: int) -> None:
        self._buffer = bytearray()
        self._encoding = encoding
        self._max_bytes = max_bytes

    def feed(self, data: bytes) -> Iterable[bytes]:
        """Add bytes, and return the messages that they complete.

        A compressed message is inflated only when the iteration reaches it. One chunk can hold hundreds that each
        inflate to the maximum size, so the caller must be able to stop or pause in between.
        """
        buffer = self._buffer
        if not buffer and (message := single_message(data, self._max_bytes)) is not None:
            return [message]
        buffer += data
        messages, flags = [], []
        offset = 0
        with memoryview(buffer) as view:
            while len(buffer) - offset >= PREFIX_BYTES:
                compressed, length = _PREFIX.unpack_from(buffer, offset)
                check_request_bytes(length, self._max_bytes)
                end = offset + PREFIX_BYTES + length
                if end > len(buffer):
                    break
                messages.append(view[offset + PREFIX_BYTES : end].tobytes())
                flags.append(compressed)
                offset = end
        del buffer[:offset]
        return map(self._inflate, messages, flags, strict=True) if any(flags) else messages

    @property
    def inflates(self) -> bool:
        """Whether messages may be compressed, and therefore be much larger than the received data."""
        return self._encoding not in (b"", b"identity")

    @property
    def waiting_bytes(self) -> int:
        """Bytes received of an incomplete message."""
        return len(self._buffer)

    @property
    def expected_bytes(self) -> int:
        """Announced size of an incomplete message; 0 if there is none."""
        return int.from_bytes(self._buffer[1:PREFIX_BYTES], "big") if len(self._buffer) >= PREFIX_BYTES else 0

    def finish(self) -> None:
        """End the body; an incomplete message is an error."""
        if self._buffer:
            raise StatusError(Code.INTERNAL, "grpc: the stream ended inside a message")

    def _inflate(self, message: bytes, flag: int) -> bytes:
        if not flag:
            return message
        if flag != 1:
            raise StatusError(Code.INTERNAL, f"grpc: received unexpected payload format {flag}")
        if self._encoding in (b"", b"identity"):
            raise StatusError(Code.INTERNAL, "grpc: compressed flag set with identity or empty encoding")
        inflater = zlib.decompressobj(_GZIP)
        try:
            plain = inflater.decompress(message, self._max_bytes + 1)
        except zlib.error as error:
            raise StatusError(Code.INTERNAL, f"grpc: failed to decompress the message: {error}") from error
        if len(plain) > self._max_bytes:
            raise _too_large("received message after decompression larger", len(plain), self._max_bytes)
        if not inflater.eof or inflater.unused_data:
            problem = "data follows its end" if inflater.eof else "it is truncated"
            raise StatusError(Code.INTERNAL, f"grpc: failed to decompress the message: {problem}")
        return plain


def _too_large(what: str, size: int, max_bytes: int) -> StatusError:
    return StatusError(Code.RESOURCE_EXHAUSTED, f"grpc: {what} than max ({size} vs. {max_bytes})")


def decode[M: Message](kind: type[M], message: bytes) -> M:
    """Decode a request message.

    Raises:
        StatusError: INTERNAL, as in other gRPC servers, if the bytes are not such a message.
    """
    try:
        return kind.FromString(message)
    except DecodeError as error:
        raise StatusError(Code.INTERNAL, f"grpc: error unmarshalling request: {error}") from error


def parse_timeout(value: bytes) -> float:
    """Return the seconds of a grpc-timeout header.

    Raises:
        StatusError: INTERNAL if the header is malformed.
    """
    text = value.decode("latin-1")
    digits, unit = text[:-1], text[-1:]
    if unit not in _UNITS or not digits.isascii() or not digits.isdigit() or len(digits) > 8:
        raise StatusError(Code.INTERNAL, f"malformed grpc-timeout: {text!r}")
    return int(digits) * _UNITS[unit]


def percent_encode(message: str) -> bytes:
    """Encode a status message for the grpc-message header."""
    # Replace lone surrogates, which UTF-8 cannot encode: an encoding error would hide the error being reported.
    data = message.encode("utf-8", "replace")
    if b"%" not in data and data.isascii() and message.isprintable():
        return data
    return b"".join(bytes([byte]) if 0x20 <= byte <= 0x7E and byte != 0x25 else b"%%%02X" % byte for byte in data)
