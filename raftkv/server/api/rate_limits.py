"""The interceptor that enforces `--rate-limit`."""

from collections.abc import AsyncIterator, Callable, Iterable
from functools import partial
from typing import Any, Self

from raftkv import errors
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.api import ReplicaApi
from raftkv.server.api.access import RULES, authenticate, caller
from raftkv.server.config import ConfigError
from raftkv.transport.grpc import Context, FramedMessages, Incoming, Method, respond_after
from raftkv.transport.grpc.rate_limits import EVERY, Rate, RateExceeded, RateLimiter

EXCLUDED_FROM_TOTAL = ("LeaseKeepAlive", "LeaseRevoke")
"""Methods that do not count towards a limit on all methods, because delaying them would cost clients their leases."""

URGENT = (
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/etcdserverpb.Lease/LeaseRevoke",
    "/grpc.health.v1.Health/Check",
)
"""Small calls that are accepted even when the in-flight limits are reached.

Without them, clients lose their leases and load balancers their targets.
"""


def check_rate_limits(rates: Iterable[Rate]) -> None:
    """Raise ConfigError if a limit names a method that does not exist."""
    known = {path.rpartition("/")[2] for path in RULES}
    for rate in rates:
        if rate.method not in known and rate.method != EVERY:
            names = "methods are named as in the API: Put, Range, Txn, …"
            raise ConfigError(f"--rate-limit: there is no method {rate.method}; {names}")


def with_rate_limit(replica: ReplicaApi, path: str, method: Method, rates: RateLimiter) -> Method:
    """Return the method with an interceptor that refuses calls over the rate limit, if a limit applies to the method.

    Limits apply to users, so the access checks must run first. In a bidirectional stream, each request counts as a
    call, but opening the stream does not.

    Args:
        replica: authenticates the callers of bidirectional streams.
        path: the gRPC path. Limits name its last part.
        method: the method to wrap.
        rates: the limiter that all methods share.
    """
    name = path.rpartition("/")[2]
    if not rates.applies_to(name):
        return method
    handler = method.handler

    def single(request: bytes, context: Context) -> Any:
        count(rates, name, context)
        return handler(request, context)

    def bidi(requests: Incoming, context: Context) -> AsyncIterator[bytes | FramedMessages]:
        counted = _CountedRequests(requests, lambda: count(rates, name, context))
        return respond_after(partial(_authenticate, replica, context), partial(handler, counted, context))

    return method.intercept(unary=single, server_stream=single, bidi=bidi)


def count(rates: RateLimiter, method: str, context: Context) -> None:
    """Count a call towards the limits of its caller.

    Raises:
        StatusError: RESOURCE_EXHAUSTED if the call exceeds a limit.
    """
    user = caller(context).user or context.certificate_user
    # Callers without a user name are distinguished by their IP addresses.
    name = user or context.peer.rpartition(":")[0]
    try:
        rates.acquire(user, name, method)
    except RateExceeded as error:
        rate = error.rate
        what = "calls" if rate.method == EVERY else f"calls of {rate.method}"
        text = f"raftkv: rate limit exceeded: {what} of {name} are limited to {rate.per_second:g} a second"
        raise StatusError(Code.RESOURCE_EXHAUSTED, f"{text}; try again in {error.seconds:.3f}s") from None


async def _authenticate(replica: ReplicaApi, context: Context) -> None:
    """Authenticate the caller of a stream if possible.

    The handler refuses unauthenticated callers, request by request.
    """
    if replica.state.auth.enabled:
        try:
            await authenticate(replica, context)
        except errors.EtcdError:
            context.caller = None


class _CountedRequests:
    """The requests of a stream, with a callback for each."""

    def __init__(self, requests: Incoming, on_request: Callable[[], None]) -> None:
        self._requests = requests
        self._on_request = on_request

    def available(self) -> bool:
        return self._requests.available()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        request = await anext(self._requests)
        self._on_request()
        return request
