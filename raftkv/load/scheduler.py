"""Divides an iteration of the event loop among connections, streams that send, and calls that end."""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final, TypeVar

from raftkv.load.pacer import MIN_SLICE_SECONDS, Pacer

BATCH_WORK: Final = 32
"""Work units of one batch, as `Connection` counts them; about a millisecond."""
MAX_BATCH_WORK: Final = 16 * BATCH_WORK
"""Work units up to which a batch grows while other connections are busy."""
WORK_SECONDS: Final = 0.00001
"""Cost of a work unit for the scheduler's pacers, each of which thus allows 400 in an iteration."""
SEND_WORK: Final = 16
"""Work units spent on requests that entitle a large response to send another `stream.ITERATION_BYTES` without yielding
to the event loop."""
MAX_SEND_CREDIT: Final = 8 * SEND_WORK
SLICE_CALLS = 200
"""Number of calls that end in one iteration. Unwinding their tasks takes about 10 ms."""

T = TypeVar("T")


@dataclass(eq=False, repr=False, slots=True)
class FairScheduler:
    """Shares the event loop among connections that send more than their work budget allows.

    Such connections are deferred: they take turns, and share one batch of work in every second iteration.

    If each of them had a batch in every iteration, the delay for all other connections would grow with the number of
    flooding connections. While other connections are busy, the batch is as large as the work that they did, up to
    `MAX_BATCH_WORK`.
    """

    new_work: int = 0
    """Work done since the last batch for connections that were not deferred."""
    pacer: Pacer = field(default_factory=lambda: Pacer(MIN_SLICE_SECONDS))
    """Paces the new data of all connections, each of which may be within its own budget. Its slice does not grow:
    a get can cost five times `WORK_SECONDS`, so its own jobs would keep the iterations long."""
    _burst_pacer: Pacer = field(default_factory=lambda: Pacer(MIN_SLICE_SECONDS))
    """Paces bursts: several messages that wait on one stream. In `pacer`, they would delay all other clients.
    Bursts are common after a restart, because Go's client repeats a renewal whose response is late."""
    _unpaced_work: int = 0
    _send_credit: int = 0
    _deferred: deque[Callable[[], int]] = field(default_factory=deque)
    _scheduled: bool = False

    def worked(self, units: int) -> None:
        """Count work for a connection that is not deferred."""
        self.new_work = min(self.new_work + units, MAX_BATCH_WORK)
        self.pace(max(units, 1))
        self._send_credit = min(self._send_credit + units, MAX_SEND_CREDIT)

    def pace(self, units: int) -> None:
        """Report work to `pacer` in batches, because waking it for each call would add latency."""
        self._unpaced_work += units
        if self._unpaced_work >= BATCH_WORK:
            self.pacer.spend(self._unpaced_work * WORK_SECONDS)
            self._unpaced_work = 0

    async def admit(self, units: int) -> None:
        """Wait until there is room for a burst of messages, and count its work units."""
        admitted = asyncio.Event()

        def job() -> float:
            admitted.set()
            return units * WORK_SECONDS

        self._burst_pacer.run(job)
        await admitted.wait()

    def may_send_more(self) -> bool:
        """Return whether a large response may send another portion in this iteration, and count it if so.

        A portion is `stream.ITERATION_BYTES`. Many requests make iterations long, so with only one portion per
        iteration, large ranges and backups would nearly stop on a busy member.
        """
        if self._send_credit < SEND_WORK:
            return False
        self._send_credit -= SEND_WORK
        return True

    def schedule(self, process: Callable[[], int]) -> None:
        """Call `process` once, in a later iteration. It does up to `BATCH_WORK` and returns how much it did."""
        self._deferred.append(process)
        if not self._scheduled:
            self._scheduled = True
            self._skip_iteration()

    def _skip_iteration(self) -> None:
        loop = asyncio.get_running_loop()
        loop.call_soon(loop.call_soon, self._run_batch)

    def _run_batch(self) -> None:
        left, self.new_work = max(self.new_work, BATCH_WORK), 0
        try:
            while self._deferred and left > 0:
                left -= self._deferred.popleft()()
        finally:
            self._scheduled = bool(self._deferred)
            if self._scheduled:
                self._skip_iteration()


class IterationBudget:
    """An amount of work that several streams share, renewed in each iteration of the event loop."""

    def __init__(self, amount: int) -> None:
        self._amount = amount
        self.left = amount
        """Work that may still be done in this iteration; negative if work was borrowed from later iterations."""
        self._renewals: list[asyncio.Event] = []
        """One event for each coming iteration, up to the last one that a caller of `reserve` waits for."""

    def spend(self, work: int) -> None:
        """Count work that was done."""
        if self.left == self._amount and work:
            asyncio.get_running_loop().call_soon(self._renew)
        self.left -= work

    async def reserve(self, work: int) -> None:
        """Count work, and wait for the iteration in which it may be done. Earlier callers are served first."""
        iterations = (self._amount - self.left) // self._amount
        self.spend(work)
        if iterations:
            while len(self._renewals) < iterations:
                self._renewals.append(asyncio.Event())
            await self._renewals[iterations - 1].wait()

    def _renew(self) -> None:
        if self._renewals:
            self._renewals.pop(0).set()
        self.left = min(self.left + self._amount, self._amount)
        if self.left < self._amount:
            asyncio.get_running_loop().call_soon(self._renew)


def end_in_slices(calls: Sequence[T], end: Callable[[T], object], start: int = 0) -> None:
    """Call `end` for the calls from index `start`: for one slice now, and for another one in each later iteration."""
    stop = start + SLICE_CALLS
    if stop < len(calls):
        asyncio.get_running_loop().call_soon(end_in_slices, calls, end, stop)
    for call in calls[start:stop]:
        end(call)
