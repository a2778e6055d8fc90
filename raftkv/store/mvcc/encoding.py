"""Encoded KeyValues, which are stored and sent without being encoded again.

An encoded KeyValue includes its tag and length as field 2 of a message: `kvs` of RangeResponse, `prev_kv` of
PutResponse and `kv` of Event. For field 3 (`prev_kvs` of DeleteRangeResponse, `prev_kv` of Event), only the first byte
differs.
"""

from typing import Final

from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.protocol.wire import bytes_field, field_at, field_tag, int_field, varint, varint_end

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
_KV_LEASE: Final = field_tag(kv_pb2.KeyValue, "lease")


def encode_kv(key: bytes, create: int, mod: int, version: int, value: bytes, lease: int) -> bytes:
    """Encode a KeyValue, with its tag and length.

    Args:
        create: the revision at which the key was created.
        mod: the revision of this version.
        version: number of puts since the key was created.
        value: the value, which may be empty.
        lease: ID of the key's lease; 0: none.
    """
    # mypyc turns each `%` into one allocation, which is faster than `join`.
    head = b"%b%b%b%b%b%b%b%b%b" % (
        KV_KEY, varint(len(key)), key,
        _KV_CREATE_REVISION, varint(create),
        _KV_MOD_REVISION, varint(mod),
        _KV_VERSION, varint(version),
    )  # fmt: skip
    value_head, tail = int_field(_KV_VALUE, len(value)), int_field(_KV_LEASE, lease)
    size = len(head) + len(value_head) + len(value) + len(tail)
    return b"%b%b%b%b%b%b" % (KV, varint(size), head, value_head, value, tail)


def encode_tombstone(key: bytes, mod: int) -> bytes:
    """Encode the KeyValue of a deletion, which has only the key and the revision."""
    return bytes_field(KV, b"".join((KV_KEY, varint(len(key)), key, _KV_MOD_REVISION, varint(mod))))


def decode_kv(encoded_kv: bytes) -> kv_pb2.KeyValue:
    """Decode a KeyValue."""
    return kv_pb2.KeyValue.FromString(kv_body(encoded_kv))


def values_of(encoded_kvs: list[bytes]) -> list[bytes]:
    """Return the values of KeyValues, without decoding their other fields."""
    return [_value_of(encoded_kv) for encoded_kv in encoded_kvs]


def _value_of(encoded_kv: bytes) -> bytes:
    offset = varint_end(encoded_kv, 1)
    while offset < len(encoded_kv):
        if encoded_kv[offset] == _KV_VALUE[0]:
            _, start, end = field_at(encoded_kv, offset)
            return encoded_kv[start:end]
        if encoded_kv[offset] == KV_KEY[0]:
            _, _, offset = field_at(encoded_kv, offset)
        else:
            offset = varint_end(encoded_kv, offset + 1)
    return b""


def kv_body(encoded_kv: bytes) -> bytes:
    """Return an encoded KeyValue without its tag and length."""
    return encoded_kv[varint_end(encoded_kv, 1) :]
