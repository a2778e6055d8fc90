"""A work queue: first in, first out, and each job is completed at most once.

`raftkv.client._core.jobs` describes the keys.
"""

import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable
from datetime import timedelta
from functools import partial
from typing import Any, Generic, TypeVar

from raftkv.client._async.holder import AsyncHolder
from raftkv.client._async.keyspace import AsyncKeyspace
from raftkv.client._async.recipes.claim import AsyncClaim
from raftkv.client._async.recipes.job import AsyncJob
from raftkv.client._async.recipes.worker import AsyncClaimant, AsyncWorker, AsyncWorkLoop
from raftkv.client._async.runtime import opens, sleep
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.conditions import Key
from raftkv.client._core.deadline import Deadline, in_seconds
from raftkv.client._core.failover import PAUSE_SECONDS
from raftkv.client._core.jobs import FOLDERS, JobInfo, JobState, QueueSpec, Record, job_id, removal, valid_delay
from raftkv.client._core.operations import Get, GetRange, Put
from raftkv.client._results import Item
from raftkv.client.codecs import Value
from raftkv.client.errors import ClientError, OutcomeUnknown, is_transient
from raftkv.protocol.status import Code

V = TypeVar("V")

BATCH = 32
"""Maximum values that one transaction reads for a listing. Servers allow 128 operations by default."""


class AsyncQueue(Generic[V]):
    """A queue of jobs with values of type `V`. Any number of tasks and processes may put and claim jobs.

    A job whose attempt fails is delayed, and follows the jobs that are waiting. After its last attempt, it is dead: it
    stays in the store until `retry` or `discard`.
    """

    def __init__(self, session: AsyncSession, spec: QueueSpec[V]) -> None:
        """Create a queue without sending a request. Programs use `AsyncClient.queue`."""
        self._session = session
        self._spec = spec
        self._keys = AsyncKeyspace(session, spec.keys)

    def __repr__(self) -> str:
        return f"<{self._spec}>"

    async def put(
        self,
        value: Value[V],
        *,
        delay: float | timedelta = 0,
        fence: AsyncHolder[Any] | None = None,
        timeout: float | None = None,
    ) -> str:
        """Append a job, and return its ID. After any error but `OutcomeUnknown`, the job was not added.

        If the request gets no response, this finds out whether it took effect, and sends it again only if it did not.

        etcd RPCs: `KV.Range` and `KV.Txn`; after a lost response, also `KV.Put` and `Watch.Watch`.

        Args:
            value: the value of the job.
            delay: the seconds until the job is due, from now on the clock of this process.
            fence: a held lock, a term or a job. The job is added only while it is held.
            timeout: the time limit of all requests in seconds; None: three times the timeout of the client.

        Raises:
            OutcomeUnknown: the cluster did not recover in time. The job was added once or not at all.
            TimeoutError: no attempt took effect in time.
            Lost: `fence` is no longer held.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            mail = client.queue("mail")
            await mail.put("ada@example.com")
            await mail.put("bob@example.com", delay=3600)
            print([job.state async for job in mail.jobs()])  # ['waiting', 'delayed']
        """
        stored, deadline = self._spec.scope.encode(value), self._session.deadline(timeout)
        delay = valid_delay("delay", in_seconds(delay))
        record = Record("delayed" if delay else "waiting", time=self._spec.now(), delay=delay)
        while True:
            now = await self._session.repeat(self._revision, deadline)
            job = f"{now:016x}-{secrets.token_hex(8)}"
            writes = [Put(f"jobs/{job}", stored), *record.writes(record.key(job, now))]
            # Half of the time is left for finding out the outcome.
            seconds = deadline.request_seconds(min(self._session.timeout, max(deadline.remaining / 2, 1.0)))
            try:
                unblocked = Key("barrier").revision <= now
                if await self._keys.txn(when=[unblocked], then=writes, fence=fence, timeout=seconds):
                    return job
            except OutcomeUnknown:
                if await self._was_added(job, now, deadline):
                    return job
            except ClientError as error:
                if not is_transient(error) or not deadline.remaining:
                    raise
                await sleep(PAUSE_SECONDS)
            if not deadline.remaining:
                raise deadline.error(f"the job was not added to {self!r}")

    @opens
    async def start(
        self,
        function: Callable[[AsyncJob[V]], Awaitable[object]],
        *,
        ttl: int = 10,
        time_limit: float | timedelta | None = None,
    ) -> AsyncWorker:
        """Start a worker that calls `function` with one job after another, in a background task.

        The function takes the job. If it returns, that is completed. If it raises an error, the attempt fails, as it
        does `ttl` seconds after this process has died. After `time_limit` seconds, the job is dead; None: no limit.

        etcd RPCs: those of `claim`.

        Example:
            async def send(job):
                await client.put("sent", job.value, fence=job)
            mail = client.queue("mail")
            async with client.watch("sent") as sent, mail.start(send, time_limit=60):
                await mail.put("ada@example.com")
                event = await sent.next()
                print(event.value)  # b'ada@example.com'
        """
        claimant = AsyncClaimant(self._session, self._spec, ttl, time_limit)
        claim = partial(AsyncClaim(claimant).run, AsyncJob, Deadline(None))
        return AsyncWorker(AsyncWorkLoop(claimant, claim, function))

    @opens
    async def claim(self, *, ttl: int = 10, timeout: float | None = None) -> AsyncJob[V]:
        """Claim the first waiting job. Wait up to `timeout` seconds for one; 0: do not wait, None: no limit.

        The claim is kept alive for as long as the job takes. If the worker fails, it ends after `ttl` seconds. Outages
        only delay the claim. If it is cancelled or gets no response, it is undone, or else counts as an attempt.
        Idle workers wait in line. One that freezes or dies there delays the next job by at most its `ttl`.

        etcd RPCs: `KV.Txn` and `Lease.LeaseGrant`, and `Watch.Watch` while waiting.

        Raises:
            TimeoutError: there was no job in time.
            Unavailable, OutcomeUnknown: the cluster did not respond until the timeout. No job is lost.
            LeaseTTLTooLarge: the TTL is above the server's maximum.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            mail = client.queue("mail")
            await mail.put("ada@example.com")
            async with mail.claim() as job:
                print(job.value)  # b'ada@example.com'
        """
        return await AsyncClaim(AsyncClaimant(self._session, self._spec, ttl)).run(AsyncJob, Deadline(timeout))

    async def count(self, *, timeout: float | None = None) -> int:
        """Return the number of jobs that are waiting, delayed or running. Dead ones do not count.

        etcd RPC: `KV.Txn`.

        Example:
            mail = client.queue("mail")
            await mail.put("ada@example.com")
            print(await mail.count())  # 1
        """
        reads = [GetRange(prefix=folder, limit=1) for folder in ("waiting/", "postponed/", "reserved/")]
        result = await self._keys.txn(then=reads, timeout=timeout)
        return sum(result[read].count for read in reads)

    async def jobs(
        self, state: JobState | None = None, *, timeout: float | None = None
    ) -> AsyncGenerator[JobInfo[V], None]:
        """Yield the jobs in a state, or all jobs, beginning with the waiting ones in their order.

        The states are those of one revision. A job is "delayed" until it is claimed. After the death of its worker, it
        is "running" until any worker looks for a job. `timeout` applies to each request.

        etcd RPCs: `KV.Range` and `KV.Txn`.

        Raises:
            Compacted: that revision was compacted before the last job was read.

        Example:
            mail = client.queue("mail")
            await mail.put("ada@example.com")
            await mail.put("bob@example.com", delay=3600)
            print([job.state async for job in mail.jobs()])  # ['waiting', 'delayed']
        """
        if state is not None and state not in FOLDERS:
            raise ValueError(f"there is no state {state!r}: use one of {', '.join(FOLDERS)}")
        revision = await self._revision(timeout)
        for folder in FOLDERS.values() if state is None else [FOLDERS[state]]:
            async for page in self._keys.pages(prefix=folder, revision=revision, timeout=timeout):
                for first in range(0, len(page), BATCH):
                    for info in await self._with_values(page.items[first : first + BATCH], timeout):
                        yield info

    async def retry(self, job: str, *, timeout: float | None = None) -> bool:
        """Append the dead job with this ID to the queue, with all its attempts. Return False if there is none.

        etcd RPCs: `KV.Range` and `KV.Txn`.

        Raises:
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            mail = client.queue("mail")
            await mail.put("ada@example.com")
            async with mail.claim() as job:
                await job.reject("no such address")
            print(await mail.retry(job.id))  # True
        """
        key = _dead_key(job)
        while dead := await self._keys.range(key, key + "\0", timeout=timeout):
            record = Record(time=self._spec.now(), claim=Record.decode(dead[0].value).claim)
            unchanged = Key(key).revision == dead[0].revision
            if await self._keys.txn(when=[unchanged], then=record.replaces(key, dead.revision), timeout=timeout):
                return True
        return False

    async def discard(self, job: str, *, timeout: float | None = None) -> bool:
        """Delete the dead job with this ID. Return False if there is none.

        etcd RPC: `KV.Txn`.

        Example:
            mail = client.queue("mail")
            await mail.put("ada@example.com")
            async with mail.claim() as job:
                await job.reject("no such address")
            print(await mail.discard(job.id))  # True
        """
        key = _dead_key(job)
        return (await self._keys.txn(when=[Key(key).exists], then=removal(key), timeout=timeout)).succeeded

    async def _revision(self, timeout: float | None) -> int:
        """Return the current revision of the store."""
        return (await self._keys.range(prefix="barrier", timeout=timeout)).revision

    async def _with_values(self, items: list[Item[bytes]], timeout: float | None) -> list[JobInfo[V]]:
        """Read the values of jobs, and leave out those that have been completed in the meantime."""
        records = {job_id(item.key): Record.decode(item.value) for item in items}
        reads = [Get(f"jobs/{job}") for job in records]
        result = await self._keys.txn(then=reads, timeout=timeout)
        return [
            JobInfo(job, record.state, record.attempts, record.error, item.value, self._spec.scope, record.owner)
            for (job, record), read in zip(records.items(), reads, strict=True)
            if (item := result[read]) is not None
        ]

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


def _dead_key(job: str) -> str:
    if not isinstance(job, str):
        raise TypeError(f"job must be the `id` of a job, not {job!r}")
    return f"dead/{job}"
