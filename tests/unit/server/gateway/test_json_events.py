"""The fast conversion of watch responses equals the general one."""

import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.load.scheduler import Scheduler
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.server.gateway.json_events import CACHE_BYTES, WatchLines, encode_watch_response
from raftkv.server.gateway.json_messages import encode

numbers = st.integers(-(1 << 63), (1 << 63) - 1) | st.just(0)
key_values = st.none() | st.builds(
    kv_pb2.KeyValue,
    **dict.fromkeys(("key", "value"), st.binary(max_size=80)),
    **dict.fromkeys(("create_revision", "mod_revision", "version", "lease"), numbers),
)
events = st.builds(
    kv_pb2.Event, type=st.sampled_from(kv_pb2.Event.EventType.values()), kv=key_values, prev_kv=key_values
)
responses = st.builds(
    rpc_pb2.WatchResponse,
    header=st.none() | st.builds(rpc_pb2.ResponseHeader, revision=numbers, member_id=st.integers(0, (1 << 64) - 1)),
    watch_id=numbers,
    fragment=st.booleans(),
    cancel_reason=st.text(max_size=5),
    events=st.lists(events, max_size=3),
)


@pytest.mark.slow
@given(responses)
def test_both_conversions_agree(response: rpc_pb2.WatchResponse) -> None:
    expected = encode(response)
    assert encode_watch_response(response) == expected


async def test_the_remembered_lines_are_bounded() -> None:
    tracemalloc.start()
    try:
        lines = WatchLines(Scheduler().json_events)
        event = kv_pb2.Event(kv=kv_pb2.KeyValue(value=bytes(100_000)))
        for number in range(100):
            await lines.convert(rpc_pb2.WatchResponse(watch_id=number, events=[event]).SerializeToString())
        assert tracemalloc.get_traced_memory()[0] < 1.25 * CACHE_BYTES
    finally:
        tracemalloc.stop()
