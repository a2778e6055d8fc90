"""The standard health service grpc.health.v1, for the whole server (the empty service name)."""

from collections.abc import AsyncIterator, Awaitable, Callable

from raftkv.pb import health_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.transport.grpc.framing import decode
from raftkv.transport.grpc.method import Context, Handler, Kind, Method

_Response = health_pb2.HealthCheckResponse
_PREFIX = "/grpc.health.v1.Health/"
KINDS = {_PREFIX + "Check": Kind.UNARY, _PREFIX + "List": Kind.UNARY, _PREFIX + "Watch": Kind.SERVER_STREAM}
"""The kind of each method, by path."""


def methods(serving: Callable[[], bool], until: Callable[[Callable[[], bool]], Awaitable[object]]) -> dict[str, Method]:
    """Return the methods of the service.

    `serving` returns whether the server can handle calls now, and `until` waits until a condition on that holds.
    """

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

        def has_changed() -> bool:
            return known and state() != sent

        while True:
            sent: _Response.ServingStatus = state() if known else _Response.SERVICE_UNKNOWN
            yield _Response(status=sent).SerializeToString()
            await until(has_changed)

    handlers: dict[str, Handler] = {"Check": check, "List": list_all, "Watch": watch}
    return {path: Method(kind, handlers[path.removeprefix(_PREFIX)]) for path, kind in KINDS.items()}
