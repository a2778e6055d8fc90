"""gRPC as an ASGI application: framing, status, deadlines, metadata and streams. It does not depend on etcd's API.

`App` takes shortcuts on raftkv's own server (`raftkv.http`). The JSON gateway and the simulation call it through ASGI
alone.
"""

from raftkv.rpc.app import App
from raftkv.rpc.counters import ClientVersionCounter
from raftkv.rpc.framing import ChunkedMessage, FramedMessages, Response
from raftkv.rpc.method import Context, Kind, Method
from raftkv.rpc.multiplexer import Multiplexer
from raftkv.rpc.requests import Incoming, Requests
from raftkv.rpc.responses import close_stream, respond_after
from raftkv.rpc.unary_call import Deferred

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
