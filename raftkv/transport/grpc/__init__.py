"""gRPC as an ASGI application: framing, status, deadlines, metadata and streams. It does not depend on etcd's API.

`App` takes shortcuts on raftkv's own server (`raftkv.transport.http`). The JSON gateway and the simulation call it
through ASGI alone.
"""

from raftkv.transport.grpc.app import App
from raftkv.transport.grpc.counters import ClientVersionCounter
from raftkv.transport.grpc.framing import ChunkedMessage, FramedMessages, Response
from raftkv.transport.grpc.method import Context, Kind, Method
from raftkv.transport.grpc.multiplexer import Multiplexer
from raftkv.transport.grpc.requests import Incoming, Requests
from raftkv.transport.grpc.responses import close_stream, respond_after
from raftkv.transport.grpc.unary_call import Deferred

__all__ = [
    "App",
    "ChunkedMessage",
    "ClientVersionCounter",
    "Context",
    "Deferred",
    "FramedMessages",
    "Incoming",
    "Kind",
    "Method",
    "Multiplexer",
    "Requests",
    "Response",
    "close_stream",
    "respond_after",
]
