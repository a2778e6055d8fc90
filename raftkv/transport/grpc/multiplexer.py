"""gRPC and other HTTP requests on one port."""

import re
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from raftkv.load.allocations import Allocation
from raftkv.load.policy import STREAM_BYTES, Priority
from raftkv.protocol.status import StatusError
from raftkv.transport.grpc.app import App
from raftkv.transport.grpc.http2_call import Http2Call
from raftkv.transport.http.exchange import TEXT, Exchange, Work, respond
from raftkv.transport.http.stream import Stream
from raftkv.transport.http.websocket import WebSocket

_GRPC_TYPE: Final = re.compile(rb"application/grpc(?![^+; ])", re.IGNORECASE)


class Admission(NamedTuple):
    """What the port has counted for a request that is not a gRPC call."""

    allocation: Allocation
    is_stream: bool
    """Whether it counts as an open stream: it is a WebSocket, or its body was still arriving."""


type HttpHandler = Callable[[Exchange, Admission], Awaitable[None]]


class Multiplexer:
    """The `Application` of a member's port. It passes gRPC calls to `grpc`, and all other requests to `http`."""

    def __init__(self, grpc: App, http: HttpHandler, *, only_http: bool = False) -> None:
        """With `only_http`, `http` gets gRPC calls too. In any case, `grpc` has the port's load and priorities."""
        self._grpc = grpc
        self._http = http
        self._only_http = only_http

    def start(self, exchange: Exchange) -> Work | None:
        """Start a request, and return its coroutine if it needs a task."""
        request = exchange.request
        content_type = request.fields.get(b"content-type", b"")
        is_grpc = content_type == b"application/grpc" or _GRPC_TYPE.match(content_type) is not None
        if is_grpc and request.method == "POST" and isinstance(exchange, Stream) and not self._only_http:
            return self._grpc.start(Http2Call(exchange))
        if self._only_http or isinstance(exchange, WebSocket) or not (is_grpc or request.path in self._grpc.methods):
            return self._pass_on(exchange)
        return _refuse(exchange, content_type, is_grpc)

    def stop_streams(self) -> None:
        """End the streaming calls, including those of the JSON gateway."""
        self._grpc.stop_streams()

    async def _pass_on(self, exchange: Exchange) -> None:
        load, is_stream = self._grpc.load, not exchange.request_ended
        allocation = self._grpc.allocation(exchange.request, Priority.SMALL, lasts=is_stream)
        load.streams += is_stream
        try:
            await allocation.acquire(STREAM_BYTES)
        except StatusError:
            # Send no body, because it could wait for the client's flow-control window.
            respond(exchange, 503, b"", TEXT)
        else:
            await self._http(exchange, Admission(allocation, is_stream))
        finally:
            load.streams -= is_stream
            allocation.release()


async def _refuse(exchange: Exchange, content_type: bytes, is_grpc: bool) -> None:
    """Answer a request that has the path of a method or gRPC's content type, but is not a gRPC call."""
    if exchange.request.method != "POST":
        respond(exchange, 405, b"gRPC calls are POST requests\n", (*TEXT, (b"allow", b"POST")))
    elif is_grpc:
        respond(exchange, 400, b"gRPC needs HTTP/2\n", TEXT)
    else:
        respond(exchange, 415, b'invalid gRPC request content-type "' + content_type + b'"\n', TEXT)
