"""Limits on the bytes of all calls in flight, and on the time that a request message may take to arrive."""

import asyncio
import contextlib
from collections.abc import Awaitable
from dataclasses import dataclass
from typing import TypeVar

from raftkv.protocol.overload import Overloaded
from raftkv.protocol.status import Code, StatusError
from raftkv.transport.http.asgi import Receive
from raftkv.transport.http.limits import ServerLoad
from raftkv.transport.http.stream import Stream
from raftkv.transport.http.unread_responses import UNREAD_STREAM_BYTES

BODY_SECONDS = 60.0
"""Maximum time from the first to the last byte of a message."""
CALL_BYTES = 4 << 10
"""Estimated memory of a unary call that waits, without its messages."""
MAX_DISCARDED_BYTES = 1 << 20
LARGE_REQUEST_BYTES = 256 << 10
"""Size above which a request is refused while memory is short. It counts once, but is copied several times."""

T = TypeVar("T")


@dataclass(slots=True)
class ByteReservation:
    """The bytes in flight that belong to one call."""

    _load: ServerLoad
    bytes: int = 0

    def resize(self, size: int) -> None:
        """Change the reservation to `size` bytes; 0 releases it.

        Raises:
            Overloaded: the limit is exceeded, or the request becomes large while memory is short.
        """
        more = size - self.bytes
        self.bytes = size
        if more <= 0:
            self._load.memory.release(-more)
            return
        self._load.memory.reserve(more)
        exceeded = self._load.memory.used_bytes > self._load.memory.max_bytes and self._load.memory.used_bytes > size
        if exceeded or (size - more <= LARGE_REQUEST_BYTES < size and self._load.congestion.memory_is_short()):
            self._load.refused_calls += 1
            raise inflight_bytes_exceeded()


def check_response_fits(load: ServerLoad, size: int) -> None:
    """Raise UNAVAILABLE if a large response would exceed the limit. Any size is allowed while less than an
    eighth of the limit is in flight."""
    if load.memory.used_bytes + size > load.memory.max_bytes and load.memory.used_bytes > load.memory.max_bytes >> 3:
        raise no_room(load)


def has_room(load: ServerLoad, size: int, others: int) -> bool:
    """Return whether a response may be assembled while `others` bytes are in flight.

    This is stricter than `check_response_fits`: it leaves an eighth of the limit to requests, so that writes continue.
    """
    eighth = load.memory.max_bytes >> 3
    return others + size <= load.memory.max_bytes - eighth or others <= eighth


def response_too_large(load: ServerLoad, size: int) -> StatusError:
    """Count a response that needs more than `ServerLoad.max_response_bytes`, and return its status."""
    load.refused_calls += 1
    return StatusError(
        Code.RESOURCE_EXHAUSTED,
        f"raftkv: the response needs at least {size} bytes of memory, but this member allows "
        f"{load.max_response_bytes}: read the keys in pages with a limit, delete smaller ranges with prev_kv, or "
        "raise the member's memory limit. The request has had no effect",
    )


def check_response_may_wait(load: ServerLoad, size: int, stream: Stream) -> None:
    """Raise UNAVAILABLE if a response is not small and would have to wait for its client. Call it at the limit.

    Otherwise the connection might be closed, which would end its other calls too.
    """
    if size > UNREAD_STREAM_BYTES and size > stream.available_window():
        raise no_room(load)


def no_room(load: ServerLoad) -> StatusError:
    """Count a refused response, and return its status. It is not `Overloaded`, because the handler has run."""
    load.refused_calls += 1
    return StatusError(Code.UNAVAILABLE, "raftkv: the response would exceed the limit of bytes in flight")


def inflight_bytes_exceeded() -> StatusError:
    """Return the status for a call that is refused at the limit on bytes in flight."""
    return Overloaded("bytes of requests and responses are in flight")


def too_many_streams() -> StatusError:
    """Return the status for a call that is refused at the limit on open streams."""
    return Overloaded("streams are open")


def body_deadline() -> float:
    """Return the loop time by which a message that starts to arrive now must be complete."""
    return asyncio.get_running_loop().time() + BODY_SECONDS


async def within(seconds: float, work: Awaitable[T]) -> T:
    """Wait up to `seconds` for `work`. This replaces `asyncio.timeout` in compiled modules, which cannot use
    `async with`.

    Raises:
        TimeoutError: the work does not finish in time.
    """
    async with asyncio.timeout(seconds):
        return await work


async def in_time(deadline: float, part: Awaitable[T]) -> T:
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


def with_body_deadline(receive: Receive) -> Receive:
    """Limit the time in which the body of a unary request must arrive."""
    deadline = body_deadline()
    return lambda: in_time(deadline, receive())


async def discard_body(receive: Receive) -> None:
    """Read and discard a request, up to a limit, because clients treat an early response as an error."""
    deadline, size, more = body_deadline(), 0, True
    with contextlib.suppress(StatusError):
        while more and size < MAX_DISCARDED_BYTES:
            event = await in_time(deadline, receive())
            size += len(event.get("body", b""))
            more = event.get("more_body", False)
