"""Encoded KeyValues, which are stored and sent without being encoded again.

An encoded KeyValue includes its tag and length as field 2 of a message: `kvs` of RangeResponse, `prev_kv` of
PutResponse and `kv` of Event. For field 3 (`prev_kvs` of DeleteRangeResponse, `prev_kv` of Event), only the first byte
differs.
"""

from collections.abc import Iterable
from typing import Final

from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.wire import decode_varint, field_tag, varint

RESPONSE_HEADER: Final = field_tag(rpc_pb2.RangeResponse, "header")
"""The tag of the header, which is the same in all responses."""
HEADER_REVISION: Final = field_tag(rpc_pb2.ResponseHeader, "revision")

KV: Final = field_tag(rpc_pb2.RangeResponse, "kvs")
"""The tag with which an encoded KeyValue starts."""
KV_KEY: Final = field_tag(kv_pb2.KeyValue, "key")
_KV_CREATE_REVISION: Final = field_tag(kv_pb2.KeyValue, "create_revision")
_KV_MOD_REVISION: Final = field_tag(kv_pb2.KeyValue, "mod_revision")
_KV_VERSION: Final = field_tag(kv_pb2.KeyValue, "version")
_KV_VALUE: Final = field_tag(kv_pb2.KeyValue, "value")
_KV_VALUE_BYTE: Final = _KV_VALUE[0]
_KV_LEASE: Final = field_tag(kv_pb2.KeyValue, "lease")


def encode_kv(key: bytes, create: int, mod: int, version: int, value: bytes, lease: int) -> bytes:
    """Encode a KeyValue."""
    parts = [
        KV_KEY, varint(len(key)), key,
        _KV_CREATE_REVISION, varint(create),
        _KV_MOD_REVISION, varint(mod),
        _KV_VERSION, varint(version),
    ]  # fmt: skip
    if value:
        parts += (_KV_VALUE, varint(len(value)), value)
    if lease:
        parts += (_KV_LEASE, varint(lease))
    body = b"".join(parts)
    return b"".join((KV, varint(len(body)), body))


def encode_tombstones(keys: Iterable[bytes], mod: int) -> list[bytes]:
    """Encode the KeyValues of deletions at one revision: each has the key and this revision."""
    tail = _KV_MOD_REVISION + varint(mod)
    heads: dict[int, bytes] = {}
    encoded = []
    for key in keys:
        size = len(key)
        head = heads.get(size)
        if head is None:
            before_key = KV_KEY + varint(size)
            head = heads[size] = KV + varint(len(before_key) + size + len(tail)) + before_key
        encoded.append(head + key + tail)
    return encoded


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
    length, at = decode_varint(encoded_kv, _after_varint(encoded_kv, 1) + 1)
    return at + length + 1


def kv_mod_revision(encoded_kv: bytes) -> int:
    """Return the mod revision of an encoded KeyValue, without decoding the rest."""
    return decode_varint(encoded_kv, _after_varint(encoded_kv, _after_key(encoded_kv)) + 1)[0]


def kv_metadata(encoded_kv: bytes) -> tuple[int, int, int]:
    """Return create revision, version and lease of an encoded KeyValue, without copying its value."""
    create, at = decode_varint(encoded_kv, _after_key(encoded_kv))
    version, at = decode_varint(encoded_kv, _after_varint(encoded_kv, at + 1) + 1)
    if at < len(encoded_kv) and encoded_kv[at] == _KV_VALUE_BYTE:
        length, at = decode_varint(encoded_kv, at + 1)
        at += length
    return create, version, kv_pb2.KeyValue.FromString(encoded_kv[at:]).lease if at < len(encoded_kv) else 0


def without_value(encoded_kv: bytes) -> bytes:
    """Return the encoded KeyValue with an empty value."""
    start, at = _after_varint(encoded_kv, 1), _after_key(encoded_kv) - 1
    for _ in range(3):
        at = _after_varint(encoded_kv, at + 1)
    if encoded_kv[at : at + 1] != _KV_VALUE:
        return encoded_kv
    length, value = decode_varint(encoded_kv, at + 1)
    body = encoded_kv[start:at] + encoded_kv[value + length :]
    return b"".join((KV, varint(len(body)), body))
