"""Sends renewals to the leader in batches, without letting one that needs the log delay the others.

Every renewal first joins a batch that never waits for the log. The leader answers `NEEDS_LOG` for a lease that has a
checkpoint or is expiring. Those renewals move to a second queue, whose batches do wait (docs/design.md#leases).
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import islice
from typing import Final, Protocol

from raftkv import errors
from raftkv.load.policy import SPARE_RENEWALS
from raftkv.protocol.overload import Overloaded
from raftkv.protocol.status import StatusError

NEEDS_LOG: Final = -1
"""The leader's answer, in place of a TTL, to a renewal that it can only confirm after a log entry."""
RENEWALS_PER_BATCH = 1000
MAX_BATCHES = 8
"""Maximum number of batches in flight, for each of the two queues."""
COLLECT_SECONDS = 0.1
"""Maximum time for which a periodic renewal waits for others."""
RETRY_SECONDS = 0.1
"""Pause after the log has failed a batch."""

type Batch = dict["asyncio.Future[int]", tuple[int, Callable[[], None] | None]]
"""Renewals by their futures: the lease ID, and what to call if the renewal needs the log."""


class AskLeader(Protocol):
    """Calls `LeaseManager.renew_here` at the leader."""

    def __call__(self, lease_ids: Sequence[int], *, wait_for_log: bool) -> Awaitable[list[int]]: ...


class RenewalBatcher:
    """The renewals of one member's clients that the leader has not confirmed yet."""

    def __init__(self, ask_leader: AskLeader, count_leases: Callable[[], int]) -> None:
        self._ask_leader = ask_leader
        self._count_leases = count_leases
        self._loop = asyncio.get_running_loop()
        self._collected: Batch = {}
        self._new = _BatchQueue(partial(self._ask, wait_for_log=False))
        self._deferred = _BatchQueue(self._renew_through_log)

    def add(self, lease_id: int, on_deferred: Callable[[], None] | None, *, collect: bool) -> asyncio.Future[int]:
        """Start a renewal, as `LeaseManager.renew` describes. With `collect`, it first waits for others."""
        future: asyncio.Future[int] = self._loop.create_future()
        if collect:
            if not self._collected:
                self._loop.call_later(COLLECT_SECONDS, self._end_collecting)
            self._collected[future] = lease_id, on_deferred
        else:
            self._new.add({future: (lease_id, on_deferred)})
        return future

    def close(self) -> None:
        """End every waiting renewal with `Stopped`."""
        self._end_collecting()
        self._new.close()
        self._deferred.close()

    def _end_collecting(self) -> None:
        self._new.add(self._collected)
        self._collected = {}

    async def _ask(self, batch: Batch, *, wait_for_log: bool) -> None:
        ttls = await self._ask_leader([lease_id for lease_id, _ in batch.values()], wait_for_log=wait_for_log)
        if len(ttls) != len(batch):
            raise ValueError(f"{len(ttls)} answers to {len(batch)} renewals")
        for future, ttl in zip(batch, ttls, strict=True):
            if future.done():
                continue
            if ttl == NEEDS_LOG:
                self._defer(future, *batch[future])
            else:
                future.set_result(ttl)

    def _defer(self, future: asyncio.Future[int], lease_id: int, on_deferred: Callable[[], None] | None) -> None:
        if len(self._deferred) >= self._count_leases() + SPARE_RENEWALS:
            future.set_exception(Overloaded("lease renewals are waiting for the log"))
            return
        self._deferred.add({future: (lease_id, None)})
        if on_deferred is not None:
            # This queue hardly moves during a stall, so cancelled renewals would pile up in it.
            future.add_done_callback(self._deferred.discard)
            on_deferred()

    async def _renew_through_log(self, batch: Batch) -> None:
        try:
            await self._ask(batch, wait_for_log=True)
        except errors.Stopped, errors.NoLeader:
            raise
        except StatusError:
            # An error would end streams that also renew other leases. Start again, which fails if those fail too.
            await asyncio.sleep(RETRY_SECONDS)
            self._new.add({future: renewal for future, renewal in batch.items() if not future.done()})


class _BatchQueue:
    """Passes the renewals that wait together to `send`, and its error to their futures."""

    def __init__(self, send: Callable[[Batch], Awaitable[None]]) -> None:
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._waiting: Batch = {}
        self._in_flight: dict[asyncio.Future[None], Batch] = {}
        self._scheduled = False

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, renewals: Batch) -> None:
        self._waiting.update(renewals)
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._start_batches)

    def discard(self, future: asyncio.Future[int]) -> None:
        self._waiting.pop(future, None)

    def close(self) -> None:
        for task in self._in_flight:
            task.cancel()
        _fail(self._waiting, errors.Stopped())
        self._waiting = {}

    def _start_batches(self) -> None:
        self._scheduled = False
        while self._waiting and len(self._in_flight) < MAX_BATCHES:
            futures = list(islice(self._waiting, RENEWALS_PER_BATCH))
            batch = {future: self._waiting.pop(future) for future in futures}
            task = asyncio.ensure_future(self._send(batch))
            self._in_flight[task] = batch
            task.add_done_callback(self._batch_done)

    def _batch_done(self, task: asyncio.Future[None]) -> None:
        batch = self._in_flight.pop(task)
        error = errors.Stopped() if task.cancelled() else task.exception()
        if error is not None:
            _fail(batch, error)
        if isinstance(error, errors.NoLeader):
            # Otherwise these would wait twice as long before their clients try another member.
            _fail(self._waiting, error)
            self._waiting = {}
        self._start_batches()


def _fail(batch: Batch, error: BaseException) -> None:
    for future in batch:
        if not future.done():
            future.set_exception(error)
