"""The worker of a queue or a schedule: it claims jobs, calls the program's function, and records the outcomes.

The function runs apart from the worker's own task. So whatever it raises, and however long it hangs, the worker can
report the failure and go on.
"""

import contextlib
import inspect
import logging
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import Any, Self, TypeVar

from raftkv.client._async.connections import CLOSED
from raftkv.client._async.recipes.job import AsyncAttempt, error_text
from raftkv.client._async.recipes.keeper import AsyncKeeper
from raftkv.client._async.runtime import Executor, Signal, current_owner
from raftkv.client._async.session import AsyncSession
from raftkv.client._async.watch import AsyncWatch
from raftkv.client._core.deadline import Deadline, in_seconds
from raftkv.client._core.failover import PAUSE_SECONDS
from raftkv.client._core.jobs import QueueSpec
from raftkv.client.errors import ClientError, is_transient

T = TypeVar("T")

REFUSED_SECONDS = 5.0
"""Pause of a worker after the cluster has refused a request."""
OUTAGE_SECONDS = 30.0
"""Duration of an outage after which it is logged. A failover is shorter."""
OUTAGE_CHECK_SECONDS = 10.0
"""Interval at which a queue's idle worker checks its watch for an outage. The check sends no request."""
_STOPPED = "it is closed"

log = logging.getLogger("raftkv.client")


class Work:
    """The program's function and its time limit. `AsyncQueue.start` describes the arguments.

    Raises:
        TypeError, ValueError: one of them is not valid.
    """

    def __init__(
        self, function: Callable[[Any], object], time_limit: float | timedelta | None, retry_after_limit: bool
    ) -> None:
        if not callable(function) or inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"function must be a function that takes the job and does not yield, not {function!r}")
        seconds = in_seconds(time_limit)
        if seconds is not None and not (isinstance(seconds, int | float) and seconds > 0):
            raise ValueError(f"time_limit must be None, or seconds or a timedelta above 0, not {time_limit!r}")
        self.function = function
        self.seconds = seconds
        self.final_limit = 0 if retry_after_limit else seconds or 0
        """Seconds after which a job is given up; 0: never."""

    @property
    def limit_error(self) -> str:
        """The error of an attempt that has exceeded the time limit."""
        return f"it exceeded its time limit of {self.seconds:g} s"


class AsyncWaiter:
    """Waits for a watch until another task interrupts it, so that an idle worker need not poll for its end."""

    def __init__(self, queue: QueueSpec[Any], check: Callable[[], None] = lambda: None, final_limit: float = 0) -> None:
        self._queue = queue
        self.check = check
        """The function that checks whether the worker has ended, as `AsyncKeeper.check` does."""
        self.final_limit = final_limit
        """The worker's `Work.final_limit`, which each claim records."""
        self._watch: AsyncWatch[Any] | None = None
        self._outage: Deadline | None = None
        """When to log the current outage, if there is one."""

    async def log_outage(self, step: Callable[[], Awaitable[T]]) -> T:
        """Return the result of a step that is repeated until the cluster responds. Log a long outage once."""
        try:
            result = await step()
        except ClientError as error:
            self._note_outage(error)
            raise
        self._outage = None
        return result

    async def wait(self, watch: AsyncWatch[Any], seconds: float) -> bool:
        """Return the result of `watch.wait`.

        Raises:
            Closed: the worker has ended.
        """
        self._watch, self._outage = watch, None
        self.check()
        deadline = Deadline(seconds)
        while not await watch.wait(min(deadline.remaining, OUTAGE_CHECK_SECONDS)):
            if not deadline.remaining:
                return False
            # A watch reconnects without an error, so no request of an idle worker fails.
            if problem := watch.problem:
                self._note_outage(problem)
            else:
                self._outage = None
        return True

    async def interrupt(self) -> None:
        """End the current wait. Call this after `check` has begun to raise its error."""
        if self._watch is not None:
            await self._watch.close()

    def _note_outage(self, error: ClientError) -> None:
        self._outage = self._outage or Deadline(OUTAGE_SECONDS)
        if is_transient(error) and not self._outage.remaining:
            log.warning("%s cannot run in this process until the cluster responds: %s", self._queue, error)
            self._outage = Deadline(None)


_AnyJob = AsyncAttempt[Any]
Claimer = Callable[[AsyncWaiter], Awaitable[_AnyJob]]
"""Waits for the next job, and claims it."""


class _Call:
    """The outcome of one call of the program's function."""

    def __init__(self, name: str, limit: Deadline) -> None:
        self._name = name
        self._limit = limit
        self.changed = Signal()
        self.done = False
        self.in_time = False
        self.error: BaseException | None = None
        self.overrunning = False
        """Whether the worker has logged that it no longer waits for the call."""

    def end(self, error: BaseException | None) -> None:
        """Record that the function has returned, or raised this exception."""
        self.error, self.in_time = error, bool(self._limit.remaining)
        self.done = True
        self.changed.notify()
        if self.overrunning:
            log.warning("%s has ended after its time limit", self._name, exc_info=error)

    async def wait(self, seconds: float) -> bool:
        """Wait up to `seconds` for the end of the function, and return whether it has ended."""
        return await self.changed.wait_for(lambda: self.done, Deadline(seconds).at)


class _Loop(AsyncKeeper):
    """The background task of a worker."""

    def __init__(self, session: AsyncSession, queue: QueueSpec[Any], claim: Claimer, work: Work) -> None:
        super().__init__(session, f"the worker of {queue}")
        self.waiter = AsyncWaiter(queue, self.check, work.final_limit)
        self.caller: object = None
        """The task of the latest call of the function."""
        self._queue = queue
        self._claim = claim
        self._work = work
        self._executor = Executor("raftkv-job")

    async def _step(self) -> None:
        try:
            job = await self._claim(self.waiter)
        except Exception as error:
            self.check()
            # Go on, because an operator can cure a full store or a missing permission.
            log.warning("%s cannot claim a job: %s", self.name, error)
            await self.changed.wait_for(lambda: self.ended, Deadline(REFUSED_SECONDS).at)
            return
        try:
            await self._attempt(job)
        except Exception as error:
            # The function's own errors do not get here: a request has failed, or the function could not be started.
            log.error("attempt %d of %s has no result: %s", job.attempt, self._queue.describe(job.id), error)
            with contextlib.suppress(ClientError):
                await job.release(error=error_text(error))
        except BaseException as error:
            self._executor.abandon()
            await job.__aexit__(type(error), error)
            raise

    async def _attempt(self, job: AsyncAttempt[Any]) -> None:
        """Call the function, and end the claim."""
        limit = job._set_limit(self._work.seconds, self._work.limit_error if self._work.final_limit else "")
        call = _Call(self._queue.describe(job.id), limit)

        def run() -> object:
            self.caller = current_owner()
            return self._work.function(job)

        self._executor.submit(run, call.end)
        while not call.done and limit.remaining:
            await call.wait(min(limit.remaining, job._seconds_until_late()))
        if not call.in_time:
            await self._time_out(job, call)
            return
        job._set_limit(None)
        if call.error is None:
            await job.__aexit__(None)
        else:
            self._log_failure(job, error_text(call.error), call.error)
            await job.release(error=error_text(call.error))

    async def _time_out(self, job: AsyncAttempt[Any], call: _Call) -> None:
        error = self._work.limit_error
        self._log_failure(job, error)
        self._executor.abandon()
        if not await call.wait(Executor.GRACE_SECONDS):
            call.overrunning = True
            name = self._queue.describe(job.id)
            log.warning("%s still runs after its time limit, and cannot be stopped; its fenced writes fail", name)
        if job._limit_error:
            await self._give_up(job, error)
        with contextlib.suppress(ClientError):
            await job.release(error=error)

    async def _give_up(self, job: AsyncAttempt[Any], error: str) -> None:
        """Make the job dead, however long the cluster is unreachable. The end of its lease would cause a retry."""
        record, _ = self._queue.failed(job.attempt, error, final=True)
        while True:
            try:
                await job._give_up(record)
                return
            except ClientError as failure:
                if self.ended:
                    raise
                if not (transient := is_transient(failure)):
                    log.warning("%s cannot give up %s: %s", self.name, self._queue.describe(job.id), failure)
            pause = Deadline(PAUSE_SECONDS if transient else REFUSED_SECONDS)
            await self.changed.wait_for(lambda: self.ended, pause.at)

    def _log_failure(self, job: AsyncAttempt[Any], error: str, cause: BaseException | None = None) -> None:
        if job._released:
            name = self._queue.describe(job.id)
            log.error("the function of %s failed after it had ended the claim: %s", name, error, exc_info=cause)
        else:
            self._queue.log_failure(job.id, job.attempt, error, cause)

    async def _finish(self) -> None:
        self._executor.abandon()
        if self.ended not in (_STOPPED, CLOSED) and not self.inherited:
            log.warning("%s has ended without being closed: %s", self.name, self.ended)


class AsyncWorker:
    """Runs a queue or a schedule until `close`, the end of an `async with` block, or the end of its client.

    It goes on if the program drops it, but does not keep the process alive. After a fork, it stays with the parent.
    It logs each failure to the logger `raftkv.client`.
    """

    def __init__(self, session: AsyncSession, queue: QueueSpec[Any], claim: Claimer, work: Work) -> None:
        """Start a worker. Programs use `AsyncQueue.start` or `AsyncSchedule.start`.

        Args:
            session: the client's session.
            queue: the queue or schedule.
            claim: waits for its next job, and claims it.
            work: what to do with each job.
        """
        self._loop = _Loop(session, queue, claim, work)
        self._loop.start(None)

    async def __aenter__(self) -> Self:
        self._loop.check()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self, *, timeout: float | None = None) -> None:
        """Claim no more jobs, and wait for the end of the current one, which this does not interrupt.

        This returns after at most `timeout` seconds; None: three times the timeout of the client. Called by the job
        itself, it does not wait.

        Example:
            async def send(job):
                await client.put("sent", job.value, fence=job)
            worker = await client.queue("mail").start(send)
            await worker.close()
        """
        self._loop.stop(_STOPPED)
        await self._loop.waiter.interrupt()
        if self._loop.caller is not current_owner():
            await self._loop.join(self._loop.session.deadline(timeout).remaining)
