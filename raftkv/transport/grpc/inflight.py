"""The memory of calls, for which they may have to wait, and the time that a request message may take to arrive."""

import asyncio
import contextlib
from collections.abc import Awaitable
from typing import TypeVar

from raftkv.load.accounts import Account, Priority, Trust
from raftkv.load.policy import SMALL_BYTES, WAIT_SECONDS
from raftkv.load.waiting import wait_for_room
from raftkv.load.waiting_calls import Queue
from raftkv.protocol.overload import Overloaded
from raftkv.protocol.status import Code, StatusError
from raftkv.transport.http.asgi import Receive
from raftkv.transport.http.limits import ServerLoad

BODY_SECONDS = 60.0
"""Maximum time from the first to the last byte of a message."""
CALL_BYTES = 4 << 10
"""Estimated memory of a unary call that waits, without its messages."""
MAX_DISCARDED_BYTES = 1 << 20
STREAM_BYTES = 16 << 10
"""Estimated memory of a call or an HTTP request that has a task, without its messages."""
_GATHER_SECONDS = 0.05
"""Minimum time between two attempts of a call, because a busy member releases memory all the time."""

T = TypeVar("T")


class ByteReservation:
    """The memory of one call, in the account of its connection."""

    __slots__ = ("_lasting_bytes", "_lasts", "_load", "_priority", "_spare_bytes", "account", "bytes", "small_bytes")

    def __init__(self, load: ServerLoad, account: Account, priority: Priority = Priority.SMALL) -> None:
        """`priority` applies while the reservation is small. `load` counts refusals."""
        self._load = load
        self.account = account
        self._priority = priority
        self._lasts = False
        self._lasting_bytes = 0
        self._spare_bytes = 0
        self.bytes = 0
        self.small_bytes = SMALL_BYTES
        """Size up to which the reservation is small."""

    def resize(self, size: int) -> None:
        """Change the reservation to `size` bytes, whether or not they fit; 0 releases it."""
        change, self.bytes = size - self.bytes, size
        if change:
            self.set_lasting(self._lasts)
            self.account.count(change)
        if not size and self._spare_bytes:
            self.account.ledger.spare_bytes += self._spare_bytes
            self._spare_bytes = 0

    def set_lasting(self, lasts: bool) -> None:
        """Say whether the client decides how long the memory stays. A large reservation never takes the reserve."""
        size = self.bytes if lasts and self.bytes <= self.small_bytes else 0
        self.account.mark_lasting(size - self._lasting_bytes, self._priority)
        self._lasts, self._lasting_bytes = lasts, size

    def try_resize(self, size: int, *, is_next: bool = False) -> bool:
        """Change the reservation to `size` bytes, or return False if they do not fit."""
        priority = self._priority if size <= self.small_bytes else Priority.BULK
        more, ledger = size - self.bytes, self.account.ledger
        if more > 0 and not self.account.has_room(more, priority, is_next):
            # Leave as much again, or started calls could all wait for the memory of their requests.
            if not is_next or priority is not Priority.SMALL or 2 * more > ledger.spare_bytes:
                return False
            ledger.spare_bytes -= more
            self._spare_bytes += more
        self.resize(size)
        return True

    async def acquire(self, size: int, held_bytes: int = 0) -> None:
        """Change the reservation to `size` bytes once they fit. Meanwhile, the call has `held_bytes` of data.

        Raises:
            Overloaded: they do not fit in time, or the call may not wait.
        """
        if self.try_resize(size):
            return
        if self.account.trust is Trust.UNAUTHENTICATED or size > self.account.ledger.memory.limits.client_bytes:
            raise self._refusal()
        try:
            async with asyncio.timeout(WAIT_SECONDS) as timeout:
                await self._wait(size, STREAM_BYTES + held_bytes, timeout)
        except TimeoutError:
            raise self._refusal() from None

    async def _wait(self, size: int, held_bytes: int, timeout: asyncio.Timeout) -> None:
        ledger = self.account.ledger
        is_short = size <= SMALL_BYTES and self._priority in (Priority.SMALL, Priority.URGENT)
        queue = Queue(self.account, is_short, is_short and self._priority is Priority.URGENT)

        def refuse() -> None:
            if not timeout.expired():
                timeout.reschedule(0)

        def attempt() -> bool:
            return self.try_resize(size, is_next=ledger.waiting.is_next(queue, refuse))

        if not ledger.waiting.add(queue, refuse, held_bytes):
            raise self._refusal()
        self.account.waiting_calls += 1
        try:
            await wait_for_room(ledger.memory, attempt, size - self.bytes, _GATHER_SECONDS)
        finally:
            self.account.waiting_calls -= 1
            ledger.waiting.remove(queue, refuse)

    def _refusal(self) -> StatusError:
        self._load.refused_calls += 1
        return Overloaded("bytes of requests and responses are in flight")


def check_response_fits(load: ServerLoad, size: int, *, scheduled: bool = False) -> None:
    """Raise UNAVAILABLE unless `MemoryBudget.admits_response`."""
    if not load.memory.admits_response(size, scheduled):
        load.refused_calls += 1
        raise StatusError(Code.UNAVAILABLE, "raftkv: the response would exceed the limit of bytes in flight")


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
