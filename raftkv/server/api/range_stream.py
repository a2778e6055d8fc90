"""KV.RangeStream. It is apart from `raftkv.server.api.kv` because mypyc cannot compile asynchronous generators."""

from collections.abc import AsyncIterator
from typing import Final

from raftkv.pb import rpc_pb2
from raftkv.protocol.wire import bytes_field, field_tag
from raftkv.replica.api import ReplicaApi
from raftkv.server.interceptors.access import caller, check_auth_is_on
from raftkv.store.mvcc import RangeStream
from raftkv.store.mvcc.interval import interval
from raftkv.transport.grpc import Context

_STREAM_RANGE_RESPONSE: Final = field_tag(rpc_pb2.RangeStreamResponse, "range_response")


async def range_stream(
    replica: ReplicaApi, wanted: rpc_pb2.RangeRequest, context: Context, *, max_bytes: int
) -> AsyncIterator[bytes]:
    """Yield the encoded RangeStreamResponses for a range, all at the same revision.

    Args:
        wanted: the validated request.
        context: the call, whose caller needs read permission for the range until the last response.
        max_bytes: the limit on the keys and values in one response.
    """
    if not wanted.serializable:
        await replica.consensus.linearizable()
    if replica.state.auth.enabled:
        replica.state.authorizer.check_range(caller(context), wanted)
    header = replica.status.header()
    stream = RangeStream(replica.state.store, wanted, max_bytes)
    while True:
        part = await replica.scheduler.run(stream.next_part, context.allocation)
        check_auth_is_on(replica, context)
        if replica.state.auth.enabled:
            replica.state.auth.recheck_read(caller(context).user, interval(wanted.key, wanted.range_end))
        if part.last:
            break
        yield bytes_field(_STREAM_RANGE_RESPONSE, part.body)
    yield bytes_field(_STREAM_RANGE_RESPONSE, header + part.body)
