"""Encoded KeyValues, which are stored and sent without being encoded again.

An encoded KeyValue includes its tag and length as field 2 of a message: `kvs` of RangeResponse, `prev_kv` of
PutResponse and `kv` of Event. For field 3 (`prev_kvs` of DeleteRangeResponse, `prev_kv` of Event), only the first byte
differs.
"""

from collections.abc import Iterable
from typing import Final

from raftkv.pb import kv_pb2, rpc_pb2

FIELD_2: Final = b"\x12"
FIELD_3: Final = b"\x1a"

_SMALL: Final = [bytes([value]) if value < 128 else bytes([value & 127 | 128, value >> 7]) for value in range(1 << 14)]
"""Precomputed varints of one and two bytes: most lengths and versions."""
_LOW: Final = [bytes([value & 127 | 128, value >> 7 | 128]) for value in range(1 << 14)]
"""The first two bytes of longer varints."""


def varint(value: int) -> bytes:
    """Encode an integer as a protobuf varint. Negative int64 values take ten bytes."""
    if 0 <= value < 1 << 14:
        return _SMALL[value]
    if 0 <= value < 1 << 28:
        # The fast path for most revisions.
        return _LOW[value & 0x3FFF] + _SMALL[value >> 14]
    value &= (1 << 64) - 1
    out = bytearray()
    while value >= 128:
        out.append(value & 127 | 128)
        value >>= 7
    out.append(value)
    return bytes(out)


def int_field(tag: bytes, value: int) -> bytes:
    """Encode a varint field; 0 is omitted."""
    return tag + varint(value) if value else b""


def bytes_field(tag: bytes, value: bytes) -> bytes:
    """Encode a bytes or message field, even if it is empty."""
    return tag + varint(len(value)) + value


def encode_kv(key: bytes, create: int, mod: int, version: int, value: bytes, lease: int) -> bytes:
    """Encode a KeyValue."""
    parts = [b"\x0a", varint(len(key)), key, b"\x10", varint(create), b"\x18", varint(mod), b"\x20", varint(version)]
    if value:
        parts += (b"\x2a", varint(len(value)), value)
    if lease:
        parts += (b"\x30", varint(lease))
    body = b"".join(parts)
    return b"".join((FIELD_2, varint(len(body)), body))


def encode_tombstones(keys: Iterable[bytes], mod: int) -> list[bytes]:
    """Encode the KeyValues of deletions at one revision: each has the key and this revision."""
    tail = b"\x18" + varint(mod)
    heads: dict[int, bytes] = {}
    encoded = []
    for key in keys:
        size = len(key)
        head = heads.get(size)
        if head is None:
            before_key = b"\x0a" + varint(size)
            head = heads[size] = FIELD_2 + varint(len(before_key) + size + len(tail)) + before_key
        encoded.append(head + key + tail)
    return encoded


def decode_varint(data: bytes, offset: int) -> tuple[int, int]:
    """Return the integer at `offset`, and the offset after it."""
    byte = data[offset]
    value, shift = byte & 127, 7
    while byte > 127:
        offset += 1
        byte = data[offset]
        value |= (byte & 127) << shift
        shift += 7
    return value, offset + 1


def decode_kv(encoded_kv: bytes) -> kv_pb2.KeyValue:
    """Decode a KeyValue."""
    return kv_pb2.KeyValue.FromString(encoded_kv[_after_varint(encoded_kv, 1) :])


def decode_kvs(encoded_kvs: list[bytes]) -> list[kv_pb2.KeyValue]:
    """Decode KeyValues together, which is several times faster than one by one."""
    return rpc_pb2.RangeResponse.FromString(b"".join(encoded_kvs)).kvs[:]


def kv_key(encoded_kv: bytes) -> bytes:
    """Return the key of an encoded KeyValue, without decoding the rest."""
    length, start = decode_varint(encoded_kv, _after_varint(encoded_kv, 1) + 1)
    return encoded_kv[start : start + length]


def _after_varint(data: bytes, offset: int) -> int:
    while data[offset] > 127:
        offset += 1
    return offset + 1


def _after_key(encoded_kv: bytes) -> int:
    """Return the offset of the create revision. It is followed by mod revision and version, each with its tag."""
    at = 3
    while encoded_kv[at - 2] > 127:
        at += 1
    length = encoded_kv[at]
    if length < 128:
        return at + length + 2
    length, at = decode_varint(encoded_kv, at)
    return at + length + 1


def kv_mod_revision(encoded_kv: bytes) -> int:
    """Return the mod revision of an encoded KeyValue, without decoding the rest."""
    return decode_varint(encoded_kv, _after_varint(encoded_kv, _after_key(encoded_kv)) + 1)[0]


def kv_metadata(encoded_kv: bytes) -> tuple[int, int, int]:
    """Return create revision, version and lease of an encoded KeyValue, without copying its value."""
    create, at = decode_varint(encoded_kv, _after_key(encoded_kv))
    version, at = decode_varint(encoded_kv, _after_varint(encoded_kv, at + 1) + 1)
    if at < len(encoded_kv) and encoded_kv[at] == 0x2A:
        length, at = decode_varint(encoded_kv, at + 1)
        at += length
    return create, version, kv_pb2.KeyValue.FromString(encoded_kv[at:]).lease if at < len(encoded_kv) else 0


def without_value(encoded_kv: bytes) -> bytes:
    """Return the encoded KeyValue with an empty value."""
    start, at = _after_varint(encoded_kv, 1), _after_key(encoded_kv) - 1
    for _ in range(3):
        at = _after_varint(encoded_kv, at + 1)
    if encoded_kv[at : at + 1] != b"\x2a":
        return encoded_kv
    length, value = decode_varint(encoded_kv, at + 1)
    body = encoded_kv[start:at] + encoded_kv[value + length :]
    return b"".join((FIELD_2, varint(len(body)), body))
