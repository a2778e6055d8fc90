"""Wait for a job and claim it. A claim reads only the first waiting and delayed keys, and two counts.

`raftkv.client._core.jobs` describes the keys.
"""

import contextlib
import heapq
import itertools
import math
from collections.abc import Callable
from typing import Any, TypeVar

from raftkv import errors
from raftkv.client._async.keyspace import AsyncKeyspace, back_off
from raftkv.client._async.recipes.job import AsyncAttempt
from raftkv.client._async.recipes.line import AsyncPlace
from raftkv.client._async.recipes.worker import AsyncClaimant
from raftkv.client._async.watch import AsyncWatch
from raftkv.client._core.conditions import Key
from raftkv.client._core.deadline import Deadline
from raftkv.client._core.jobs import QueueSpec, Record, due_time, job_id, removal
from raftkv.client._core.operations import Delete, Get, GetRange, Operation, Put, Txn
from raftkv.client._core.owners import this_process
from raftkv.client._core.scope import key_range
from raftkv.client._results import Event, Item
from raftkv.client.errors import ClientError, NotConnected, OutcomeUnknown, Refused
from raftkv.pb.rpc_pb2 import WatchCreateRequest

A = TypeVar("A", bound=AsyncAttempt[Any])

CANDIDATES = 8
"""Number of waiting jobs that a claim tries in one transaction, because other workers may take the first ones."""


class AsyncMover:
    """Changes the state of jobs that no worker holds, and logs that. Timeouts are in seconds."""

    def __init__(self, keys: AsyncKeyspace[bytes], queue: QueueSpec[Any]) -> None:
        self._keys = keys
        self._spec = queue

    async def move(self, item: Item[bytes], record: Record, timeout: float | None) -> bool:
        """Replace a stored record after a failed attempt. Return False if it has changed."""
        job = job_id(item.key)

        def report() -> None:
            if item.key.startswith("reserved/"):
                self._spec.log_failure(job, record)
            self._spec.log_decision(job, record)

        writes = [*record.replaces(item.key, item.revision), *self._spec.outcome(job, record)]
        return await self.write(Txn(when=[Key(item.key).revision == item.revision], then=writes), report, timeout)

    async def write(self, txn: Txn[bytes], report: Callable[[], None], timeout: float | None) -> bool:
        """Run a transaction, and return whether its conditions held. If they may have held, call `report`."""
        try:
            result = await self._keys.txn(when=txn.when, then=txn.then, timeout=timeout)
        except OutcomeUnknown:
            # Rather log it twice than never.
            report()
            raise
        if result.succeeded:
            report()
        return result.succeeded


class AsyncClaim:
    """One call that claims a job."""

    def __init__(self, claimant: AsyncClaimant) -> None:
        self._claimant = claimant
        self._session = claimant.session
        self._spec = claimant.queue
        self._keys = AsyncKeyspace(self._session, self._spec.keys)
        self._place = AsyncPlace(self._keys, claimant.ttl)

    async def run(self, kind: type[A], deadline: Deadline) -> A:
        """Return a claimed job as an instance of `kind`. `AsyncQueue.claim` lists the errors."""
        try:
            return await self._claimant.repeat(lambda: self._claim(kind, deadline), deadline)
        finally:
            await self._place.leave(deadline.request_seconds(self._session.timeout))

    async def _claim(self, kind: type[A], deadline: Deadline) -> A:
        """Wait for a job and claim it. After an error, this can be called again."""
        # Retry lost races for at least the client's timeout. Otherwise a busy queue would look empty to a caller that
        # does not wait.
        conflicts, contention = itertools.count(), Deadline(max(deadline.remaining, self._session.timeout))
        while True:
            self._claimant.check()
            # After a compaction or the loss of the lease, the queue is read again.
            with contextlib.suppress(errors.Compacted, errors.LeaseNotFound):
                candidates, due, revision = await self._read(deadline)
                if not candidates:
                    candidates, conflicts = await self._wait(revision, due, deadline), itertools.count()
                if candidates:
                    if job := await self._take(kind, candidates, deadline.request_seconds(self._session.timeout)):
                        return job
                    await back_off(next(conflicts), contention, f"other workers took each job of <{self._spec}>")

    async def _read(self, deadline: Deadline) -> tuple[list[Item[bytes]], float, int]:
        """Return the first jobs that may run, the first due time of a delayed job, and the revision.

        If no job may run, and time is left, join the line.
        """
        reads = [GetRange(prefix=folder, limit=CANDIDATES) for folder in ("waiting/", "postponed/")]
        reads += [GetRange(prefix=folder, limit=1) for folder in ("reserved/", "owners/")]
        send = self._place.read
        while True:
            seconds = deadline.request_seconds(self._session.timeout)
            state = await send(reads, seconds)
            waiting, delayed, reserved, owners = (state[read] for read in reads)
            due = [item for item in delayed if due_time(item.key) <= self._spec.now()]
            ready = list(heapq.merge(waiting, due, key=_ready_since))[:CANDIDATES]
            if reserved.count > owners.count and await self._recover(seconds):
                send = self._place.read
            elif ready or self._place.joined or not deadline.remaining:
                return ready, due_time(delayed[0].key) if delayed else math.inf, state.revision
            else:
                send = self._place.join

    async def _wait(self, after: int, due: float, deadline: Deadline) -> list[Item[bytes]]:
        """Wait until the line moves after this revision, or as its first worker for work. Return any new jobs."""
        if deadline.remaining:
            predecessor = self._place.predecessor
            first, end = (predecessor, None) if predecessor else ("owners/", "waiting0")
            due = math.inf if predecessor else due
            key, range_end = key_range(first, end, namespace=self._spec.keys.prefix)
            # Start at a revision that exists. On a busy store, a watch from the next one would be created twice.
            request = WatchCreateRequest(key=key, range_end=range_end, start_revision=after)
            changes = AsyncWatch(self._session, self._spec.keys, request, reached=after)
            async with changes:
                while deadline.remaining and (seconds := due - self._spec.now()) > 0:
                    if await self._claimant.wait(changes, min(seconds, deadline.remaining)):
                        events = [event for event in (await changes.next_batch()).events if event.revision > after]
                        if (predecessor and events) or _offers_work(events):
                            return _written(events, "waiting/")[:CANDIDATES]
                        due = min([due, *(due_time(item.key) for item in _written(events, "postponed/"))])
            # The workers ahead may be dead, so only another read can tell that there is no job.
            if predecessor or due <= self._spec.now():
                return []
        raise deadline.error(f"<{self._spec}> had no job")

    async def _take(self, kind: type[A], candidates: list[Item[bytes]], timeout: float) -> A | None:
        """Claim the first of some jobs that no other worker has claimed, if there is one."""
        lease = await self._place.lease(timeout)
        # The ID of the lease is random, and serves only this claim.
        claim, now, limit = f"{lease.id:x}", self._spec.now(), self._claimant.time_limit
        try:
            attempts: list[Operation[bytes]] = []
            claims = []
            for ready in reversed(candidates):
                job, before = job_id(ready.key), Record.decode(ready.value)
                record = Record("running", before.attempts + 1, before.error, this_process(), now, limit, claim=claim)
                owner = Put(f"owners/{job}/{claim}", b"", lease=lease.id)
                reads = Get(f"jobs/{job}"), Get(record.key(job))
                then = [owner, Delete(self._place.key), *record.replaces(ready.key), *reads]
                attempts = [Txn(when=[Key(ready.key).revision == ready.revision], then=then, otherwise=attempts)]
                claims.append((job, *reads))
            result = await self._keys.txn(then=attempts, timeout=timeout)
            for job, value, claimed in ((job, result[a], result[b]) for job, a, b in claims if a in result):
                if value and claimed:
                    self._place.hand_over()
                    return kind(self._session, self._spec, value, claimed, lease)
                # Someone has deleted the value. If a revert has just restored it, the job only loses this attempt.
                forget = Txn(when=[Key(f"jobs/{job}").missing], then=removal(f"reserved/{job}"))
                await self._keys.txn(then=[forget, Delete(f"owners/{job}/{claim}")], timeout=timeout)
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
        for ready in candidates:
            job, before = job_id(ready.key), Record.decode(ready.value)
            owner = f"owners/{job}/{lease:x}"
            then = [Delete(owner), Delete(f"reserved/{job}"), *before.writes(ready.key)]
            undo = [Txn(when=[Key(owner).exists], then=then, otherwise=undo)]
        with contextlib.suppress(ClientError):
            await self._session.repeat(lambda limit: self._keys.txn(then=undo, timeout=limit), Deadline(timeout))

    async def _recover(self, timeout: float) -> bool:
        """Move on the reserved jobs without an owner. Return whether there were any."""
        reserved, owners = GetRange(prefix="reserved/"), GetRange(prefix="owners/")
        state = await self._keys.txn(then=[reserved, owners], timeout=timeout)
        owned = {owner.key.split("/")[1] for owner in state[owners]}
        unowned = [item for item in state[reserved] if job_id(item.key) not in owned]
        for item in unowned:
            await AsyncMover(self._keys, self._spec).move(
                item, self._spec.abandoned(Record.decode(item.value)), timeout
            )
        return bool(unowned)


def _ready_since(item: Item[bytes]) -> float:
    """Return when a job could first be claimed. A delayed job follows those that were waiting at its due time."""
    return due_time(item.key) or Record.decode(item.value).time


def _offers_work(events: list[Event[bytes]]) -> bool:
    """Return whether the events show a new waiting job, or may have left a reserved job without an owner."""
    # Workers change both keys in one revision. The end of a lease changes only one of them, and so does a revert.
    reserved, owners = (
        {(event.key.split("/")[1], event.revision) for event in events if event.key.startswith(folder)}
        for folder in ("reserved/", "owners/")
    )
    return reserved != owners or bool(_written(events, "waiting/"))


def _written(events: list[Event[bytes]], folder: str) -> list[Item[bytes]]:
    """Return the keys of a folder that the events have written and not deleted again, in their order."""
    latest = {event.key: event.item for event in events if event.key.startswith(folder)}
    return [item for key in sorted(latest) if (item := latest[key]) is not None]
