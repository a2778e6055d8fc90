"""A periodic job that runs once among all workers. `raftkv.client._core.schedules` describes its keys.

There is no leader, whose clock or pause could hold up the others. Each worker waits for the due time by its own clock,
and the first one adds the job.
"""

import contextlib
import logging
import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Generic, TypeVar

from raftkv import errors
from raftkv.client._async.keyspace import AsyncKeyspace
from raftkv.client._async.lease import valid_ttl
from raftkv.client._async.recipes.claim import AsyncClaim
from raftkv.client._async.recipes.job import AsyncAttempt
from raftkv.client._async.recipes.worker import AsyncWaiter, AsyncWorker, Work
from raftkv.client._async.runtime import opens
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.conditions import Key
from raftkv.client._core.deadline import Deadline
from raftkv.client._core.jobs import QueueSpec, Record, job_id
from raftkv.client._core.operations import Delete, Get, GetRange, Operation, Put
from raftkv.client._core.schedule_status import ScheduleStatus
from raftkv.client._core.schedules import (
    ERROR_KEY,
    PROGRESS_KEY,
    SUCCESS_KEY,
    MissedRuns,
    Progress,
    Step,
    due_times,
    run_id,
)
from raftkv.client._core.scope import SCHEDULE_MARK
from raftkv.client._core.timetable import Timetable
from raftkv.client._results import Item, Range
from raftkv.client.errors import ClientError, OutcomeUnknown

V = TypeVar("V")

KEPT_FAILURES = 100
"""Number of dead runs and ranges of missed times that remain when the next run is added."""
CLOCK_CHECK_SECONDS = 2.0
"""Maximum wait without a look at the clock. No timer notices that the clock was set, or the machine suspended."""

log = logging.getLogger("raftkv.client")


class ScheduleSpec(QueueSpec[V]):
    """The queue of a schedule's runs. It also records the last success and the last error."""

    MARK = SCHEDULE_MARK
    NOUN = "schedule"

    def now(self) -> float:
        return time.time()

    def describe(self, job: str) -> str:
        return f"the run of {self} for {due_times(job)[0]}"

    def outcome(self, job: str, record: Record) -> list[Put[bytes]]:
        return [Put(SUCCESS_KEY if record.state == "running" else ERROR_KEY, record.encode(run=job))]


class AsyncRun(AsyncAttempt[V]):
    """One attempt to run a schedule for a due time. It completes, fails and fences writes as an `AsyncJob` does."""

    NOUN = "run"
    _next: tuple[float, str] = (math.inf, "")
    """The first due time after the claim, in seconds since 1970 and in ISO 8601."""

    @property
    def due(self) -> datetime:
        """The due time, with the offset of the schedule's time zone. It is the same for each attempt."""
        return datetime.fromisoformat(due_times(self.id)[0])

    def _precedes(self, due: float, text: str) -> "AsyncRun[V]":
        """Return this run, after noting the next due time."""
        self._next = due, text
        return self

    def _seconds_until_late(self) -> float:
        if (seconds := self._next[0] - time.time()) > 0:
            return min(seconds, CLOCK_CHECK_SECONDS)
        log.warning("%s is still running, and delays the run for %s", self._spec.describe(self.id), self._next[1])
        self._next = math.inf, ""
        return math.inf


@dataclass(frozen=True)
class _State:
    """The keys of a schedule at one revision."""

    revision: int
    stored: Item[bytes] | None
    """The `Progress`."""
    run: Item[bytes] | None
    """The record of the unfinished run."""
    owned: bool
    """Whether a worker or a delay reserves that run."""
    dead: Range[bytes]
    """The first few dead runs."""

    @property
    def record(self) -> Record:
        """The decoded `run`; an empty record if there is none."""
        return Record.decode(self.run.value) if self.run else Record()

    @property
    def error(self) -> str:
        """Why the last attempt failed, if no worker holds the run."""
        return self.record.abandoned if self.record.state == "running" else self.record.error

    @property
    def running(self) -> bool:
        """Whether a worker holds the run."""
        return self.owned and self.record.state == "running"


class AsyncSchedule(Generic[V]):
    """A periodic job. Each due time is completed at most once, and no run begins while another one holds its lease.

    The timetable is stored in the cluster, and all workers follow the stored one.
    """

    def __init__(
        self, session: AsyncSession, spec: ScheduleSpec[V], times: Timetable | None, missed: MissedRuns
    ) -> None:
        """Create a schedule without sending a request. Programs use `AsyncClient.schedule`.

        Args:
            session: the client's session.
            spec: the queue of the runs.
            times: the timetable to store, if the program gave one.
            missed: what happens to due times that have passed.
        """
        self._session = session
        self._spec = spec
        self._times = times
        self._missed = missed
        self._keys = AsyncKeyspace(session, spec.keys)
        self._declared = False
        """Whether this object has stored its timetable, or found one. If the schedule is gone later, it was removed."""
        self._warning = ""
        """The last warning about a lasting condition, which is logged only once."""

    def __repr__(self) -> str:
        return f"<{self._spec}, {self._times}>" if self._times else f"<{self._spec}>"

    @opens
    async def start(
        self,
        function: Callable[[AsyncRun[V]], Awaitable[object]],
        *,
        ttl: int = 10,
        time_limit: float | timedelta | None = None,
        retry_after_limit: bool = False,
    ) -> AsyncWorker:
        """Store the timetable, and start a worker that calls `function` with its runs in a background task.

        A different stored timetable is replaced, and that is logged. The new one has no due time before this moment,
        and what was due under the old one still runs. If the cluster fails to store it now, the worker does so later.

        etcd RPCs: those of `claim`.

        Args:
            function: takes the run. If it returns, that is completed. If it raises anything, the attempt fails.
            ttl: the seconds after which the attempt fails if this process dies.
            time_limit: the seconds after which the attempt fails if the function has not returned; None: no limit.
            retry_after_limit: whether such an attempt is retried, although its function may still be running.

        Raises:
            TypeError: the schedule was created without `every` or `cron`.

        Example:
            async def report(run):
                await client.put(f"reports/{run.due.date()}", "sent", fence=run)
            worker = await client.schedule("report", cron="0 3 * * *").start(report, time_limit=3600)
            await worker.close()
        """
        work, ttl, declared = Work(function, time_limit, retry_after_limit), valid_ttl(ttl), False
        with contextlib.suppress(ClientError):
            await self._declare(self._session.timeout, replacing=True)
            declared = True
        self._session.connections.check()

        async def claim(waiter: AsyncWaiter) -> AsyncRun[V]:
            nonlocal declared
            if not declared:
                waiter.check()
                await self._declare(self._session.timeout, replacing=True)
                declared = True
            return await self._claim(ttl, Deadline(None), waiter)

        return AsyncWorker(self._session, self._spec, claim, work)

    @opens
    async def claim(self, *, ttl: int = 10, timeout: float | None = None) -> AsyncRun[V]:
        """Claim the next run, for an `async with` block. Wait up to `timeout` seconds; 0: do not wait, None: no limit.

        The claim is kept alive for as long as the run takes. If the worker fails, it ends after `ttl` seconds. A
        client's first claim with a timetable stores it, as `start` does. Its later claims follow the stored one.

        etcd RPCs: `KV.Txn` and `Lease.LeaseGrant`, and `Watch.Watch` while waiting.

        Raises:
            TimeoutError: no run was due in time, or other workers took each one.
            TypeError: the schedule was created without `every` or `cron`.
            Unavailable, OutcomeUnknown: the cluster did not respond until the timeout.
            LeaseTTLTooLarge: the TTL is above the server's maximum.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            async with client.schedule("tick", every=1).claim() as run:
                await run.complete(then=[Put("last tick", run.due.isoformat())])
        """
        ttl, deadline = valid_ttl(ttl), Deadline(timeout)
        if not self._declared:
            # A loop may create this object anew for each run. It must not undo a deployment each time.
            first = (self._spec.keys.prefix, self._times) not in self._session.timetables
            await self._session.repeat(lambda seconds: self._declare(seconds, replacing=first), deadline)
        return await self._claim(ttl, deadline, AsyncWaiter(self._spec))

    async def status(self, *, timeout: float | None = None) -> ScheduleStatus | None:
        """Return the timetable, the next due time and the latest outcomes, or None if the schedule is not stored.

        etcd RPC: `KV.Range`.

        Raises:
            ValueError: the stored state is damaged.

        Example:
            async with client.schedule("tick", every=1).claim() as run:
                status = await client.schedule("tick").status()
                print(status.current.due == run.due, status.last_error)  # True None
        """
        return ScheduleStatus.of(await self._keys.range(prefix="", timeout=timeout), time.time())

    async def owner(self, *, timeout: float | None = None) -> str | None:
        """Return the worker that holds the current run, as HOST:PID, or None if there is none.

        etcd RPC: `KV.Txn`.

        Example:
            print(await client.schedule("report").owner() or "not running")  # not running
        """
        state = await self._read(timeout)
        return state.record.owner if state.running else None

    async def run_now(self, *, timeout: float | None = None) -> datetime:
        """Add a run that is due now, and return its due time. A worker takes it after any unfinished run.

        The due times of the timetable stay as they are. If a run has failed and waits for its next attempt, that
        attempt is made at once instead. `timeout` applies to each request.

        etcd RPC: `KV.Txn`.

        Raises:
            LookupError: the schedule is not stored.
            OutcomeUnknown: the run was added once or not at all.
            NoSpace: the store is over its quota, or the alarm NOSPACE is active.

        Example:
            async def report(run):
                await client.put("report", "sent", fence=run)
            nightly = client.schedule("report", cron="0 3 * * *")
            async with client.watch("report") as reports, nightly.start(report):
                await nightly.run_now()
                print(await reports.wait(timeout=60))  # True
        """
        while True:
            state = await self._read(timeout)
            if state.stored is None:
                raise LookupError(f"{self._spec} is not stored: check its name, or start a worker first")
            if state.run and state.record.attempts and not state.running:
                due = due_times(job_id(state.run.key))[0]
                retry = replace(state.record, state="waiting", error=state.error, owner="")
                done = await self._move(state, state.run, retry, timeout)
            else:
                progress = Progress.decode(state.stored.value)
                due = progress.text(time.time())
                done = await self._store(state, Step(replace(progress, backlog=(*progress.backlog, due))), timeout)
            if done:
                return datetime.fromisoformat(due)

    async def remove(self, *, timeout: float | None = None) -> bool:
        """Delete the schedule with its history. Return False if it was not stored.

        The current run loses its claim. Workers log the removal, and stay idle until a `start` stores a timetable.

        etcd RPC: `KV.DeleteRange`.

        Example:
            async with client.schedule("tick", every=1).claim():
                pass  # The first claim stores the schedule.
            print(await client.schedule("tick").remove())  # True
        """
        return bool(await self._keys.delete(prefix="", timeout=timeout))

    async def _read(self, timeout: float | None) -> _State:
        # A step adds at most two dead runs, so it need not delete more than a few.
        reads = [GetRange(prefix=folder, limit=4) for folder in ("waiting/", "reserved/", "owners/", "dead/")]
        result = await self._keys.txn(then=[progress := Get(PROGRESS_KEY), *reads], timeout=timeout)
        waiting, reserved, owners, dead = (result[read] for read in reads)
        return _State(result.revision, result[progress], next(iter([*reserved, *waiting]), None), bool(owners), dead)

    async def _declare(self, timeout: float, *, replacing: bool) -> None:
        """Store the timetable if there is none, or with `replacing` if the stored one differs."""
        if (times := self._times) is None:
            raise TypeError(f'{self._spec} needs a timetable to run: give every=60 or cron="0 3 * * *", for example')
        while True:
            state, now = await self._read(timeout), time.time()
            step, old = Step(Progress.begin(times, now)), ""
            if state.stored is not None:
                if not replacing:
                    break
                try:
                    before = Progress.decode(state.stored.value)
                except ValueError:
                    old = "an unreadable one"
                else:
                    if before.times == times:
                        break
                    step, old = before.change(times, self._missed, now), str(before.times)
            change = old and f"{self._spec} changes its timetable from {old} to {times}"
            if await self._store(state, step, timeout, change):
                break
        self._declared = True
        self._session.timetables.add((self._spec.keys.prefix, times))

    async def _claim(self, ttl: int, deadline: Deadline, waiter: AsyncWaiter) -> AsyncRun[V]:
        """Wait for a run and claim it."""
        while True:
            with contextlib.suppress(errors.Compacted):
                if run := await self._session.repeat(
                    lambda _: waiter.log_outage(lambda: self._step(ttl, deadline, waiter)), deadline
                ):
                    return run

    async def _step(self, ttl: int, deadline: Deadline, waiter: AsyncWaiter) -> AsyncRun[V] | None:
        """Read the schedule. Then claim its run, give that up, add one that is due, or wait until something changes."""
        waiter.check()
        seconds = deadline.request_seconds(self._session.timeout)
        state, now = await self._read(seconds), time.time()
        if state.stored is None:
            self._warn_once(f"{self._spec} was removed: nothing runs until a worker starts, and stores a timetable")
            await self._wait(state, now, math.inf, deadline, waiter)
            return None
        progress, record = Progress.decode(state.stored.value), state.record
        upcoming = progress.upcoming(now)
        early = progress.ran_early(now)
        self._warn_once(
            early
            and f"{self._spec} does not run again for due times up to {early}, which a worker has used when its clock "
            "was ahead of this one: check the clocks"
        )
        if state.run is None:
            if (step := progress.advance(self._missed, now)).progress != progress:
                await self._store(state, step, seconds)
                return None
        elif record.attempts and not state.running and self._missed.catch_up == 1 and progress.is_due(now):
            dead, _ = self._spec.failed(record.attempts, f"{state.error}; the next run is due", final=True)
            await self._move(state, state.run, dead, seconds)
            return None
        elif not state.owned:
            with contextlib.suppress(TimeoutError):
                run: AsyncRun[V] = await AsyncClaim(self._session, self._spec, ttl, waiter).run(AsyncRun, Deadline(0))
                return run._precedes(upcoming, progress.text(upcoming))
            return None
        if state.run and state.running and not deadline.remaining and progress.is_due(now):
            self._log_delay(state.run, record, progress.next_due(now))
        if await self._wait(state, now, upcoming, deadline, waiter) and state.run and state.running:
            self._log_delay(state.run, record, progress.text(upcoming))
        return None

    async def _wait(self, state: _State, since: float, due: float, deadline: Deadline, waiter: AsyncWaiter) -> bool:
        """Wait for a change, for the time `due`, or until the clock is set back. Return whether that time has come."""
        if not deadline.remaining:
            raise deadline.error(f"{self!r} had no run")
        seconds, start = deadline.request_seconds(self._session.timeout), state.revision + 1
        async with self._keys.watch("owners/", "waiting0", start_revision=start, timeout=seconds) as changes:
            while deadline.remaining and since <= (now := time.time()) < due:
                if await waiter.wait(changes, min(due - now, deadline.remaining, CLOCK_CHECK_SECONDS)):
                    return False
        return time.time() >= due

    async def _store(self, state: _State, step: Step, timeout: float | None, warning: str = "") -> bool:
        """Take a step, and log it. Return False if another worker was faster."""
        writes: list[Operation[bytes]] = [Put(PROGRESS_KEY, step.progress.encode())]
        if step.due:
            run = run_id(state.revision, step.due)
            writes += [Put(f"jobs/{run}", b""), *Record(time=time.time()).writes(run, revision=state.revision)]
        if step.missed:
            run, record = run_id(state.revision, *step.missed), Record("dead", 0, str(self._missed), "", time.time())
            writes += [*record.writes(run), *self._spec.outcome(run, record)]
        for old in state.dead.items[: max(0, state.dead.count - KEPT_FAILURES)]:
            writes += [Delete(old.key), Delete(f"jobs/{job_id(old.key)}")]

        def report() -> None:
            if warning:
                log.warning("%s", warning)
            if step.missed:
                first, last = step.missed
                times = f"time {first}" if first == last else f"times from {first} to {last}"
                log.error("%s missed the due %s: %s", self._spec, times, self._missed)

        # Each new run changes this key, so there is still no other run if the key is unchanged.
        return await self._write(PROGRESS_KEY, state.stored.revision if state.stored else 0, writes, report, timeout)

    async def _move(self, state: _State, run: Item[bytes], record: Record, timeout: float | None) -> bool:
        """Replace the record of a run that no worker holds, and log it. Return False if the run has changed."""
        job = job_id(run.key)
        writes: list[Operation[bytes]] = [Delete(run.key), Delete(prefix="owners/")]
        writes += [*record.writes(job, revision=state.revision), *self._spec.outcome(job, record)]

        def report() -> None:
            if state.record.state == "running":
                self._spec.log_failure(job, record.attempts, state.error)
            self._spec.log_decision(job, record, 0)

        return await self._write(run.key, run.revision, writes, report, timeout)

    async def _write(
        self, key: str, revision: int, writes: list[Operation[bytes]], report: Callable[[], None], timeout: float | None
    ) -> bool:
        """Run `writes` if the key has this revision, and return whether it had. If they may have run, call `report`."""
        try:
            result = await self._keys.txn(when=[Key(key).revision == revision], then=writes, timeout=timeout)
        except OutcomeUnknown:
            # Rather log it twice than never.
            report()
            raise
        if result.succeeded:
            report()
        return result.succeeded

    def _log_delay(self, run: Item[bytes], record: Record, due: str) -> None:
        name = self._spec.describe(job_id(run.key))
        log.warning("%s is still running on %s, and delays the run for %s", name, record.owner, due)

    def _warn_once(self, warning: str | None) -> None:
        """Log a warning about a lasting condition, unless it was the last one. None: the condition has ended."""
        if warning and warning != self._warning:
            log.warning("%s", warning)
        self._warning = warning or ""
