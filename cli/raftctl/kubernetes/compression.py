"""Values that the API server has compressed (--storage-compression-config; Kubernetes 1.38, KEP-6264).

A frame consists of `FRAME`, one byte for the algorithm, a little-endian CRC-32C of all other bytes, and the body. The
body is the value itself, or its length as a varint and a raw DEFLATE stream (RFC 1951).
"""

import zlib

from raftkv.protocol.checksum import crc32c
from raftkv.protocol.wire import decode_varint, varint

FRAME = b"\0k8s"
"""First bytes of a frame."""
MAX_BYTES = (1536 - 64) * 1024
"""Size of the largest value that the API server compresses or decompresses."""
_STORED, _DEFLATE = 0, 1
_HEADER_BYTES = 9
_MAX_LENGTH_BYTES = 3
_RAW_DEFLATE = -zlib.MAX_WBITS


class FrameError(ValueError):
    """A frame that the API server would refuse. The message is a noun phrase that describes the value."""


def decompress(value: bytes) -> bytes:
    """Return the contents of a frame, and any other value unchanged. At most `MAX_BYTES` + 1 bytes are inflated.

    Raises:
        FrameError: the frame is damaged, or uses an unknown algorithm.
    """
    if not value.startswith(FRAME):
        return value
    if len(value) < _HEADER_BYTES or value != _frame(value[len(FRAME)], value[_HEADER_BYTES:]):
        raise FrameError("a compressed value with a wrong checksum")
    algorithm, body = value[len(FRAME)], value[_HEADER_BYTES:]
    if algorithm == _STORED:
        return body
    if algorithm != _DEFLATE:
        raise FrameError(f"compressed with the unknown algorithm {algorithm}")
    size, stream = _split_length(body)
    inflater = zlib.decompressobj(_RAW_DEFLATE)
    try:
        # Allow one extra byte of output, so that zlib reaches the end of a stream that has the right length.
        plain = inflater.decompress(stream, size + 1)
    except zlib.error as error:
        raise FrameError("a damaged compressed value") from error
    if len(plain) != size or not inflater.eof or inflater.unused_data:
        raise FrameError("a damaged compressed value")
    return plain


def compress(plain: bytes) -> bytes:
    """Wrap a non-empty value in a frame. Like the API server, leave a value above `MAX_BYTES` unchanged."""
    if len(plain) > MAX_BYTES:
        return plain
    body = varint(len(plain)) + zlib.compress(plain, wbits=_RAW_DEFLATE)
    return _frame(_DEFLATE, body) if len(body) < len(plain) else _frame(_STORED, plain)


def _frame(algorithm: int, body: bytes) -> bytes:
    start = FRAME + bytes([algorithm])
    checksum = crc32c(start + body)
    return start + checksum.to_bytes(4, "little") + body


def _split_length(body: bytes) -> tuple[int, bytes]:
    """Return the length that a body declares, and the stream after it."""
    try:
        size, _ = decode_varint(body[:_MAX_LENGTH_BYTES], 0)
    except IndexError:
        size = 0
    if not 0 < size <= MAX_BYTES or not body.startswith(varint(size)):
        raise FrameError("a compressed value with an invalid length")
    return size, body.removeprefix(varint(size))
