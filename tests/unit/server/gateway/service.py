"""A gRPC service for tests of the JSON gateway."""

import asyncio
from collections.abc import AsyncIterator

from raftkv import errors
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.server.gateway.json_gateway import Gateway
from raftkv.transport.grpc import App, Context, Method, Multiplexer
from raftkv.transport.http import ServerLoad
from tests.support.serving import grpc_app

LIMIT = 1000


class Service:
    """Handlers that return their requests. `ended` is set when a watch is cancelled."""

    limit = LIMIT

    def __init__(self) -> None:
        self.context: Context | None = None
        self.ended = asyncio.Event()

    async def range(self, request: bytes, context: Context) -> bytes:
        self.context = context
        wanted = rpc_pb2.RangeRequest.FromString(request)
        if wanted.key == b"refuse":
            raise StatusError(Code(wanted.limit), "100 % nö\n")
        if wanted.key == b"wait":
            await asyncio.Event().wait()
        response = rpc_pb2.RangeResponse(count=len(wanted.key))
        response.kvs.extend(kv_pb2.KeyValue(key=b"k", lease=number) for number in range(wanted.limit))
        return response.SerializeToString()

    async def watch(self, requests: AsyncIterator[bytes], context: Context) -> AsyncIterator[bytes]:
        try:
            async for request in requests:
                wanted = rpc_pb2.WatchRequest.FromString(request)
                if wanted.HasField("cancel_request"):
                    raise errors.Compacted
                yield rpc_pb2.WatchResponse(watch_id=wanted.create_request.watch_id, created=True).SerializeToString()
            await asyncio.Event().wait()
        finally:
            self.ended.set()

    async def keep_alive(self, requests: AsyncIterator[bytes], context: Context) -> AsyncIterator[bytes]:
        async for request in requests:
            wanted = rpc_pb2.LeaseKeepAliveRequest.FromString(request)
            yield rpc_pb2.LeaseKeepAliveResponse(ID=wanted.ID).SerializeToString()

    async def snapshot(self, request: bytes, context: Context) -> AsyncIterator[bytes]:
        yield rpc_pb2.SnapshotResponse(remaining_bytes=1).SerializeToString()
        yield rpc_pb2.SnapshotResponse().SerializeToString()

    def app(self, load: ServerLoad | None = None) -> App:
        return grpc_app(
            {
                "/etcdserverpb.KV/Range": Method.unary(self.range),
                "/etcdserverpb.Watch/Watch": Method.bidi(self.watch),
                "/etcdserverpb.Lease/LeaseKeepAlive": Method.bidi(self.keep_alive),
                "/etcdserverpb.Maintenance/Snapshot": Method.server_stream(self.snapshot),
            },
            max_receive_bytes=self.limit,
            load=load,
        )


def port(app: App, max_receive_bytes: int = LIMIT) -> Multiplexer:
    """Return the application of a port that has only gRPC and the gateway."""
    return Multiplexer(app, Gateway(app, max_receive_bytes=max_receive_bytes))
