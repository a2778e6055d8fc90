"""gRPC: framing, status, deadlines, metadata and streams. It does not depend on etcd's API.

In reading order:

    method, framing             handlers and their context, and gRPC's wire format
    multiplexer                 separates gRPC calls from the other requests of a port
    call, http2_call            the interface of a call, and its implementation on an HTTP/2 stream
    app, unary_call             the start of every call, and the life of a unary one
    requests, request_reader    the requests of a streaming call
    stream_responses            its responses
    responses                   helpers for the handlers that yield their responses
    waiter                      wakes the task of a stream
    cancellation                deadlines and disconnected clients
    timeouts                    the time in which a request must arrive
    counters                    metrics
    health, reflection          gRPC's standard services
"""

from raftkv.transport.grpc.app import App
from raftkv.transport.grpc.counters import ClientVersionCounter
from raftkv.transport.grpc.framing import ChunkedMessage, Response
from raftkv.transport.grpc.method import Context, Kind, Method
from raftkv.transport.grpc.multiplexer import Admission, Multiplexer
from raftkv.transport.grpc.requests import Requests
from raftkv.transport.grpc.responses import close_stream, respond_after, without_messages
from raftkv.transport.grpc.unary_call import Deferred

__all__ = [
    "Admission",
    "App",
    "ChunkedMessage",
    "ClientVersionCounter",
    "Context",
    "Deferred",
    "Kind",
    "Method",
    "Multiplexer",
    "Requests",
    "Response",
    "close_stream",
    "respond_after",
    "without_messages",
]
