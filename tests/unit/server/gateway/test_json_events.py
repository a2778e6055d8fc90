"""The cache of converted watch responses."""

import tracemalloc

from raftkv.load.scheduler import Scheduler
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.server.gateway.json_events import CACHE_BYTES, WatchLines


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
