"""Varints and tags, compared with protobuf's."""

from typing import Any

import pytest

from raftkv.pb import kv_pb2, log_pb2, rpc_pb2
from raftkv.protocol.wire import LENGTH_DELIMITED, decode_varint, field_tag, split_tag, tag, true_field, varint

EDGES = sorted({min(max(0, (1 << bits) + step), (1 << 63) - 1) for bits in range(0, 64, 7) for step in (-1, 0, 1)})


@pytest.mark.parametrize("value", [*EDGES, -1, -(1 << 63)])
def test_varints_match_protobuf(value: int) -> None:
    encoded = varint(value)
    assert kv_pb2.KeyValue.FromString(b"\x18" + encoded).mod_revision == value
    if value:
        assert kv_pb2.KeyValue(mod_revision=value).SerializeToString() == b"\x18" + encoded
    assert decode_varint(b"x" + encoded + b"\xff", 1) == (value & ((1 << 64) - 1), 1 + len(encoded))


@pytest.mark.parametrize(
    ("message", "name", "value", "encoded"),
    [
        (kv_pb2.Event, "type", kv_pb2.Event.DELETE, b"\1"),
        (kv_pb2.Event, "prev_kv", kv_pb2.KeyValue(), b"\0"),
        (kv_pb2.KeyValue, "lease", 7, b"\7"),
        (kv_pb2.KeyValue, "value", b"v", b"\1v"),
        (rpc_pb2.ResponseHeader, "raft_term", 7, b"\7"),
        (rpc_pb2.WatchResponse, "cancel_reason", "r", b"\1r"),
        (log_pb2.Proposal, "id", 7, (7).to_bytes(8, "little")),
    ],
)
def test_tags_match_protobuf(message: Any, name: str, value: object, encoded: bytes) -> None:
    assert message(**{name: value}).SerializeToString() == field_tag(message, name) + encoded


def test_a_true_field_matches_protobuf() -> None:
    assert rpc_pb2.RangeResponse(more=True).SerializeToString() == true_field(rpc_pb2.RangeResponse, "more")


@pytest.mark.parametrize("number", [1, 15, 16, 5000])
def test_a_tag_is_split_into_its_number_and_wire_type(number: int) -> None:
    assert split_tag(decode_varint(tag(number, LENGTH_DELIMITED), 0)[0]) == (number, LENGTH_DELIMITED)
