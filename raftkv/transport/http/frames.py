"""HTTP/2 frames (RFC 9113) and the encoding of header blocks (RFC 7541)."""

import struct
from collections.abc import Iterable
from enum import IntEnum
from functools import lru_cache
from typing import Final

from raftkv.protocol.wire import varint

type Headers = tuple[tuple[bytes, bytes], ...]

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

# mypyc inlines constants that are `Final`.
DATA: Final = 0
HEADERS: Final = 1
PRIORITY, RST_STREAM, SETTINGS, PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(2, 10)
ACK: Final = 0x1
END_STREAM: Final = 0x1
END_HEADERS: Final = 0x4
PADDED: Final = 0x8
HAS_PRIORITY: Final = 0x20
HEADER_TABLE_SIZE, ENABLE_PUSH, MAX_CONCURRENT_STREAMS, INITIAL_WINDOW_SIZE, MAX_FRAME_SIZE = 1, 2, 3, 4, 5
MAX_HEADER_LIST_SIZE: Final = 6

DEFAULT_WINDOW: Final = 65_535
DEFAULT_TABLE_BYTES: Final = 4096
FRAME_BYTES: Final = 16_384
"""Largest frame payload that both sides send: every endpoint must accept it, and we never announce a larger one."""
MAX_FRAME_BYTES: Final = (1 << 24) - 1
MAX_WINDOW: Final = (1 << 31) - 1
STREAM_MASK: Final = MAX_WINDOW

_MAX_CACHED_BYTES: Final = 256

FRAME_HEADER: Final = struct.Struct(">BHBBI")
"""Payload size (upper 8 bits, lower 16 bits), type, flags, stream."""
FRAME_HEADER_BYTES: Final = 9
SETTING: Final = struct.Struct(">HI")


class ErrorCode(IntEnum):
    """Error codes of RST_STREAM and GOAWAY (RFC 9113, section 7)."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    REFUSED_STREAM = 7
    CANCEL = 8
    COMPRESSION_ERROR = 9
    ENHANCE_YOUR_CALM = 11


class ProtocolError(Exception):
    """The peer violated the protocol, which ends the connection or a stream."""

    def __init__(self, code: ErrorCode, text: str) -> None:
        super().__init__(text)
        self.code = code


def frame_header(size: int, kind: int, flags: int, stream: int) -> bytes:
    """Encode the header of a frame.

    Args:
        size: the size of the payload (bytes).
        kind, flags, stream: as for `frame`.
    """
    # Compiled, this is faster than `FRAME_HEADER.pack`.
    return (size << 16 | kind << 8 | flags).to_bytes(5, "big") + stream.to_bytes(4, "big")


def frame(kind: int, flags: int, stream: int, payload: bytes | memoryview = b"") -> bytes:
    """Encode a frame (RFC 9113, section 4.1).

    Args:
        kind: the frame type, such as `DATA`.
        flags: a combination of that type's flags.
        stream: the stream ID; 0 for the connection.
        payload: the contents, at most `FRAME_BYTES`.
    """
    return b"".join((frame_header(len(payload), kind, flags, stream), payload))


def settings(values: Iterable[tuple[int, int]]) -> bytes:
    """Encode a SETTINGS frame from pairs of an identifier and a value."""
    return frame(SETTINGS, 0, 0, b"".join(SETTING.pack(*value) for value in values))


def number_frame(kind: int, stream: int, value: int) -> bytes:
    """Encode a frame whose payload is one number: RST_STREAM or WINDOW_UPDATE."""
    return frame_header(4, kind, 0, stream) + value.to_bytes(4, "big")


def goaway(last_stream: int, code: ErrorCode, text: str = "") -> bytes:
    """Encode a GOAWAY frame: streams above `last_stream` are not processed."""
    return frame(GOAWAY, 0, 0, last_stream.to_bytes(4, "big") + code.to_bytes(4, "big") + text.encode())


def header_frames(block: bytes, stream: int, flags: int) -> bytes:
    """Encode a HEADERS frame, followed by CONTINUATION frames if the block is too large for one."""
    if len(block) <= FRAME_BYTES:
        return frame_header(len(block), HEADERS, flags | END_HEADERS, stream) + block
    chunks = [block[start : start + FRAME_BYTES] for start in range(0, len(block), FRAME_BYTES)]
    frames = [frame(HEADERS, flags, stream, chunks[0])]
    frames += [frame(CONTINUATION, 0, stream, chunk) for chunk in chunks[1:-1]]
    frames.append(frame(CONTINUATION, END_HEADERS, stream, chunks[-1]))
    return b"".join(frames)


def header_block(headers: Headers) -> bytes:
    """Encode headers without Huffman coding and the dynamic table, so that the result is valid on every connection."""
    if sum([len(value) for _, value in headers]) < _MAX_CACHED_BYTES:
        return cached_header_block(headers)
    return _encode(headers)


@lru_cache(maxsize=1024)
def cached_header_block(headers: Headers) -> bytes:
    """Encode headers and cache the result. Only for few, small headers that clients cannot choose."""
    return _encode(headers)


def _encode(headers: Headers) -> bytes:
    return b"".join(b"\0" + _string(name) + _string(value) for name, value in headers)


def _string(data: bytes) -> bytes:
    size = len(data)
    if size < 127:
        return bytes((size,)) + data
    # The rest of an HPACK integer has the same encoding as a varint of protobuf.
    return b"\x7f" + varint(size - 127) + data
