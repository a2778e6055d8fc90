"""The interceptor that enforces `--rate-limit`."""

import asyncio
from collections.abc import AsyncIterator, Iterable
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

TEMPORARY_REFUSAL = ("Authenticate", "Watch")
"""Methods that are refused with UNAVAILABLE, because etcd's Go client gives up its watches after RESOURCE_EXHAUSTED."""
WATCH_WAIT_SECONDS = 1.0
"""Pause of a Watch request over the limit. It is long, so that thousands of waiting streams cost little."""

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
        try:
            _count(rates, name, context)
        except RateExceeded as error:
            raise _refusal(error, name, context) from None
        return handler(request, context)

    def bidi(requests: Incoming, context: Context) -> AsyncIterator[bytes | FramedMessages]:
        counted = _CountedRequests(requests, rates, name, context)
        return respond_after(partial(_authenticate, replica, context), partial(handler, counted, context))

    return method.intercept(unary=single, server_stream=single, bidi=bidi)


def _count(rates: RateLimiter, method: str, context: Context) -> None:
    """Count a call towards the limits of its caller.

    Raises:
        RateExceeded: the call exceeds a limit.
    """
    rates.acquire(*_user_and_name(context), method)


def _user_and_name(context: Context) -> tuple[str, str]:
    user = caller(context).user or context.certificate_user
    # Callers without a user name are distinguished by their IP addresses.
    return user, user or context.peer.rpartition(":")[0]


def _refusal(error: RateExceeded, method: str, context: Context) -> StatusError:
    rate, (_, name) = error.rate, _user_and_name(context)
    what = "calls" if rate.method == EVERY else f"calls of {rate.method}"
    text = f"raftkv: rate limit exceeded: {what} of {name} are limited to {rate.per_second:g} a second"
    code = Code.UNAVAILABLE if method in TEMPORARY_REFUSAL else Code.RESOURCE_EXHAUSTED
    return StatusError(code, f"{text}; try again in {error.seconds:.3f}s")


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
    """The requests of a stream, each of which counts as a call.

    A Watch request waits unless the rate is below one per second. If its stream ended instead, the client would create
    all its watchers again, and would never finish if it has more of them than a burst allows.
    """

    def __init__(self, requests: Incoming, rates: RateLimiter, method: str, context: Context) -> None:
        self._requests = requests
        self._rates = rates
        self._method = method
        self._context = context

    def available(self) -> bool:
        return self._requests.available()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        request = await anext(self._requests)
        while True:
            try:
                _count(self._rates, self._method, self._context)
            except RateExceeded as error:
                if self._method != "Watch" or error.rate.per_second < 1:
                    raise _refusal(error, self._method, self._context) from None
            else:
                return request
            await asyncio.sleep(WATCH_WAIT_SECONDS)
