"""The standard health service grpc.health.v1, for the whole server (the empty service name)."""

import asyncio
from collections.abc import AsyncIterator, Callable

from raftkv.pb import health_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.transport.grpc.framing import decode
from raftkv.transport.grpc.method import Context, Method

_Response = health_pb2.HealthCheckResponse
POLL_SECONDS = 1.0


def methods(serving: Callable[[], bool]) -> dict[str, Method]:
    """Return the methods of the service; `serving` returns whether the server can handle calls now."""

    def state() -> _Response.ServingStatus:
        return _Response.SERVING if serving() else _Response.NOT_SERVING

    async def check(request: bytes, context: Context) -> bytes:
        if decode(health_pb2.HealthCheckRequest, request).service:
            raise StatusError(Code.NOT_FOUND, "unknown service")
        return _Response(status=state()).SerializeToString()

    async def list_all(request: bytes, context: Context) -> bytes:
        return health_pb2.HealthListResponse(statuses={"": _Response(status=state())}).SerializeToString()

    async def watch(request: bytes, context: Context) -> AsyncIterator[bytes]:
        known = not decode(health_pb2.HealthCheckRequest, request).service
        last = None
        while True:
            current = state() if known else _Response.SERVICE_UNKNOWN
            if current != last:
                last = current
                yield _Response(status=current).SerializeToString()
            await asyncio.sleep(POLL_SECONDS)

    prefix = "/grpc.health.v1.Health/"
    return {
        prefix + "Check": Method.unary(check),
        prefix + "List": Method.unary(list_all),
        prefix + "Watch": Method.server_stream(watch),
    }
