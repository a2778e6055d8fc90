"""The worker of a queue or a schedule: it claims jobs, calls the program's function, and records the outcomes.

The function runs apart from the worker's own task. So whatever it raises, and however long it hangs, the worker can
report the failure and go on.
"""

import contextlib
import contextvars
import inspect
import logging
import math
from collections.abc import Awaitable, Callable
from datetime import timedelta
from functools import partial
from typing import Any, Self, TypeVar

from raftkv.client._async.connections import CLOSED
from raftkv.client._async.lease import valid_ttl
from raftkv.client._async.recipes.job import AsyncAttempt, error_text
from raftkv.client._async.recipes.keeper import CHECK_SECONDS, AsyncKeeper
from raftkv.client._async.runtime import Background, Executor, Signal, at_exit
from raftkv.client._async.session import AsyncSession
from raftkv.client._async.watch import AsyncWatch
from raftkv.client._core.deadline import Deadline, in_seconds
from raftkv.client._core.jobs import QueueSpec
from raftkv.client.errors import ClientError, Closed, JobLost, is_transient

T = TypeVar("T")
_AnyJob = AsyncAttempt[Any]

REFUSED_SECONDS = 5.0
"""Pause of a worker after the cluster has refused a claim."""
OUTAGE_SECONDS = 30.0
"""Duration of an outage after which it is logged. A failover is shorter."""
CLOCK_CHECK_SECONDS = 0.5
"""Maximum wait without a look at the clock. No timer notices that the clock was set, or the machine suspended."""
_STOPPED = "it is closed"

log = logging.getLogger("raftkv.client")


class AsyncClaimant:
    """The settings of a caller that claims jobs. Its waits can be interrupted, so that it need not poll for its end.

    Args:
        session: the client's session.
        queue: the queue or schedule.
        ttl, time_limit: the arguments of `AsyncQueue.start`.

    Raises:
        ValueError: `ttl` or `time_limit` is not valid.
    """

    def __init__(
        self, session: AsyncSession, queue: QueueSpec[Any], ttl: int, time_limit: float | timedelta | None = None
    ) -> None:
        seconds = in_seconds(time_limit)
        if seconds is not None and not (isinstance(seconds, int | float) and seconds > 0):
            raise ValueError(f"time_limit must be None, or seconds or a timedelta above 0, not {time_limit!r}")
        self.session = session
        self.queue = queue
        self.ttl = valid_ttl(ttl)
        self.time_limit = seconds or 0
        self._connections = session.connections
        self._interrupted = False
        self._watch: AsyncWatch[Any] | None = None
        self._outage: Deadline | None = None
        """When to log the current outage, if there is one."""

    def check(self) -> None:
        """Raise `Closed` if no more jobs may be claimed."""
        self._connections.check()
        if self._interrupted:
            raise Closed(_STOPPED)

    async def repeat(self, step: Callable[[], Awaitable[T]], deadline: Deadline) -> T:
        """Repeat a step until the cluster responds, and return its result. Log a long outage once."""

        async def attempt(_: float) -> T:
            try:
                return await step()
            except ClientError as error:
                self._note(error)
                raise

        result = await self.session.repeat(attempt, deadline)
        self._note(None)
        return result

    async def wait(self, watch: AsyncWatch[Any], seconds: float) -> bool:
        """Return the result of `watch.wait`, after at most `CLOCK_CHECK_SECONDS`. The errors are those of `check`."""
        self._watch = watch
        self.check()
        # A watch reconnects without an error, so no request of an idle worker fails.
        self._note(watch.problem)
        return await watch.wait(min(seconds, CLOCK_CHECK_SECONDS))

    async def interrupt(self) -> None:
        """End the current wait, and claim no more jobs."""
        self._interrupted = True
        if self._watch is not None:
            await self._watch.close()

    def _note(self, error: ClientError | None) -> None:
        self._outage = (self._outage or Deadline(OUTAGE_SECONDS)) if error else None
        if error and is_transient(error) and self._outage and not self._outage.remaining:
            log.warning("%s cannot run in this process until the cluster responds: %s", self.queue, error)
            self._outage = Deadline(None)


class _Call:
    """One call of the program's function."""

    def __init__(self, job: _AnyJob) -> None:
        self.job = job
        self.done = False
        self.error: BaseException | None = None
        self.succeeded = False
        """Whether the function has finished the job, and left its completion to the worker."""
        self._changed = Signal()

    def end(self, error: BaseException | None) -> None:
        """Record that the function has returned, or raised this exception."""
        self.job._stop_clock()
        returned = error is None and not self.job._decided
        self.error = self.job._unfinished() if returned and self.job._warned else error
        self.succeeded, self.done = returned and self.error is None, True
        self._changed.notify()

    async def wait(self, seconds: float) -> bool:
        """Wait up to `seconds` for the end of the function, and return whether it has ended."""
        return await self._changed.wait_for(lambda: self.done, Deadline(seconds).at)


class AsyncWorkLoop(AsyncKeeper):
    """The background task of a worker. It calls `function` with each job that `claim` returns."""

    def __init__(
        self, claimant: AsyncClaimant, claim: Callable[[], Awaitable[_AnyJob]], function: Callable[[Any], object]
    ) -> None:
        if not callable(function) or inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"function must be a function that takes the job and does not yield, not {function!r}")
        super().__init__(claimant.session, f"the worker of {claimant.queue}")
        self.claimant = claimant
        self.left = False
        """Whether a stop has given up on the current job. The stops on the program's way out do not wait again."""
        self._claim = claim
        self._function = function
        self._executor = Executor("raftkv-job")
        self._job: _AnyJob | None = None

    async def wait(self, deadline: Deadline) -> None:
        """Wait for the end of this stopped worker, and log the job that delays it."""
        logged = False
        while not await self.join(min(CHECK_SECONDS, deadline.remaining)):
            if not deadline.remaining:
                self.leave("the timeout has passed")
                return
            if not logged and (job := self._job):
                log.warning("%s waits for %r before it stops", self.name, job)
                logged = True

    def leave(self, reason: str, *, cancel: bool = False) -> None:
        """Give up waiting for the current job, if there is one. `cancel` ends it, if that is possible."""
        if (job := self._job) and not self.connections.ended:
            log.warning("%s no longer waits for %r, which may run again: %s", self.name, job, reason)
            self.left = True
            if cancel:
                self._executor.abandon()

    async def _step(self) -> None:
        try:
            self._job = job = await self._claim()
        except Exception as error:
            self.check()
            # Go on, because an operator can cure a full store or a missing permission.
            log.warning("%s cannot claim a job: %s", self.name, error)
            await self.changed.wait_for(lambda: self.ended, Deadline(REFUSED_SECONDS).at)
            return

        def run() -> object:
            _CALLER.set(self.session)
            return self._function(job)

        job._stopping = lambda: self.ended
        call, limit = _Call(job), job._limit
        try:
            self._executor.submit(run, call.end)
            while limit.remaining and not await call.wait(min(limit.remaining, CLOCK_CHECK_SECONDS)):
                await job._tend()
            await self._conclude(call)
        except Executor.CANCELLATIONS as cancellation:
            # The event loop is ending. A function that has ended before still gets its result recorded.
            self.stop("its background task was cancelled")
            self._executor.abandon()
            if not call.done:
                call.end(cancellation)
            await self._conclude(call)
            raise
        finally:
            self._job, self.left = None, False

    async def _conclude(self, call: _Call) -> None:
        """Record the result of a function that has ended, or has reached its time limit."""
        job, done = call.job, call.done
        if call.succeeded:
            await self._record(job, job._remove)
            return
        final = not (done and job._limit.remaining)
        error = error_text(call.error) if call.error else "it was not completed"
        error = f"it exceeded its time limit of {self.claimant.time_limit:g} s" if final else error
        record = self.claimant.queue.failed(job._record, error, final=final)
        if not job._released:
            job.lease.abandon()
            self.claimant.queue.log_failure(job.id, record, call.error)
        elif call.error or not done:
            log.error("%r failed after it had ended the claim: %s", job, record.error, exc_info=call.error)
        if not done:
            self._executor.abandon()
            if not await call.wait(Executor.GRACE_SECONDS):
                log.warning("%r still runs after its time limit, and cannot be stopped; its fenced writes fail", job)
                Background("raftkv-late").start(partial(self._await_late, call))
        if not job._released:
            await self._record(job, job._remove if call.succeeded else partial(job._store, record))

    async def _await_late(self, call: _Call) -> None:
        """Record the success of a function that the worker has left behind."""
        await call.wait(math.inf)
        log.warning("%r has ended after its time limit", call.job, exc_info=call.error)
        if call.succeeded:
            await self._record(call.job, call.job._remove)

    async def _record(self, job: _AnyJob, send: Callable[[float], Awaitable[None]]) -> None:
        """Send a result until it is recorded or too late, or until a stop runs out of time. Then end the lease."""
        try:
            with contextlib.suppress(JobLost):
                await job._persist(send, None, refused=True)
        except ClientError as error:
            log.warning("the result of %r is not recorded, so it may run again: %s", job, error)
            job.lease.abandon()
        else:
            await job.lease.__aexit__()

    async def _finish(self) -> None:
        _LOOPS.discard(self)
        self._executor.abandon()
        if self.ended not in (_STOPPED, CLOSED) and not self.inherited:
            log.warning("%s has ended without being closed: %s", self.name, self.ended)


_LOOPS: set[AsyncWorkLoop] = set()
"""The workers of this process that have not ended."""
_CALLER = contextvars.ContextVar[AsyncSession | None]("raftkv_job", default=None)
"""The session of the worker whose function is running in this context, if any."""


def is_job_of(session: AsyncSession) -> bool:
    """Return whether the caller is the function of one of a client's workers."""
    return _CALLER.get() is session


async def stop_workers(which: object = None, timeout: float | None = None, error: object = None) -> None:
    """Stop one loop, those of a session, or with None all. Wait up to `timeout` seconds, unless `error` cancels."""
    deadline = Deadline(timeout)
    loops = [loop for loop in _LOOPS.copy() if which in (None, loop, loop.session) and not loop.left]
    loops = [loop for loop in loops if loop.connections is loop.session.connections]
    for loop in loops:
        loop.stop(_STOPPED)
        await loop.claimant.interrupt()
    try:
        if isinstance(error, Executor.CANCELLATIONS):
            raise error
        # A job would wait for itself, or for another job that waits for it.
        for loop in [loop for loop in loops if not is_job_of(loop.session)]:
            await loop.wait(deadline)
    except BaseException as interrupt:
        for loop in _LOOPS.copy() if isinstance(interrupt, KeyboardInterrupt) else loops:
            loop.leave(f"the stop was interrupted by {type(interrupt).__name__}", cancel=True)
        for loop in loops:
            await loop.join(Executor.GRACE_SECONDS)
        raise


class AsyncWorker:
    """Runs a queue or a schedule until `close`, or the end of an `async with` block, of its client or of the program.

    It goes on if the program drops it. After a fork, it stays with the parent. It logs each failure to the logger
    `raftkv.client`.
    """

    def __init__(self, loop: AsyncWorkLoop) -> None:
        """Start a worker. Programs use `AsyncQueue.start` or `AsyncSchedule.start`."""
        loop.claimant.check()
        self._loop = loop
        _LOOPS.add(loop)
        at_exit(stop_workers)
        loop.start(None)

    async def __aenter__(self) -> Self:
        self._loop.check()
        return self

    async def __aexit__(self, _: object, error: object, *__: object) -> None:
        await stop_workers(self._loop, None, error)

    async def close(self, *, timeout: float | None = None) -> None:
        """Claim no more jobs, and wait until the current one has ended and its result is recorded.

        The wait ends with a warning after `timeout` seconds; None: at the job's time limit, if it has one. In an
        outage, the worker tries to record the result for three times the timeout of the client. A job of the same
        client does not wait.

        Example:
            async def send(job):
                await client.put("sent", job.value, fence=job)
            worker = await client.queue("mail").start(send)
            await worker.close()
        """
        self._loop.left = False
        await stop_workers(self._loop, timeout)
