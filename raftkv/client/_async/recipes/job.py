"""One claim of a job. `raftkv.client._core.jobs` describes the keys."""

import contextlib
import math
import traceback
from collections.abc import Coroutine, Iterable
from dataclasses import replace
from functools import cached_property
from typing import Any, TypeVar

from raftkv import errors
from raftkv.client import rpcs
from raftkv.client._async.holder import AsyncHolder
from raftkv.client._async.keyspace import AsyncKeyspace
from raftkv.client._async.lease import AsyncLease
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.conditions import Key
from raftkv.client._core.deadline import MIN_REQUEST_SECONDS, Deadline
from raftkv.client._core.jobs import JobInfo, QueueSpec, Record, delay_seconds
from raftkv.client._core.operations import Delete, Get, Operation, Put, Txn
from raftkv.client.codecs import Value
from raftkv.client.errors import ClientError, JobLost, Lost, OutcomeUnknown
from raftkv.pb import rpc_pb2

V = TypeVar("V")


def error_text(error: BaseException) -> str:
    """Return the type and the message of an exception."""
    return "".join(traceback.format_exception_only(error)).strip()


class AsyncAttempt(AsyncHolder[V]):
    """One claim of a job, apart from the meaning of its value."""

    LOST = JobLost
    NOUN = "job"

    def __init__(
        self, session: AsyncSession, queue: QueueSpec[V], job: JobInfo[V], lease: AsyncLease, *, token: int
    ) -> None:
        """Wrap a claim that has succeeded. Programs get a job from its queue.

        Args:
            session: the client's session.
            queue: the queue or schedule of the job.
            job: the job after the claim.
            lease: the lease of this claim.
            token: the fencing token, which is the revision of the claim.
        """
        self.id = job.id
        """The ID that `put` returned. It is the same for each attempt."""
        super().__init__(session, queue.scope, queue.name + queue.MARK + b"owners/" + self.id.encode(), lease)
        self.attempt = job.attempts
        """Number of times that the job has been claimed, including this one."""
        self.token = self.revision = self._seen = token
        self._spec = queue
        self._queue = queue.keys
        self._info = job
        self._limit = Deadline(None)
        """The time limit, which a worker sets."""
        self._limit_error = ""
        """The error with which the job is given up after that limit; empty if it is retried, or released in time."""
        self._decided = False
        """Whether a method was called to end the claim. Even if it failed or never ran, the block must not complete."""
        self._unanswered = False
        """Whether a request to complete the job got no response."""

    @property
    def lost(self) -> bool:
        """Whether the claim has ended, as far as this client knows, or its time limit has passed."""
        # Read the clock here. A job that blocks the event loop keeps its worker from ending the claim in time.
        return super().lost or not self._limit.remaining

    async def __aexit__(self, kind: type[BaseException] | None, *details: object) -> None:
        """Complete the job as `complete` does, unless the block has raised an exception or ended the claim."""
        error = details[0] if details else None
        try:
            if kind is None and not self._decided:
                await self.complete()
        except BaseException as failure:
            error = failure
            raise
        finally:
            with contextlib.suppress(ClientError):
                if isinstance(error, BaseException):
                    # Ctrl-C or a cancellation is not the fault of the job, so another worker may take it at once.
                    delay = None if isinstance(error, Exception) else 0
                    await self.release(delay=delay, error=error_text(error))
                else:
                    await self.release()

    def complete(
        self, *, then: Iterable[Operation[Value[V]]] = (), timeout: float | None = None
    ) -> Coroutine[Any, Any, None]:
        """Remove the job from the queue, and run the operations of `then` in the same transaction: at most once.

        Plain keys belong to the namespace of the queue. A request without a response is repeated for up to `timeout`
        seconds; None: three times the timeout of the client.

        etcd RPCs: `KV.Txn`, then `Lease.LeaseRevoke`.

        Raises:
            JobLost: the claim has ended, and nothing was changed. Another worker may have the job.
            OutcomeUnknown: the job was either completed with its operations, or returns to the queue without them.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.
            Refused: the operations of `then` caused one of the errors of `AsyncClient.txn`.

        Example:
            mail = client.queue("mail")
            await mail.put("ada@example.com")
            async with mail.claim() as job:
                await job.complete(then=[Put(f"sent/{job.id}", job.value)])
            print(await client.count("sent/"))  # 1
        """
        self._decided = True
        return self._complete(then, timeout)

    def release(
        self, *, delay: float | None = None, error: str = "released", timeout: float | None = None
    ) -> Coroutine[Any, Any, None]:
        """End this attempt as failed. If this raises an error, the attempt ends when the lease expires.

        The job is tried again after `delay` seconds; None: the backoff of the queue. After its last attempt, it is dead
        instead. `AsyncQueue.jobs` shows the `error`.

        etcd RPCs: `Lease.LeaseGrant` or `KV.Range`, then `KV.Txn` and `Lease.LeaseRevoke`.

        Raises:
            LeaseTTLTooLarge: the delay is above the server's maximum TTL.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            mail = client.queue("mail")
            await mail.put("ada@example.com")
            async with mail.claim() as job:
                await job.release(delay=600, error="the mailbox is full")
            print([one.state async for one in mail.jobs()])  # ['delayed']
        """
        self._decided = True
        seconds = None if delay is None else delay_seconds("delay", delay)
        return self._fail(*self._spec.failed(self.attempt, str(error), seconds), timeout)

    def reject(self, error: str, *, timeout: float | None = None) -> Coroutine[Any, Any, None]:
        """Make the job dead at once, because no attempt can succeed. If the claim is lost first, it is tried again.

        etcd RPCs: `KV.Txn`, then `Lease.LeaseRevoke`.

        Raises:
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            mail = client.queue("mail")
            await mail.put("ada@example.com")
            async with mail.claim() as job:
                await job.reject("no such address")
            print([one.error async for one in mail.jobs("dead")])  # ['no such address']
        """
        self._decided = True
        return self._fail(*self._spec.failed(self.attempt, str(error), final=True), timeout)

    async def _complete(self, then: Iterable[Operation[Value[V]]], timeout: float | None) -> None:
        # Skip the local check for `JobLost` after a call without a response. That call may have completed the job,
        # which only the server knows.
        if not self._unanswered:
            self.check()
        receipt = f"done/{self.id}/{self.lease.id:x}"
        request = self._ending(
            Delete(f"reserved/{self.id}"),
            Delete(f"jobs/{self.id}"),
            Put(receipt, b"", lease=self.lease.id),
            *self._spec.outcome(self.id, Record("running", self.attempt, "", self._info.owner, self._spec.now())),
        )
        request.success.extend(Txn(then=then).request(self._scope).success)
        request.failure.extend(Txn(then=[Get(receipt), Get(f"jobs/{self.id}")]).request(self._queue).success)
        try:
            response = await self._session.repeat(
                lambda limit: self._send(request, limit), self._session.deadline(timeout)
            )
        except ClientError as error:
            if self._unanswered:
                raise OutcomeUnknown(error.code, f"job {self.id} may have been completed: {error}") from error
            raise
        if not response.succeeded:
            completed, unfinished = (bool(read.response_range.kvs) for read in response.responses)
            if not completed:
                lost = self.rejected()
                if unfinished or not self._unanswered:
                    raise lost
                raise OutcomeUnknown(lost.code, f"job {self.id} was completed, but perhaps by another worker")
        self._unanswered = False
        with contextlib.suppress(ClientError):
            await super().release()

    async def _fail(self, record: Record, delay: int, timeout: float | None) -> None:
        """End the claim, and store the job's new record."""
        if self._limit.remaining:
            self._limit_error = ""
        elif self._limit_error:
            # A function that releases its job when it is cancelled has not asked for a retry after the time limit.
            record, delay = self._spec.failed(self.attempt, self._limit_error, final=True)
        try:
            if not super().lost:
                # Revoking the lease would end the attempt too, but would record neither the error nor the delay.
                seconds = min(self._session.timeout, max(self.lease.remaining, MIN_REQUEST_SECONDS))
                seconds = seconds if timeout is None else timeout
                self.lease.abandon()
                try:
                    await self._store(record, delay, seconds)
                except errors.LeaseNotFound:
                    # The delay is over already.
                    await self._store(replace(record, state="waiting"), 0, seconds)
        finally:
            await super().release(timeout=timeout)

    async def _store(self, record: Record, delay: int, timeout: float) -> None:
        keys, revision, timer = AsyncKeyspace(self._session, self._queue), 0, 0
        if delay:
            timer = (await keys.lease(delay, timeout=timeout)).id
        elif record.state == "waiting":
            revision = (await keys.range(prefix="barrier", timeout=timeout)).revision
        unreserve = [] if delay else [Delete(f"reserved/{self.id}")]
        write, *owner = record.writes(self.id, revision=revision, lease=timer)
        request = self._ending(*unreserve, write, *owner, *self._spec.outcome(self.id, record))
        # If the request is sent twice, only the record shows that it has taken effect.
        request.failure.extend(Txn(then=[Get(write.key)]).request(self._queue).success)
        response = await self._connections.call(rpcs.REPEATABLE_TXN, request, timeout)
        if response.succeeded or any(kv.value == record.encode() for kv in response.responses[0].response_range.kvs):
            self._spec.log_decision(self.id, record, delay)

    async def _give_up(self, record: Record) -> None:
        """Store a dead record even if the lease has ended, unless the job has gone on. This may be repeated."""
        keys, reserved = AsyncKeyspace(self._session, self._queue), f"reserved/{self.id}"
        writes: list[Operation[bytes]] = [Delete(reserved), Delete(prefix=f"owners/{self.id}/")]
        writes += [*record.writes(self.id), *self._spec.outcome(self.id, record)]
        while True:
            # A forked child must not act for its parent.
            self._connections.check()
            found = await keys.txn(then=[current := Get(reserved), dead := Get(f"dead/{self.id}")])
            if (item := found[dead]) is not None and item.value == record.encode():
                break
            # Each claim creates this key anew. The number of the attempt would repeat after `AsyncQueue.retry`.
            if (item := found[current]) is None or item.create_revision != self.token:
                return
            if await keys.txn(when=[Key(reserved).revision == item.revision], then=writes):
                break
        self._deleted = True
        self._spec.log_decision(self.id, record, 0)

    def _lost_error(self) -> Lost:
        if self._limit.remaining:
            return super()._lost_error()
        return JobLost(f"{self._spec.describe(self.id)} is not held: its time limit has passed")

    def _set_limit(self, seconds: float | None, error: str = "") -> Deadline:
        """Let the claim count as lost after this many seconds from now; None: never. Workers call this.

        With an `error`, the job is not retried after that.
        """
        self._limit, self._limit_error = Deadline(seconds), error
        return self._limit

    def _seconds_until_late(self) -> float:
        """Return the seconds after which to ask again whether this attempt delays other work. Log it if it does."""
        return math.inf

    def _ending(self, *operations: Operation[bytes]) -> rpc_pb2.TxnRequest:
        """Return the transaction that ends this claim and runs the operations. Sent again, it has no effect."""
        request = Txn(then=[Delete(f"owners/{self.id}/{self.lease.id:x}"), *operations]).request(self._queue)
        request.compare.append(self.fence())
        return request

    async def _send(self, request: rpc_pb2.TxnRequest, timeout: float) -> rpc_pb2.TxnResponse:
        try:
            return await self._connections.call(rpcs.TXN, request, timeout)
        except OutcomeUnknown:
            self._unanswered = True
            raise


class AsyncJob(AsyncAttempt[V]):
    """One claim of a job, with its own lease and fencing token. Its loss raises `JobLost`.

    The end of an `async with` block completes the job. The attempt fails if the block raises an exception, with
    `release`, or after the TTL if the worker dies or its last reference to the job is gone.
    """

    @cached_property
    def value(self) -> V:
        """The value of the job. It is decoded here, so that a `DecodeError` fails only this attempt."""
        return self._info.value
