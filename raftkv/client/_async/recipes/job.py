"""One claim of a job. `raftkv.client._core.jobs` describes the keys."""

import contextlib
import logging
import traceback
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from dataclasses import replace
from functools import cached_property, partial
from typing import Any, TypeVar

from raftkv import errors
from raftkv.client import rpcs
from raftkv.client._async.holder import AsyncHolder
from raftkv.client._async.lease import AsyncLease
from raftkv.client._async.lease_stream import EXPIRED
from raftkv.client._async.runtime import sleep
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.conditions import Key
from raftkv.client._core.deadline import MIN_REQUEST_SECONDS, Deadline
from raftkv.client._core.failover import PAUSE_SECONDS
from raftkv.client._core.jobs import QueueSpec, Record, job_id, removal, valid_delay
from raftkv.client._core.operations import Delete, Get, Operation, Put, Txn
from raftkv.client._results import Item
from raftkv.client.codecs import Value
from raftkv.client.errors import ClientError, JobLost, Lost, OutcomeUnknown, is_transient
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code

V = TypeVar("V")

log = logging.getLogger("raftkv.client")


def error_text(error: BaseException) -> str:
    """Return the type and the message of an exception."""
    return "".join(traceback.format_exception_only(error)).strip()


class AsyncAttempt(AsyncHolder[V]):
    """One claim of a job, apart from the meaning of its value."""

    LOST = JobLost
    NOUN = "job"

    def __init__(
        self, session: AsyncSession, queue: QueueSpec[V], value: Item[bytes], record: Item[bytes], lease: AsyncLease
    ) -> None:
        """Wrap a claim that has succeeded. Programs get a job from its queue.

        Args:
            session: the client's session.
            queue: the queue or schedule of the job.
            value, record: what is stored for the job after the claim.
            lease: the lease of this claim.
        """
        self.id = job_id(value.key)
        """The ID that `put` returned. It is the same for each attempt."""
        super().__init__(session, queue.scope, queue.name + queue.MARK + b"owners/" + self.id.encode(), lease)
        self._record = Record.decode(record.value)
        self.attempt = self._record.attempts
        """Number of times that the job has been claimed, including this one."""
        self.token = self.revision = self._seen = record.revision
        self._spec = queue
        self._stored = value.value
        self._limit = Deadline(self._record.limit or None)
        self._stopping: Callable[[], object] = lambda: False
        """Returns whether the worker of this job has been stopped."""
        self._decided = False
        """Whether a method was called to end the claim. Even if it failed or never ran, the block must not complete."""
        self._warned = False
        """Whether the program has learned that the claim is lost. It may then have left its work unfinished."""
        self._unanswered = False
        """Whether a request to end the claim got no response."""

    def __repr__(self) -> str:
        return f"<attempt {self.attempt} of {self._spec.describe(self.id)}>"

    @property
    def lost(self) -> bool:
        """Whether the lease or the time limit has ended. Once this was true, the job needs an explicit `complete`."""
        # Read the clock here. A job that blocks the event loop keeps its worker from ending the claim in time.
        self._warned = self._warned or super().lost or not self._limit.remaining
        return self._warned

    async def __aexit__(self, kind: type[BaseException] | None, error: object = None, *_: object) -> None:
        """Complete the job as `complete` does, unless the block has failed, ended the claim or seen its loss."""
        try:
            if kind is None and not self._decided:
                if self._warned:
                    raise self._unfinished()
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

        This works even after the lease or the time limit has ended, until the job is claimed again. Plain keys belong
        to the namespace of the queue. An outage delays this by up to `timeout` seconds; None: no limit.

        etcd RPCs: `KV.Txn`, then `Lease.LeaseRevoke`.

        Raises:
            JobLost: the job was released, claimed again or deleted, and nothing was changed.
            OutcomeUnknown: the job was either completed with its operations, or returns to the queue without them.
            NoSpace: `then` has a put, and the store is over its quota or the alarm NOSPACE is active.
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

        etcd RPCs: `KV.Txn`, then `Lease.LeaseRevoke`.

        Raises:
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            mail = client.queue("mail")
            await mail.put("ada@example.com")
            async with mail.claim() as job:
                await job.release(delay=600, error="the mailbox is full")
            print([one.state async for one in mail.jobs()])  # ['delayed']
        """
        self._decided = True
        seconds = None if delay is None else valid_delay("delay", delay)
        return self._fail(self._spec.failed(self._record, str(error), seconds), timeout)

    def reject(self, error: str, *, timeout: float | None = None) -> Coroutine[Any, Any, None]:
        """Make the job dead at once, because no attempt can succeed, unless it has been claimed again.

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
        return self._fail(self._spec.failed(self._record, str(error), final=True), timeout)

    async def _complete(self, then: Iterable[Operation[Value[V]]], timeout: float | None) -> None:
        if self._connections.ended or self._released:
            raise self._lost_error()
        try:
            await self._persist(partial(self._remove, then=Txn(then=then).request(self._scope).success), timeout)
        except ClientError as error:
            if error.code is Code.ABORTED or (self._unanswered and not isinstance(error, JobLost)):
                raise OutcomeUnknown(error.code, f"job {self.id} may have been completed: {error}") from error
            raise
        with contextlib.suppress(ClientError):
            await super().release()

    async def _fail(self, record: Record, timeout: float | None) -> None:
        """End the claim, and store the job's new record."""
        # A function that releases its job when it is cancelled has not asked for a retry after the time limit.
        if not self._stop_clock():
            return
        try:
            if not self._released and not self._connections.ended:
                # Revoking the lease would end the attempt too, but would record neither the error nor the delay.
                seconds = min(self._session.timeout, max(self.lease.remaining, MIN_REQUEST_SECONDS))
                self.lease.abandon()
                await self._persist(partial(self._store, record), seconds if timeout is None else timeout)
        finally:
            await super().release(timeout=timeout)

    async def _persist(
        self, send: Callable[[float], Awaitable[None]], timeout: float | None, *, refused: bool = False
    ) -> None:
        """Repeat a request through an outage, and with `refused` also until an operator has cured a refusal."""
        deadline, quiet = Deadline(timeout), Deadline(self._session.timeout)
        while True:
            if timeout is None and self._stopping():
                deadline = Deadline(timeout := 3 * self._session.timeout)
            try:
                return await send(deadline.request_seconds(self._session.timeout))
            except ClientError as error:
                self._unanswered |= isinstance(error, OutcomeUnknown)
                curable = is_transient(error) or (refused and not isinstance(error, Lost))
                if not curable or self._connections.ended or deadline.remaining <= PAUSE_SECONDS:
                    raise
                if not quiet.remaining:
                    log.warning("the result of %r is not recorded yet, and is sent again: %s", self, error)
                    quiet = Deadline(None)
                await sleep(PAUSE_SECONDS if is_transient(error) else MIN_REQUEST_SECONDS)

    async def _remove(self, timeout: float, then: Sequence[rpc_pb2.RequestOp] = ()) -> None:
        """Send the completion. This may be repeated."""
        notes = self._spec.outcome(self.id, replace(self._record, error="", time=self._spec.now()))
        notes += [Put(f"done/{self.id}/{self._record.claim}", b"", lease=self.lease.id)] if then else []
        doubt, latest = self._unanswered, None
        while latest is None:
            try:
                latest = await self._end(lambda key: [*removal(key), *notes], timeout, then)
            except (errors.LeaseNotFound, errors.NoSpace) as error:
                # The receipt needs the lease, and each note needs space. The completion is more important.
                if not notes:
                    raise
                notes.pop()
                # etcd applies the write that exceeds its quota, and still reports the error.
                doubt |= isinstance(error, errors.NoSpace)
        if doubt and not latest:
            if then:
                raise ClientError(Code.ABORTED, f"job {self.id} is gone, but perhaps another worker has completed it")
            log.warning("the result of %r got no response: this or another worker has completed the job", self)
        elif latest != self._record.claim:
            self.rejected()
            log.warning("%s", late := f"the result of {self!r} does not count: the job was claimed again, or deleted")
            raise JobLost(late)

    async def _store(self, record: Record, timeout: float) -> None:
        """Send the record of a failed attempt, and log it. This may be repeated."""

        def writes(key: str) -> list[Operation[bytes]]:
            # Another worker may have recorded a failure already. Replace that only to prevent a retry.
            if key.startswith("reserved/") or (record.state == "dead" and not key.startswith("dead/")):
                return [*record.replaces(key, self.token), *self._spec.outcome(self.id, record)]
            return []

        if await self._end(writes, timeout) == record.claim:
            self._spec.log_decision(self.id, record)

    async def _end(
        self, writes: Callable[[str], list[Operation[bytes]]], timeout: float, then: Sequence[rpc_pb2.RequestOp] = ()
    ) -> str:
        """Return the ID of the job's latest claim; empty if the job is gone. If it is this one, end it.

        The transaction runs what `writes` returns for the key of the job's record, and `then`.
        """
        latest, claim, key = f"claims/{self.id}", self._record.claim, self._record.key(self.id)
        while operations := writes(key):
            request = Txn(
                when=[Key(latest).value == f"{claim} {key}".encode()],
                then=[Delete(f"owners/{self.id}/{claim}"), *operations],
                otherwise=[Get(latest), Get(f"done/{self.id}/{claim}")],
            ).request(self._spec.keys)
            request.success.extend(then)
            response = await self._connections.call(rpcs.TXN, request, timeout)
            if response.succeeded or response.responses[1].response_range.kvs:
                break
            found = response.responses[0].response_range.kvs
            other, _, key = (found[0].value.decode(errors="replace") if found else "").partition(" ")
            if other != claim:
                return other
        return claim

    async def _tend(self) -> None:
        """Look after the claim. A worker calls this regularly while its function runs."""
        # After an outage, the client no longer trusts the lease. But a new leader has extended it, and it still keeps
        # other workers from beginning the job.
        if self.lease.loss.startswith(EXPIRED) and not self._released:
            with contextlib.suppress(ClientError):
                renewal = rpc_pb2.LeaseKeepAliveRequest(ID=self.lease.id)
                await self._connections.call(rpcs.LEASE_KEEP_ALIVE, renewal, MIN_REQUEST_SECONDS)

    def _stop_clock(self) -> bool:
        """Lift the time limit unless it has passed, and return whether it was lifted."""
        if in_time := bool(self._limit.remaining):
            self._limit = Deadline(None)
        return in_time

    def _unfinished(self) -> JobLost:
        """Return the error for code that has ended without an exception after it had seen the loss of its claim."""
        return JobLost(f"{self._lost_error()}; call `complete` if the work was finished nevertheless")

    def _lost_error(self) -> Lost:
        self._warned = True
        if self._limit.remaining:
            return super()._lost_error()
        return JobLost(f"{self._spec.describe(self.id)} is not held: its time limit has passed")


class AsyncJob(AsyncAttempt[V]):
    """One claim of a job, with its own lease and fencing token. Its loss raises `JobLost`.

    The end of an `async with` block completes the job. The attempt fails if the block raises an exception, with
    `release`, or after the TTL if the worker dies or its last reference to the job is gone.
    """

    @cached_property
    def value(self) -> V:
        """The value of the job. It is decoded here, so that a `DecodeError` fails only this attempt."""
        return self._scope.decode(self.id, self._stored)
