"""gRPC as an ASGI application: framing, status, deadlines, metadata and streams. It does not depend on etcd's API.

For speed, `App` bypasses parts of ASGI on raftkv's own server (`raftkv.transport.http`). The JSON gateway calls it
through ASGI alone.

In reading order:

    method, framing             handlers and their context, and gRPC's wire format
    app, multiplexer            the dispatch of calls, and a port shared with other HTTP requests
    unary_call, responses       unary calls, and the sending of responses and statuses
    requests, stream_responses  the two directions of a streaming call
    sink                        where a stream writes, whichever protocol carries it
    waiter                      wakes the task of a stream
    cancellation                deadlines and disconnected clients
    inflight                    the time in which a request must arrive
    counters, timing            metrics
    health, reflection          gRPC's standard services
"""

from raftkv.transport.grpc.app import App
from raftkv.transport.grpc.counters import ClientVersionCounter
from raftkv.transport.grpc.framing import ChunkedMessage, Response
from raftkv.transport.grpc.method import Context, Kind, Method
from raftkv.transport.grpc.multiplexer import Multiplexer
from raftkv.transport.grpc.requests import Requests
from raftkv.transport.grpc.responses import close_stream, respond_after, without_messages
from raftkv.transport.grpc.unary_call import Deferred

__all__ = [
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
