"""The time that a request message may take to arrive."""

import asyncio
import contextlib
from collections.abc import Awaitable

from raftkv.load.policy import BODY_SECONDS
from raftkv.protocol.status import Code, StatusError
from raftkv.transport.http.exchange import Exchange

MAX_DISCARDED_BYTES = 1 << 20


def body_deadline() -> float:
    """Return the loop time by which a message that starts to arrive now must be complete."""
    return asyncio.get_running_loop().time() + BODY_SECONDS


async def within[T](seconds: float, work: Awaitable[T]) -> T:
    """Wait up to `seconds` for `work`. This replaces `asyncio.timeout` in compiled modules, which cannot use
    `async with`.

    Raises:
        TimeoutError: the work does not finish in time.
    """
    async with asyncio.timeout(seconds):
        return await work


async def in_time[T](deadline: float, part: Awaitable[T]) -> T:
    """Wait for a part of a request message until `deadline` (loop time, seconds).

    Raises:
        StatusError: DEADLINE_EXCEEDED if the message is not complete in time.
    """
    try:
        async with asyncio.timeout_at(deadline):
            return await part
    except TimeoutError:
        text = f"raftkv: the request was not complete within {BODY_SECONDS:g}s"
        raise StatusError(Code.DEADLINE_EXCEEDED, text) from None


async def discard_body(exchange: Exchange) -> None:
    """Read and discard a request, up to a limit, because clients treat an early response as an error."""
    deadline, size, more = body_deadline(), 0, True
    with contextlib.suppress(StatusError):
        while more and size < MAX_DISCARDED_BYTES:
            size += len(await in_time(deadline, exchange.read()))
            more = not exchange.request_ended
