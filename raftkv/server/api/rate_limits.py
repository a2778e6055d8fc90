"""The interceptor that enforces `--rate-limit`."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from functools import partial
from typing import Any, Self

from raftkv import errors
from raftkv.protocol.overload import RATE_LIMIT_PREFIX
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.api import ReplicaApi
from raftkv.server.api.access import RULES, authenticate, caller
from raftkv.server.config import ConfigError
from raftkv.transport.grpc import Context, FramedMessages, Incoming, Kind, Method, Response, respond_after
from raftkv.transport.grpc.rate_limits import EVERY, Rate, RateExceeded, RateLimiter

EXCLUDED_FROM_TOTAL = ("LeaseKeepAlive", "LeaseRevoke")
"""Methods that do not count towards a limit on all methods, because delaying them would cost clients their leases."""

MAX_WAIT_SECONDS = 30.0
"""Longest wait of a call over the limit. A fleet often shares one user, so its storms reach any limit on that user."""
WATCH_RETRY_SECONDS = 1.0
"""Pause of a Watch request that may not wait in line yet. It is long, so that thousands of such streams cost little."""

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
    """Return the method with an interceptor that delays calls over the rate limit, if a limit applies to the method.

    A call that would wait beyond its deadline or `MAX_WAIT_SECONDS` gets UNAVAILABLE at once. etcd's clients would
    treat RESOURCE_EXHAUSTED as final.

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
    after = _call_after if method.kind is Kind.UNARY else respond_after

    def single(request: bytes, context: Context) -> Any:
        try:
            seconds = _count(rates, name, context)
        except RateExceeded as error:
            raise _refusal(error, context) from None
        if not seconds:
            return handler(request, context)
        return after(partial(rates.wait, seconds, len(request)), partial(handler, request, context))

    def bidi(requests: Incoming, context: Context) -> AsyncIterator[bytes | FramedMessages]:
        counted = _CountedRequests(requests, rates, name, context)
        return respond_after(partial(_authenticate, replica, context), partial(handler, counted, context))

    return method.intercept(unary=single, server_stream=single, bidi=bidi)


async def _call_after(ready: Callable[[], Awaitable[None]], start: Callable[[], Awaitable[Response]]) -> Response:
    await ready()
    return await start()


def _count(rates: RateLimiter, method: str, context: Context) -> float:
    """Count a call towards the limits of its caller, and return the seconds for which it must wait.

    Raises:
        RateExceeded: the call cannot wait that long.
    """
    max_wait_seconds = MAX_WAIT_SECONDS
    if context.deadline is not None:
        max_wait_seconds = min(max_wait_seconds, context.deadline - asyncio.get_running_loop().time())
    return rates.acquire(*_user_and_name(context), method, max_wait_seconds)


def _user_and_name(context: Context) -> tuple[str, str]:
    user = caller(context).user or context.certificate_user
    # Callers without a user name are distinguished by their IP addresses.
    return user, user or context.peer.rpartition(":")[0]


def _refusal(error: RateExceeded, context: Context) -> StatusError:
    rate, (_, name) = error.rate, _user_and_name(context)
    what = "calls" if rate.method == EVERY else f"calls of {rate.method}"
    text = f"{RATE_LIMIT_PREFIX}: {what} of {name} are limited to {rate.per_second:g} a second"
    return StatusError(Code.UNAVAILABLE, f"{text}; try again in {error.seconds:.3f}s")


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

    A Watch request is never refused unless the rate is below one per second. If its stream ended, the client would
    create all its watchers again, and might never finish.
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
                seconds = _count(self._rates, self._method, self._context)
            except RateExceeded as error:
                if self._method != "Watch" or error.rate.per_second < 1:
                    raise _refusal(error, self._context) from None
            else:
                if seconds:
                    await self._rates.wait(seconds, len(request))
                return request
            await asyncio.sleep(WATCH_RETRY_SECONDS)
