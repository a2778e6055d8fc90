"""A work queue: first in, first out, and each job is completed at most once.

The keys under the name of the queue:

    jobs/ID             the value, from the put until the completion
    waiting/ID          the job can be claimed; the value is the number of claims so far
    running/ID          the job was claimed; the value is the same number
    owners/ID/LEASE     the claim, attached to the worker's lease
    done/ID/LEASE       the receipt of a completion, attached to the same lease
    barrier             written to stop a put that got no response from taking effect later

An ID begins with a revision that was read before the put, so the order of the keys is the order of the jobs. A claim
reads only the first waiting keys, and two counts. If there are fewer owners than running jobs, a worker has failed, and
the next one to claim moves its job back to `waiting`.
"""

import contextlib
import itertools
import secrets
from collections import Counter
from typing import Any, Generic, TypeVar

from raftkv import errors
from raftkv.client import codecs
from raftkv.client._async.holder import AsyncHolder
from raftkv.client._async.keyspace import AsyncKeyspace, back_off
from raftkv.client._async.lease import AsyncLease, valid_ttl
from raftkv.client._async.recipes.job import AsyncJob
from raftkv.client._async.runtime import opens, sleep
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.conditions import Key
from raftkv.client._core.deadline import Deadline
from raftkv.client._core.failover import PAUSE_SECONDS
from raftkv.client._core.operations import Delete, Get, GetRange, Operation, Put, Txn
from raftkv.client._core.scope import AnyKey, Scope, key_bytes, key_text
from raftkv.client._results import Event, Item
from raftkv.client.errors import ClientError, OutcomeUnknown, is_transient
from raftkv.protocol.status import Code

V = TypeVar("V")

CANDIDATES = 8
"""Number of waiting jobs that a claim tries in one transaction, because other workers may take the first ones."""
RECOVERED = 32
"""Maximum abandoned jobs that one transaction returns to the queue. Servers allow 128 operations by default."""


class AsyncQueue(Generic[V]):
    """A queue of jobs with values of type `V`. Any number of tasks and processes may put and claim jobs."""

    def __init__(self, session: AsyncSession, scope: Scope[V], name: AnyKey) -> None:
        self._session = session
        self._scope = scope
        self._prefix = key_bytes(name) + b"/"
        self._keys = AsyncKeyspace(session, Scope(scope.key(self._prefix), codecs.BYTES))

    def __repr__(self) -> str:
        return f"<queue {key_text(self._prefix[:-1])!r}>"

    async def put(self, value: V | str, *, fence: AsyncHolder[Any] | None = None, timeout: float | None = None) -> str:
        """Append a job, and return its ID. After any error but `OutcomeUnknown`, the job was not added.

        If the request gets no response, this finds out whether it took effect, and sends it again only if it did not.
        `timeout` limits all of that, in seconds; None: three times the timeout of the client.

        etcd RPCs: `KV.Range` and `KV.Txn`; after a lost response, also `KV.Put` and `Watch.Watch`.

        Raises:
            OutcomeUnknown: the cluster did not recover in time. The job was added once or not at all.
            TimeoutError: no attempt took effect in time.
            Lost: `fence` is no longer held.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.
        """
        stored, deadline = self._scope.encode(value), self._session.deadline(timeout)
        while True:
            now = await self._session.repeat(lambda limit: self._keys.range("barrier", timeout=limit), deadline)
            job = f"{now.revision:016x}-{secrets.token_hex(8)}"
            writes = [Put(f"jobs/{job}", stored), Put(f"waiting/{job}", "0")]
            # Half of the time is left for finding out the outcome.
            seconds = deadline.request_seconds(min(self._session.timeout, max(deadline.remaining / 2, 1.0)))
            try:
                unblocked = Key("barrier").revision <= now.revision
                if await self._keys.txn(when=[unblocked], then=writes, fence=fence, timeout=seconds):
                    return job
            except OutcomeUnknown:
                if await self._was_added(job, now.revision, deadline):
                    return job
            except ClientError as error:
                if not is_transient(error) or not deadline.remaining:
                    raise
                await sleep(PAUSE_SECONDS)
            if not deadline.remaining:
                raise deadline.error(f"the job was not added to {self!r}")

    @opens
    async def claim(self, *, ttl: int = 10, timeout: float | None = None) -> AsyncJob[V]:
        """Claim the oldest waiting job. Wait up to `timeout` seconds for one; 0: do not wait, None: no limit.

        The claim is kept alive for as long as the job takes. If the worker fails, it ends after `ttl` seconds. Outages
        only delay the claim.

        etcd RPCs: `KV.Txn` and `Lease.LeaseGrant`, and `Watch.Watch` while waiting.

        Raises:
            TimeoutError: there was no job in time.
            Unavailable, OutcomeUnknown: the cluster did not respond until the timeout. No job is lost.
            LeaseTTLTooLarge: the TTL is above the server's maximum.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.
        """
        deadline, ttl = Deadline(timeout), valid_ttl(ttl)
        return await self._session.repeat(lambda _: self._claim(ttl, deadline), deadline)

    async def count(self, *, timeout: float | None = None) -> int:
        """Return the number of jobs that are not completed, including those that are claimed.

        etcd RPC: `KV.Range`.
        """
        return await self._keys.count("jobs/", timeout=timeout)

    async def _was_added(self, job: str, after: int, deadline: Deadline) -> bool:
        """Return whether a put took effect after this revision, and make sure that it does not do so later.

        Raises:
            OutcomeUnknown: that could not be determined.
        """
        key, repeat = f"jobs/{job}", self._session.repeat

        async def in_history(until: int, timeout: float) -> bool:
            # The range includes the barrier, so an event at its revision is certain to arrive.
            async with self._keys.watch("barrier", key + "\0", start_revision=after + 1, timeout=timeout) as history:
                while (event := await history.next(deadline.request_seconds(3 * timeout))).revision < until:
                    if event.key == key:
                        return True
            return False

        try:
            barrier = await repeat(lambda limit: self._keys.put("barrier", "", timeout=limit), deadline)
            if await repeat(lambda limit: self._keys.count(key, timeout=limit), deadline):
                return True
            # The key is missing, but a worker may have completed the job and deleted it. Search the history for its
            # put.
            return await repeat(lambda limit: in_history(barrier, limit), deadline)
        except (ClientError, TimeoutError) as error:
            raise OutcomeUnknown(Code.UNAVAILABLE, f"job {job} may have been added to {self!r}: {error}") from error

    async def _claim(self, ttl: int, deadline: Deadline) -> AsyncJob[V]:
        """Wait for a job and claim it. After an error, this can be called again."""
        reads = [GetRange(prefix="waiting/", limit=CANDIDATES)]
        reads += [GetRange(prefix="running/", limit=1), GetRange(prefix="owners/", limit=1)]
        # Retry lost races for at least the client's timeout. Otherwise a busy queue would look empty to a caller that
        # does not wait.
        conflicts, contention = itertools.count(), Deadline(max(deadline.remaining, self._session.timeout))
        while True:
            seconds = deadline.request_seconds(self._session.timeout)
            state = await self._keys.txn(then=reads, timeout=seconds)
            waiting, running, owners = state.results
            # After a compaction, the queue is read again.
            with contextlib.suppress(errors.Compacted):
                if running.count > owners.count and await self._recover(state.revision, seconds):
                    continue
                if not waiting.items:
                    await self._wait_for_work(state.revision, deadline)
                    conflicts = itertools.count()
                elif job := await self._take(waiting.items, ttl, seconds):
                    return job
                else:
                    await back_off(next(conflicts), contention, f"other workers took each job of {self!r}")

    async def _take(self, candidates: list[Item[bytes]], ttl: int, timeout: float) -> AsyncJob[V] | None:
        """Claim the first of some waiting jobs that no other worker has claimed, if there is one."""
        lease = await AsyncLease.grant(self._session, ttl, timeout=timeout)
        try:
            await lease.__aenter__()
            attempts: list[Operation] = []
            for waiting in reversed(candidates):
                job = waiting.key.removeprefix("waiting/")
                claim = [
                    Put(f"running/{job}", str(int(waiting.value) + 1)),
                    Put(f"owners/{job}/{lease.id:x}", "", lease=lease.id),
                ]
                then: list[Operation] = [Get(f"jobs/{job}"), Delete(waiting.key), *claim]
                attempts = [Txn(when=[Key(waiting.key).revision == waiting.revision], then=then, otherwise=attempts)]
            result = await self._keys.txn(then=attempts, timeout=timeout)
            for waiting in candidates:
                if result := result.results[0]:
                    if result.results[0] is None:
                        await self._discard(waiting.key.removeprefix("waiting/"), timeout)
                        break
                    attempt = int(waiting.value) + 1
                    return AsyncJob(
                        self._session,
                        self._scope,
                        self._prefix,
                        result.results[0],
                        lease,
                        attempt=attempt,
                        token=result.revision,
                    )
        except errors.LeaseNotFound:
            pass
        except BaseException:
            # Revoke the lease: the claim may have taken effect, and another worker must be able to take the job.
            await lease.__aexit__()
            raise
        await lease.__aexit__()
        return None

    async def _discard(self, job: str, timeout: float) -> None:
        """Remove a claimed job whose value someone has deleted."""
        await self._keys.txn(then=[Delete(f"running/{job}"), Delete(prefix=f"owners/{job}/")], timeout=timeout)

    async def _recover(self, revision: int, timeout: float) -> bool:
        """Move the running jobs without an owner back to their places. Return whether there were any."""
        owned = {key.split("/")[1] async for key in self._keys.keys("owners/", revision=revision, timeout=timeout)}
        moves = []
        async for running in self._keys.scan("running/", revision=revision, timeout=timeout):
            if (job := running.key.removeprefix("running/")) not in owned:
                move: list[Operation] = [Delete(running.key), Put(f"waiting/{job}", running.value)]
                moves.append(Txn(when=[Key(running.key).revision == running.revision], then=move))
        for first in range(0, len(moves), RECOVERED):
            await self._keys.txn(then=moves[first : first + RECOVERED], timeout=timeout)
        return bool(moves)

    async def _wait_for_work(self, after: int, deadline: Deadline) -> None:
        """Wait until a job is added or returned after this revision, or a worker fails."""
        if deadline.remaining:
            seconds = deadline.request_seconds(self._session.timeout)
            async with self._keys.watch("owners/", "waiting0", start_revision=after + 1, timeout=seconds) as changes:
                while await changes.wait(deadline.remaining):
                    if _offers_work((await changes.next_batch()).events):
                        return
        raise deadline.error(f"{self!r} had no job")


def _offers_work(events: list[Event[bytes]]) -> bool:
    """Return whether the events show a new waiting job, or a running job whose worker's lease has ended."""
    added = (event.key.startswith("waiting/") for event in events if not event.deleted)
    deleted = Counter(event.key.partition("/")[0] for event in events if event.deleted)
    # An ended lease deletes a job's `owners/` key but leaves its `running/` key. `_recover` can even out the counts by
    # deleting a `running/` key, but it also adds a waiting job.
    return any(added) or deleted["owners"] > deleted["running"]
