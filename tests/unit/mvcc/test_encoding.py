"""Varints and KeyValues, compared with protobuf's."""

import pytest

from raftkv.mvcc.encoding import decode_varint, encode_kv, kv_key, kv_metadata, kv_mod_revision, varint, without_value
from raftkv.pb import kv_pb2

EDGES = sorted({min(max(0, (1 << bits) + step), (1 << 63) - 1) for bits in range(0, 64, 7) for step in (-1, 0, 1)})


@pytest.mark.parametrize("value", [*EDGES, -1, -(1 << 63)])
def test_varints_match_protobuf(value: int) -> None:
    encoded = varint(value)
    assert kv_pb2.KeyValue.FromString(b"\x18" + encoded).mod_revision == value
    if value:
        assert kv_pb2.KeyValue(mod_revision=value).SerializeToString() == b"\x18" + encoded
    assert decode_varint(b"x" + encoded + b"\xff", 1) == (value & ((1 << 64) - 1), 1 + len(encoded))


@pytest.mark.parametrize("key_bytes", [1, 127, 128, 20_000])
@pytest.mark.parametrize("value_bytes", [0, 1, 128, 20_000])
def test_fields_are_found_without_decoding(key_bytes: int, value_bytes: int) -> None:
    key, value = b"\xff" * key_bytes, b"\xff" * value_bytes
    for create, mod, version in zip(EDGES[1:], EDGES[2:], EDGES[3:], strict=False):
        for lease in (0, 42, -7):
            encoded = encode_kv(key, create, mod, version, value, lease)
            assert (kv_key(encoded), kv_mod_revision(encoded)) == (key, mod)
            assert kv_metadata(encoded) == (create, version, lease)
            assert without_value(encoded) == encode_kv(key, create, mod, version, b"", lease)
