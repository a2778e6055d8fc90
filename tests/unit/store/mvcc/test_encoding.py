"""KeyValues, compared with protobuf's."""

import pytest

from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.store.mvcc.encoding import decode_kv, encode_kv, values_of

EDGES = sorted({min(max(0, (1 << bits) + step), (1 << 63) - 1) for bits in range(0, 64, 7) for step in (-1, 0, 1)})


def test_an_encoded_key_value_fits_every_message_that_includes_it_unchanged() -> None:
    encoded = encode_kv(b"key", create=2, mod=3, version=4, value=b"value", lease=5)
    kv = kv_pb2.KeyValue(key=b"key", create_revision=2, mod_revision=3, version=4, value=b"value", lease=5)
    for message in (rpc_pb2.RangeResponse(kvs=[kv]), rpc_pb2.PutResponse(prev_kv=kv), kv_pb2.Event(kv=kv)):
        assert message.SerializeToString() == encoded


@pytest.mark.parametrize("key_bytes", [1, 127, 128, 20_000])
@pytest.mark.parametrize("value_bytes", [0, 1, 128, 20_000])
def test_fields_of_every_length_are_decoded(key_bytes: int, value_bytes: int) -> None:
    key, value = b"\xff" * key_bytes, b"\xff" * value_bytes
    for create, mod, version in zip(EDGES[1:], EDGES[2:], EDGES[3:], strict=False):
        for lease in (0, 42, -7):
            encoded = encode_kv(key, create, mod, version, value, lease)
            kv = kv_pb2.KeyValue(
                key=key, create_revision=create, mod_revision=mod, version=version, value=value, lease=lease
            )
            assert encoded == rpc_pb2.RangeResponse(kvs=[kv]).SerializeToString()
            assert decode_kv(encoded) == kv
            assert values_of([encoded, encoded]) == [kv.value] * 2
