"""One claim of a job. `raftkv.client._async.recipes.queue` describes the keys."""

import contextlib
from collections.abc import Coroutine, Iterable
from functools import cached_property
from typing import Any, TypeVar

from raftkv.client import codecs, rpcs
from raftkv.client._async.holder import AsyncHolder
from raftkv.client._async.lease import AsyncLease
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.deadline import MIN_REQUEST_SECONDS
from raftkv.client._core.operations import Delete, Get, Operation, Put, Txn
from raftkv.client._core.scope import Scope
from raftkv.client._results import Item
from raftkv.client.errors import ClientError, JobLost, OutcomeUnknown
from raftkv.pb import rpc_pb2

V = TypeVar("V")


class AsyncJob(AsyncHolder[V]):
    """One claim of a job, with its own lease and fencing token. Its loss raises `JobLost`.

    The end of an `async with` block completes the job. The job returns to its place in the queue if the block raises
    an exception, with `release`, or after the TTL if the worker fails or its last reference to the job is gone.
    """

    LOST = JobLost
    NOUN = "job"

    def __init__(
        self,
        session: AsyncSession,
        scope: Scope[V],
        queue: bytes,
        job: Item[bytes],
        lease: AsyncLease,
        *,
        attempt: int,
        token: int,
    ) -> None:
        """Wrap a claim that has succeeded. Programs get a job from its queue.

        Args:
            session: the client's session.
            scope: prefix and codec of the namespace.
            queue: prefix of the queue's keys within the namespace.
            job: the stored job, with its key relative to `queue`.
            lease: the lease of this claim.
            attempt: number of claims of the job, including this one.
            token: the fencing token, which is the revision of the claim.
        """
        self.id = job.key.removeprefix("jobs/")
        """The ID that `put` returned. It is the same for each attempt."""
        super().__init__(session, scope, queue + b"owners/" + self.id.encode(), lease)
        self.attempt = attempt
        """Number of times that the job has been claimed, including this one."""
        self.token = self.revision = self._seen = token
        self._queue = Scope(scope.key(queue), codecs.BYTES)
        self._stored = job.value
        self._decided = False
        """Whether `complete` or `release` was called. Even if that failed or never ran, the block must not complete."""
        self._unanswered = False
        """Whether a request to complete the job got no response."""

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Complete the job as `complete` does, unless the block has raised an exception or ended the claim."""
        try:
            if kind is None and not self._decided:
                await self.complete()
        finally:
            with contextlib.suppress(ClientError):
                await self.release()

    @cached_property
    def value(self) -> V:
        """The value of the job. It is decoded here, so that a worker can catch a `DecodeError` and discard the job."""
        return self._scope.decode(self.id, self._stored)

    def complete(self, *, then: Iterable[Operation] = (), timeout: float | None = None) -> Coroutine[Any, Any, None]:
        """Remove the job from the queue, and run the operations of `then` in the same transaction: at most once.

        The operations use the namespace of the queue. A request without a response is repeated for up to `timeout`
        seconds; None: three times the timeout of the client.

        etcd RPCs: `KV.Txn`, then `Lease.LeaseRevoke`.

        Raises:
            JobLost: the claim has ended, and nothing was changed. Another worker may have the job.
            OutcomeUnknown: the job was either completed with its operations, or returns to the queue without them.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.
            Refused: the operations of `then` caused one of the errors of `AsyncClient.txn`.
        """
        self._decided = True
        return self._complete(then, timeout)

    def release(self, *, timeout: float | None = None) -> Coroutine[Any, Any, None]:
        """Return the job to its place in the queue. If this raises an error, it returns when the lease expires.

        etcd RPCs: `KV.Txn`, then `Lease.LeaseRevoke`.

        Raises:
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.
        """
        self._decided = True
        return self._release(timeout)

    async def _complete(self, then: Iterable[Operation], timeout: float | None) -> None:
        # Skip the local check for `JobLost` after a call without a response. That call may have completed the job,
        # which only the server knows.
        if not self._unanswered:
            self.check()
        receipt = f"done/{self.id}/{self.lease.id:x}"
        request = self._ending(Delete(f"jobs/{self.id}"), Put(receipt, b"", lease=self.lease.id))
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

    async def _release(self, timeout: float | None) -> None:
        try:
            if not self.lost:
                # Revoking the lease would suffice, but the next worker would have to search for the job.
                seconds = min(self._session.timeout, max(self.lease.remaining, MIN_REQUEST_SECONDS))
                self.lease.abandon()
                request = self._ending(Put(f"waiting/{self.id}", str(self.attempt)))
                await self._connections.call(rpcs.REPEATABLE_TXN, request, seconds if timeout is None else timeout)
        finally:
            await super().release(timeout=timeout)

    def _ending(self, *operations: Operation) -> rpc_pb2.TxnRequest:
        """Return the transaction that ends this claim and runs the operations. Sent again, it has no effect."""
        claim = Delete(f"running/{self.id}"), Delete(f"owners/{self.id}/{self.lease.id:x}")
        request = Txn(then=[*claim, *operations]).request(self._queue)
        request.compare.append(self.fence())
        return request

    async def _send(self, request: rpc_pb2.TxnRequest, timeout: float) -> rpc_pb2.TxnResponse:
        try:
            return await self._connections.call(rpcs.TXN, request, timeout)
        except OutcomeUnknown:
            self._unanswered = True
            raise
