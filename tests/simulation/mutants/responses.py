"""Mutants of responses, which real clients reject although the log and the store are right."""

from typing import Any

from raftkv.pb import rpc_pb2
from raftkv.server.api import kv, range_stream
from raftkv.server.api.keep_alive import KeepAliveStream
from raftkv.server.gateway.json_responses import JsonResponses
from raftkv.simulation.options import RECORDED_SEEDS
from raftkv.transport.grpc.http2_call import Http2Call
from raftkv.transport.grpc.unary_call import UnaryCall
from raftkv.transport.http.stream import Stream
from tests.simulation.mutants.registry import replaces, searched


@searched("I61", seeds=3, faults="crash", seconds=2)
@replaces(Stream, "try_respond")
def unary_call_responds_twice(original: Any) -> Any:
    """The message of a range is sent twice, which gRPC calls a cardinality violation."""

    def try_respond(self: Stream, headers: bytes, body: bytes, trailers: bytes) -> Any:
        return original(self, headers, 2 * body if self.request.path.endswith("/Range") else body, trailers)

    return try_respond


@searched("I61", seeds=5, faults="crash", seconds=4)
@replaces(KeepAliveStream, "_answer_first")
def renewal_names_another_lease(original: Any) -> Any:
    """The right lease is renewed, but its client is not told, and reports it as expired."""

    def answer_first(self: KeepAliveStream) -> None:
        # Of a repeated field, the last value counts.
        self._in_order[0].start += b"\x10\x01"
        original(self)

    return answer_first


@searched("I61", seeds=5, faults="crash", seconds=4)
@replaces(Http2Call, "end")
def stream_ends_without_a_status(original: Any) -> Any:
    """A stream that succeeds has no trailers."""

    async def end(self: Http2Call, error: Any) -> None:
        if error is None and self.request.path.endswith("/LeaseKeepAlive"):
            self.sink.end()
        else:
            await original(self, error)

    return end


@searched("I61", seeds=20, faults="crash", seconds=2, first=RECORDED_SEEDS + 3)
@replaces(JsonResponses, "_send_lines")
def json_line_is_repeated(original: Any) -> Any:
    """A stream of the JSON gateway sends its first line twice."""
    return lambda self, lines: original(self, lines if self._started else [*lines[:1], *lines])


@searched("I11", seeds=20, faults="crash", first=RECORDED_SEEDS + 1)
@replaces(range_stream, "RangeStream")
def range_stream_ignores_its_revision(original: Any) -> Any:
    """A streamed range is read at the current revision instead of the requested one."""

    def create(store: Any, request: Any, max_bytes: int) -> Any:
        request.revision = 0
        return original(store, request, max_bytes)

    return create


@searched("I11", seeds=100, first=RECORDED_SEEDS + 1094)
@replaces(kv, "range_stream")
def range_stream_names_a_later_revision(original: Any) -> Any:
    """The header of a streamed range has the revision at its end, instead of the one that was read."""

    async def stream(replica: Any, *arguments: Any, max_bytes: int) -> Any:
        async for part in original(replica, *arguments, max_bytes=max_bytes):
            response = rpc_pb2.RangeStreamResponse.FromString(part)
            if response.range_response.HasField("header"):
                response.range_response.header.revision = replica.state.store.revision
            yield response.SerializeToString()

    return stream


@searched("I59", seeds=20, faults="crash", seconds=2, first=RECORDED_SEEDS + 4)
@replaces(UnaryCall, "_end")
def split_request_stays_an_open_stream(original: Any) -> Any:
    """A call whose request has arrived in parts is still counted after its end."""

    def end(self: UnaryCall, *arguments: Any) -> None:
        self._is_stream = False
        original(self, *arguments)

    return end
