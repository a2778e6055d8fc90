"""How calls are assigned to the rate limits of callers."""

import asyncio
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import cast

import pytest

from raftkv import errors
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.api import ReplicaApi
from raftkv.server.api.rate_limits import with_rate_limit
from raftkv.store.auth import Caller
from raftkv.transport.grpc import Context, Method
from raftkv.transport.grpc.rate_limits import MAX_WAITING_BYTES, RateLimiter, parse_rate
from tests.support.replica.alone import in_virtual_time

PUT = "/etcdserverpb.KV/Put"


async def handler(request: bytes, context: Context) -> bytes:
    return b"done"


def context(address: str, *, user: str = "", certificate: str = "") -> Context:
    made = Context([], (address, 5), None, certificate)
    made.caller = Caller(user, 1) if user else None
    return made


def test_callers_are_identified_by_user_then_certificate_then_address() -> None:
    rates = RateLimiter([parse_rate("*=1e-6:1")], lambda: 0.0)
    method = with_rate_limit(cast(ReplicaApi, None), PUT, Method.unary(handler), rates)

    async def call(context: Context) -> bool:
        try:
            return bool(await method.handler(b"", context) == b"done")
        except StatusError as error:
            assert error.code is Code.UNAVAILABLE
            return False

    async def scenario() -> None:
        for first, second in (
            (context("10.0.0.1", user="ann"), context("10.0.0.2", user="ann", certificate="x")),
            (context("10.0.0.1", certificate="bob"), context("10.0.0.3", certificate="bob")),
            (context("10.0.0.1"), context("10.0.0.1")),
            (context("::1"), context("::1")),
            (context("10.0.0.4"), Context([], ("10.0.0.4", 6), None, "")),
        ):
            assert await call(first)
            assert not await call(second)
        assert await call(context("10.0.0.2"))

    asyncio.run(scenario())


def test_a_method_without_a_limit_is_returned_unchanged() -> None:
    method = Method.unary(handler)
    for path, rule in ((PUT, "*/Range=1"), ("/etcdserverpb.Lease/LeaseRevoke", "*=1")):
        rates = RateLimiter([parse_rate(rule)], lambda: 0.0, ("LeaseRevoke",))
        assert with_rate_limit(cast(ReplicaApi, None), path, method, rates) is method


def test_a_call_with_streamed_responses_counts_once() -> None:
    async def answers(request: bytes, context: Context) -> AsyncIterator[bytes]:
        yield b"1"
        yield b"2"

    rates = RateLimiter([parse_rate("*=1e-6:1")], lambda: 0.0)
    method = with_rate_limit(
        cast(ReplicaApi, None), "/etcdserverpb.KV/RangeStream", Method.server_stream(answers), rates
    )

    async def scenario() -> None:
        assert [one async for one in method.handler(b"", context("h"))] == [b"1", b"2"]
        with pytest.raises(StatusError):
            method.handler(b"", context("h"))

    asyncio.run(scenario())


@pytest.mark.parametrize("known", [True, False])
def test_each_request_of_a_stream_counts_for_its_user_or_address(known: bool) -> None:
    """The handler refuses unauthenticated callers. Until then, their requests count for their address."""

    class Authority:
        async def identify(self, metadata: object, certificate_user: str) -> Caller:
            if not known:
                raise errors.InvalidAuthToken
            return Caller("ann", 1)

    async def each(requests: AsyncIterator[bytes], context: Context) -> AsyncIterator[bytes]:
        async for request in requests:
            yield request

    async def requests() -> AsyncIterator[bytes]:
        for _ in range(5):
            yield b"x"

    async def scenario() -> None:
        replica = SimpleNamespace(state=SimpleNamespace(auth=SimpleNamespace(enabled=True)), authenticator=Authority())
        rates = RateLimiter([parse_rate("*=1e-6:2")], lambda: 0.0)
        method = with_rate_limit(cast(ReplicaApi, replica), "/etcdserverpb.Watch/Watch", Method.bidi(each), rates)
        answers = method.handler(requests(), context("10.0.0.1"))
        assert [await anext(answers), await anext(answers)] == [b"x", b"x"]
        with pytest.raises(StatusError, match="of ann are" if known else "of 10.0.0.1 are"):
            await anext(answers)

    asyncio.run(scenario())


@in_virtual_time
async def test_a_stream_can_create_more_watchers_than_a_burst_allows() -> None:
    async def each(requests: AsyncIterator[bytes], context: Context) -> AsyncIterator[bytes]:
        async for request in requests:
            yield request

    async def requests() -> AsyncIterator[bytes]:
        for _ in range(5):
            yield b"x"

    clock = asyncio.get_running_loop().time
    replica = SimpleNamespace(state=SimpleNamespace(auth=SimpleNamespace(enabled=False)))
    rates, start = RateLimiter([parse_rate("*=3:2")], clock), clock()
    method = with_rate_limit(cast(ReplicaApi, replica), "/etcdserverpb.Watch/Watch", Method.bidi(each), rates)
    assert [round(3 * (clock() - start)) async for _ in method.handler(requests(), context("h"))] == [0, 0, 1, 2, 3]


async def served_after(method: Method, request: bytes = b"", timeout_seconds: float | None = None) -> float | None:
    """Return the seconds until a call is answered, or None if it is refused at once."""
    clock = asyncio.get_running_loop().time
    start = clock()
    call = Context([], ("h", 5), None if timeout_seconds is None else start + timeout_seconds)
    try:
        answer = method.handler(request, call)
    except StatusError:
        return None
    assert await answer == b"done"
    return round(clock() - start, 3)


def limited_put(rule: str) -> Method:
    rates = RateLimiter([parse_rate(rule)], asyncio.get_running_loop().time)
    return with_rate_limit(cast(ReplicaApi, None), PUT, Method.unary(handler), rates)


@in_virtual_time
async def test_calls_wait_in_order_unless_that_would_take_too_long() -> None:
    method = limited_put("*=0.125:1")
    timeouts = [1, 9, 15, None, 600, 600]
    waits = await asyncio.gather(*(served_after(method, timeout_seconds=timeout) for timeout in timeouts))
    assert waits == [0, 8, None, 16, 24, None]


@in_virtual_time
async def test_the_memory_of_waiting_calls_is_limited() -> None:
    method, large = limited_put("*=1"), bytes(MAX_WAITING_BYTES // 2)
    for _ in range(2):
        assert await asyncio.gather(*(served_after(method, large) for _ in range(4))) == [0, 1, 2, None]
        await asyncio.sleep(2)


def test_client_streams_cannot_be_limited() -> None:
    rates = RateLimiter([parse_rate("*=1")], lambda: 0.0)
    with pytest.raises(RuntimeError, match="no interceptor for handler, a client stream method"):
        with_rate_limit(cast(ReplicaApi, None), PUT, Method.client_stream(handler), rates)
