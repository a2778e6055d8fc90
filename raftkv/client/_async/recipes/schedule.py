"""A periodic job that runs once among all workers. `raftkv.client._core.schedules` describes its keys.

There is no leader, whose clock or pause could hold up the others. Each worker waits for the due time by its own clock,
and the first one adds the job.
"""

import contextlib
import inspect
import logging
import time
from collections.abc import Awaitable, Callable
from datetime import datetime
from typing import Generic, Self, TypeVar

from raftkv import errors
from raftkv.client import codecs
from raftkv.client._async.keyspace import AsyncKeyspace
from raftkv.client._async.lease import valid_ttl
from raftkv.client._async.recipes.claim import AsyncClaim
from raftkv.client._async.recipes.job import AsyncAttempt
from raftkv.client._async.recipes.keeper import CHECK_SECONDS, AsyncKeeper
from raftkv.client._async.runtime import opens
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.conditions import Key
from raftkv.client._core.deadline import Deadline
from raftkv.client._core.jobs import Record, Retries, job_id, new_job_id
from raftkv.client._core.operations import Delete, Get, GetRange, Operation, Put
from raftkv.client._core.schedules import PROGRESS_KEY, MissedRuns, Progress
from raftkv.client._core.scope import RECIPE_MARK, AnyKey, Scope, key_bytes, key_text
from raftkv.client._core.timetable import Timetable
from raftkv.client._results import Item, Range

V = TypeVar("V")

KEPT_FAILURES = 10
"""Number of dead runs that remain when the next run is added."""
REFUSED_SECONDS = 5.0
"""Pause of a worker after the cluster has refused a request."""

log = logging.getLogger("raftkv.client")


class AsyncRun(AsyncAttempt[V]):
    """One attempt to run a schedule for a due time. It completes, fails and fences writes as an `AsyncJob` does."""

    NOUN = "run"

    @property
    def due(self) -> datetime:
        """The due time, with the offset of the schedule's time zone. It is the same for each attempt."""
        return datetime.fromisoformat(self._info.stored.decode())


class AsyncSchedule(Generic[V]):
    """A periodic job. Each due time is completed at most once, and no run begins while another one holds its lease."""

    def __init__(
        self,
        session: AsyncSession,
        scope: Scope[V],
        name: AnyKey,
        times: Timetable,
        missed: MissedRuns,
        retries: Retries,
    ) -> None:
        """Create a schedule without sending a request. Programs use `AsyncClient.schedule`.

        Args:
            session: the client's session.
            scope: prefix and codec of the namespace.
            name: name of the schedule within the namespace.
            times: the due times.
            missed: what happens to those that have passed.
            retries: what happens to a run after a failed attempt.
        """
        self._session = session
        self._scope = scope
        self._name = key_bytes(name)
        self._times = times
        self._missed = missed
        self._retries = retries
        self._keys = AsyncKeyspace(session, Scope(scope.key(self._name + RECIPE_MARK), codecs.BYTES))

    def __repr__(self) -> str:
        return f"<schedule {key_text(self._name)!r}, {self._times}>"

    @opens
    async def start(self, function: Callable[[AsyncRun[V]], Awaitable[object]], *, ttl: int = 10) -> "AsyncWorker":
        """Call `function` with each run that this process claims, in a background task. Its return completes the run.

        An exception is logged, and fails the attempt. If the process dies, the attempt fails after `ttl` seconds.

        etcd RPCs: those of `claim`.
        """
        if not callable(function):
            raise TypeError(f"function must be a function that takes the run, not {function!r}")
        valid_ttl(ttl)
        self._session.connections.check()

        async def run_next(check: Callable[[], None]) -> None:
            run = await self._claim(ttl, Deadline(None), check)
            try:
                async with run:
                    _check_finished(await function(run))
            except Exception:
                log.exception("attempt %d of %r for %s failed", run.attempt, self, run.due)

        return AsyncWorker(_Runner(self._session, f"the worker of {self!r}", run_next))

    @opens
    async def claim(self, *, ttl: int = 10, timeout: float | None = None) -> AsyncRun[V]:
        """Claim the next run, for an `async with` block. Wait up to `timeout` seconds; 0: do not wait, None: no limit.

        The claim is kept alive for as long as the run takes. If the worker fails, it ends after `ttl` seconds.

        etcd RPCs: `KV.Txn` and `Lease.LeaseGrant`, and `Watch.Watch` while waiting.

        Raises:
            TimeoutError: no run was due in time, or other workers took each one.
            Unavailable, OutcomeUnknown: the cluster did not respond until the timeout.
            LeaseTTLTooLarge: the TTL is above the server's maximum.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.
        """
        return await self._claim(valid_ttl(ttl), Deadline(timeout), self._session.connections.check)

    async def owner(self, *, timeout: float | None = None) -> str | None:
        """Return the worker that holds the current run, as HOST:PID, or None if there is none.

        etcd RPC: `KV.Txn`.
        """
        reserved, owners = GetRange(prefix="reserved/"), GetRange(prefix="owners/")
        state = await self._keys.txn(then=[reserved, owners], timeout=timeout)
        if not (state[reserved] and state[owners]):
            return None
        return Record.decode(state[reserved].items[0].value).owner or None

    async def _claim(self, ttl: int, deadline: Deadline, check: Callable[[], None]) -> AsyncRun[V]:
        """Wait for a run and claim it. `check` may end the wait with an exception."""
        while True:
            with contextlib.suppress(errors.Compacted):
                if run := await self._session.repeat(lambda _: self._step(ttl, deadline, check), deadline):
                    return run

    async def _step(self, ttl: int, deadline: Deadline, check: Callable[[], None]) -> AsyncRun[V] | None:
        """Read the schedule. Then claim its run, add one that is due, or wait until either may be possible."""
        check()
        seconds, progress = deadline.request_seconds(self._session.timeout), Get(PROGRESS_KEY)
        reads = [GetRange(prefix=folder) for folder in ("waiting/", "reserved/", "owners/", "dead/")]
        state = await self._keys.txn(then=[progress, *reads], timeout=seconds)
        waiting, reserved, owners, dead = (state[read] for read in reads)
        now = time.time()
        if waiting or reserved.count > owners.count:
            claim = AsyncClaim(self._session, self._scope, self._name, self._retries, ttl)
            with contextlib.suppress(TimeoutError):
                return await claim.run(AsyncRun, Deadline(0))
        elif reserved or not await self._advance(state[progress], dead, now, seconds):
            await self._wait(state.revision, now, deadline, check)
        return None

    async def _advance(self, stored: Item[bytes] | None, dead: Range[bytes], now: float, timeout: float) -> bool:
        """Begin the schedule or add a run, unless another worker is faster. Return False if there is nothing to do."""
        before = Progress() if stored is None else Progress.decode(stored.value)
        after, due = before.advance(self._times, self._missed, now)
        if after == before:
            return False
        writes: list[Operation[bytes]] = [Put(PROGRESS_KEY, after.encode())]
        if due is not None:
            job = new_job_id(dead.revision)
            writes += [Put(f"jobs/{job}", due.encode()), *Record().writes(job, revision=dead.revision)]
        for old in dead.items[:-KEPT_FAILURES]:
            writes += [Delete(old.key), Delete(f"jobs/{job_id(old.key)}")]
        # Each new job changes this key, so the queue is still empty if the key is unchanged.
        unchanged = Key(PROGRESS_KEY).revision == (0 if stored is None else stored.revision)
        await self._keys.txn(when=[unchanged], then=writes, timeout=timeout)
        return True

    async def _wait(self, revision: int, since: float, deadline: Deadline, check: Callable[[], None]) -> None:
        """Wait for a change after `revision`, for the first due time after `since`, or until the clock is set back."""
        if not deadline.remaining:
            raise deadline.error(f"{self!r} had no run")
        due, seconds = self._times.after(since), deadline.request_seconds(self._session.timeout)
        async with self._keys.watch("owners/", "waiting0", start_revision=revision + 1, timeout=seconds) as changes:
            # One long wait would not notice that the clock was set, or that the machine was suspended.
            while deadline.remaining and since <= (now := time.time()) < due:
                if await changes.wait(min(due - now, deadline.remaining, CHECK_SECONDS)):
                    return
                check()


def _check_finished(result: object) -> None:
    """Keep a run from being completed by a function that has only created a coroutine."""
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError(f"the function returned {result!r}, which never ran: use the client for asyncio")


class _Runner(AsyncKeeper):
    """The background task of a worker."""

    def __init__(
        self, session: AsyncSession, name: str, run_next: Callable[[Callable[[], None]], Awaitable[None]]
    ) -> None:
        super().__init__(session, name)
        self._run_next = run_next

    async def _step(self) -> None:
        try:
            await self._run_next(self.check)
        except Exception as error:
            self.check()
            # Go on, because an operator can cure a full store or a missing permission.
            log.warning("%s cannot claim a run: %s", self.name, error)
            await self.changed.wait_for(lambda: self.ended, Deadline(REFUSED_SECONDS).at)

    async def _finish(self) -> None:
        """Do nothing: each step releases its own run."""


class AsyncWorker:
    """Runs a schedule in the background until `close`, the end of an `async with` block, or the end of its client.

    It goes on if the program drops it, but does not keep the process alive. After a fork, it stays with the parent.
    """

    def __init__(self, runner: _Runner) -> None:
        self._runner = runner
        runner.start(None)

    async def __aenter__(self) -> Self:
        self._runner.check()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self, *, timeout: float | None = None) -> None:
        """Claim no more runs, and wait for the end of the current one, which is never interrupted.

        This returns after at most `timeout` seconds; None: three times the timeout of the client.
        """
        self._runner.stop("it is closed")
        await self._runner.join(self._runner.session.deadline(timeout).remaining)
