"""Wait for a job and claim it. A claim reads only the first waiting keys, and two counts.

`raftkv.client._core.jobs` describes the keys.
"""

import contextlib
import itertools
from collections.abc import Iterable
from dataclasses import replace
from typing import Any, TypeVar

from raftkv import errors
from raftkv.client._async.keyspace import AsyncKeyspace, back_off
from raftkv.client._async.recipes.job import AsyncAttempt
from raftkv.client._async.recipes.line import AsyncPlace
from raftkv.client._async.recipes.worker import AsyncWaiter
from raftkv.client._async.session import AsyncSession
from raftkv.client._async.watch import AsyncWatch
from raftkv.client._core.conditions import Key
from raftkv.client._core.deadline import Deadline
from raftkv.client._core.jobs import JobInfo, QueueSpec, Record, job_id
from raftkv.client._core.operations import Delete, Get, GetRange, Operation, Put, Txn
from raftkv.client._core.owners import this_process
from raftkv.client._core.scope import key_range
from raftkv.client._results import Event, Item
from raftkv.client.errors import ClientError, NotConnected, OutcomeUnknown, Refused
from raftkv.pb.rpc_pb2 import WatchCreateRequest

A = TypeVar("A", bound=AsyncAttempt[Any])

CANDIDATES = 8
"""Number of waiting jobs that a claim tries in one transaction, because other workers may take the first ones."""
BATCH = 32
"""Maximum jobs that one transaction moves or lists. Servers allow 128 operations by default."""
SEARCHED = 128
"""Maximum reserved jobs that are read at once, in the search for those without an owner."""


class AsyncClaim:
    """One call that claims a job.

    Args:
        session: the client's session.
        queue: the queue or schedule.
        ttl: TTL of the worker's lease, in seconds.
        waiter: ends the call with `Closed` when its worker stops.
    """

    def __init__(self, session: AsyncSession, queue: QueueSpec[Any], ttl: int, waiter: AsyncWaiter) -> None:
        self._session = session
        self._spec = queue
        self._waiter = waiter
        self._stored = queue.keys
        self._keys = AsyncKeyspace(session, self._stored)
        self._place = AsyncPlace(self._keys, ttl)
        self._title = f"<{queue}>"

    async def run(self, kind: type[A], deadline: Deadline) -> A:
        """Return a claimed job as an instance of `kind`. `AsyncQueue.claim` lists the errors."""
        try:
            return await self._session.repeat(
                lambda _: self._waiter.log_outage(lambda: self._claim(kind, deadline)), deadline
            )
        finally:
            await self._place.leave(deadline.request_seconds(self._session.timeout))

    async def _claim(self, kind: type[A], deadline: Deadline) -> A:
        """Wait for a job and claim it. After an error, this can be called again."""
        # Retry lost races for at least the client's timeout. Otherwise a busy queue would look empty to a caller that
        # does not wait.
        conflicts, contention = itertools.count(), Deadline(max(deadline.remaining, self._session.timeout))
        while True:
            self._waiter.check()
            # After a compaction or the loss of the lease, the queue is read again.
            with contextlib.suppress(errors.Compacted, errors.LeaseNotFound):
                candidates, revision = await self._read(deadline)
                if not candidates:
                    candidates, conflicts = await self._wait(revision, deadline), itertools.count()
                if candidates:
                    if job := await self._take(kind, candidates, deadline.request_seconds(self._session.timeout)):
                        return job
                    await back_off(next(conflicts), contention, f"other workers took each job of {self._title}")

    async def _read(self, deadline: Deadline) -> tuple[list[Item[bytes]], int]:
        """Return the first waiting jobs and the revision. If there are none, and time is left, join the line."""
        reads = [GetRange(prefix="waiting/", limit=CANDIDATES)]
        reads += [GetRange(prefix="reserved/", limit=1), GetRange(prefix="owners/", limit=1)]
        send = self._place.read
        while True:
            seconds = deadline.request_seconds(self._session.timeout)
            state = await send(reads, seconds)
            waiting, reserved, owners = (state[read] for read in reads)
            if reserved.count > owners.count and await self._recover(state.revision, seconds):
                send = self._place.read
            elif waiting or self._place.joined or not deadline.remaining:
                return waiting.items, state.revision
            else:
                send = self._place.join

    async def _wait(self, after: int, deadline: Deadline) -> list[Item[bytes]]:
        """Wait until the line moves after this revision, or as its first worker for work. Return any new jobs."""
        if deadline.remaining:
            predecessor = self._place.predecessor
            first, end = (predecessor, None) if predecessor else ("owners/", "waiting0")
            key, range_end = key_range(first, end, namespace=self._stored.prefix)
            # Start at a revision that exists. On a busy store, a watch from the next one would be created twice.
            request = WatchCreateRequest(key=key, range_end=range_end, start_revision=after)
            changes = AsyncWatch(self._session, self._stored, request, reached=after)
            async with changes:
                while await self._waiter.wait(changes, deadline.remaining):
                    events = [event for event in (await changes.next_batch()).events if event.revision > after]
                    if (predecessor and events) or _offers_work(events):
                        return _new_jobs(events)
            if predecessor:
                # The workers ahead may be dead, so only another read can tell that there is no job.
                return []
        raise deadline.error(f"{self._title} had no job")

    async def _take(self, kind: type[A], candidates: list[Item[bytes]], timeout: float) -> A | None:
        """Claim the first of some waiting jobs that no other worker has claimed, if there is one."""
        lease = await self._place.lease(timeout)
        try:
            attempts: list[Operation[bytes]] = []
            claims = []
            for waiting in reversed(candidates):
                job, record = job_id(waiting.key), Record.decode(waiting.value)
                read = Get(f"jobs/{job}")
                now, limit = self._spec.now(), self._waiter.final_limit
                record = Record("running", record.attempts + 1, record.error, this_process(), now, limit)
                then = [read, Delete(waiting.key), Delete(self._place.key), *record.writes(job, lease=lease.id)]
                attempts = [Txn(when=[Key(waiting.key).revision == waiting.revision], then=then, otherwise=attempts)]
                claims.append((job, record, read))
            result = await self._keys.txn(then=attempts, timeout=timeout)
            for job, record, read in (claim for claim in claims if claim[2] in result):
                if (item := result[read]) is not None:
                    scope = self._spec.scope
                    info = JobInfo(job, record.state, record.attempts, record.error, item.value, scope, record.owner)
                    self._place.hand_over()
                    return kind(self._session, self._spec, info, lease, token=result.revision)
                # Someone has deleted the value.
                await self._keys.txn(then=[Delete(f"reserved/{job}"), Delete(prefix=f"owners/{job}/")], timeout=timeout)
        except BaseException as error:
            try:
                if not isinstance(error, Refused | NotConnected):
                    await self._put_back(candidates, lease.id, timeout)
            finally:
                await self._place.leave(timeout)
            raise
        return None

    async def _put_back(self, candidates: list[Item[bytes]], lease: int, timeout: float) -> None:
        """Undo a claim that may have taken effect, if the cluster responds in time.

        The end of its lease would free the job too, but as a failed attempt. So a job could die without ever running.
        """
        undo: list[Operation[bytes]] = []
        for waiting in candidates:
            job = job_id(waiting.key)
            owner = f"owners/{job}/{lease:x}"
            then: list[Operation[bytes]] = [Delete(owner), Delete(f"reserved/{job}"), Put(waiting.key, waiting.value)]
            undo.append(Txn(when=[Key(owner).exists], then=then))
        with contextlib.suppress(ClientError):
            await self._session.repeat(lambda limit: self._keys.txn(then=undo, timeout=limit), Deadline(timeout))

    async def _recover(self, revision: int, timeout: float) -> bool:
        """Move on the reserved jobs without an owner, as of this recent revision. Return whether there were any."""
        unowned = await self._unowned(0, None, revision, timeout)
        for first in range(0, len(unowned), BATCH):
            moves: list[Operation[bytes]] = []
            failures: dict[Txn[bytes], tuple[str, Record, int]] = {}
            timers = {0: 0}
            for reserved in unowned[first : first + BATCH]:
                job, before = job_id(reserved.key), Record.decode(reserved.value)
                died = before.state == "running"
                record, delay = self._spec.abandoned(before) if died else (replace(before, state="waiting"), 0)
                if delay not in timers:
                    timers[delay] = (await self._keys.lease(delay, timeout=timeout)).id
                writes: list[Operation[bytes]] = [] if delay else [Delete(reserved.key)]
                writes += record.writes(job, revision=revision, lease=timers[delay])
                writes += self._spec.outcome(job, record) if died else []
                moves.append(move := Txn(when=[Key(reserved.key).revision == reserved.revision], then=writes))
                if died:
                    failures[move] = job, record, delay
            # If a timer has expired already, the caller finds these jobs again.
            with contextlib.suppress(errors.LeaseNotFound):
                try:
                    result = await self._keys.txn(then=moves, timeout=timeout)
                except OutcomeUnknown:
                    # Rather log a failure twice than never.
                    self._log(failures.values())
                    raise
                self._log(failure for move, failure in failures.items() if result[move].succeeded)
        return bool(unowned)

    def _log(self, failures: Iterable[tuple[str, Record, int]]) -> None:
        for job, record, delay in failures:
            self._spec.log_failure(job, record.attempts, record.error)
            self._spec.log_decision(job, record, delay)

    async def _unowned(self, low: int, high: int | None, revision: int, timeout: float) -> list[Item[bytes]]:
        """Return the reserved jobs without an owner whose IDs begin with a revision in [low, high); None: no limit.

        There may be very many delayed jobs, so this halves the range, and skips any part whose two counts are equal.
        """
        middle = (low + (revision + 1 if high is None else high)) // 2
        first, end, limit = f"{low:016x}", "~" if high is None else f"{high:016x}", SEARCHED if middle > low else 0
        reads = [GetRange(folder + first, folder + end, limit=limit) for folder in ("reserved/", "owners/")]
        result = await self._keys.txn(then=reads, timeout=timeout)
        reserved, owners = (result[read] for read in reads)
        if reserved.count <= owners.count:
            return []
        if reserved.more:
            earlier = await self._unowned(low, middle, revision, timeout)
            return earlier + await self._unowned(middle, high, revision, timeout)
        owned = {owner.key.split("/")[1] for owner in owners}
        return [item for item in reserved if job_id(item.key) not in owned]


def _offers_work(events: list[Event[bytes]]) -> bool:
    """Return whether the events show a new waiting job, or a reserved job whose lease has ended."""
    # A worker that ends its claim also changes the job's record in that revision. A lease that ends does not.
    recorded = {(job_id(event.key), event.revision) for event in events if event.key.startswith("reserved/")}
    return any(
        event.key.startswith("owners/") and (event.key.split("/")[1], event.revision) not in recorded
        if event.deleted
        else event.key.startswith("waiting/")
        for event in events
    )


def _new_jobs(events: list[Event[bytes]]) -> list[Item[bytes]]:
    """Return the first jobs that are waiting after the events, in a queue that had none before."""
    latest = {event.key: event.item for event in events if event.key.startswith("waiting/")}
    return [item for key in sorted(latest) if (item := latest[key]) is not None][:CANDIDATES]
