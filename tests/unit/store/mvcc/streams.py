"""Reads the parts of a streamed range without an event loop."""

from collections.abc import Iterator

from raftkv.load.tasks import finish
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.mvcc import RangePart, RangeStream, Store


def stream_parts(store: Store, request: pb.RangeRequest, max_bytes: int) -> Iterator[RangePart]:
    """Start a stream now, and read each part when it is requested."""
    return _parts(RangeStream(store, request, max_bytes))


def _parts(stream: RangeStream) -> Iterator[RangePart]:
    while not (part := finish(stream.next_part())).last:
        yield part
    yield part
