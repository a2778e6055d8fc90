"""A periodic job that runs once among all workers. `raftkv.client._core.schedules` describes its keys.

There is no leader, whose clock or pause could hold up the others. Each worker waits for the due time by its own clock,
and the first one adds the job.
"""

import contextlib
import logging
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Generic, TypeVar

from raftkv import errors
from raftkv.client._async.keyspace import AsyncKeyspace
from raftkv.client._async.recipes.claim import AsyncClaim, AsyncMover
from raftkv.client._async.recipes.job import AsyncAttempt
from raftkv.client._async.recipes.worker import AsyncClaimant, AsyncWorker, AsyncWorkLoop
from raftkv.client._async.runtime import opens
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.conditions import Key
from raftkv.client._core.deadline import Deadline
from raftkv.client._core.jobs import Record, due_time, job_id, removal
from raftkv.client._core.operations import Get, GetRange, Operation, Put, Txn
from raftkv.client._core.schedule_status import ScheduleStatus
from raftkv.client._core.schedules import PROGRESS_KEY, MissedRuns, Progress, ScheduleSpec, Step, due_times, run_id
from raftkv.client._core.timetable import Timetable
from raftkv.client._results import Item, Range
from raftkv.client.errors import ClientError

V = TypeVar("V")

KEPT_FAILURES = 100
"""Number of dead runs and ranges of missed times that remain when the next run is added."""

log = logging.getLogger("raftkv.client")


class AsyncRun(AsyncAttempt[V]):
    """One attempt to run a schedule for a due time. It completes, fails and fences writes as an `AsyncJob` does."""

    NOUN = "run"
    _next: tuple[float, str] = (math.inf, "")
    """The first due time after the claim, in seconds since 1970 and in ISO 8601."""

    @property
    def due(self) -> datetime:
        """The due time, with the offset of the schedule's time zone. It is the same for each attempt."""
        return datetime.fromisoformat(due_times(self.id).first)

    async def _tend(self) -> None:
        await super()._tend()
        due, due_text = self._next
        if due <= self._spec.now():
            log.warning("%s is still running, and delays the run for %s", self._spec.describe(self.id), due_text)
            self._next = math.inf, ""


@dataclass(frozen=True)
class _State:
    """The keys of a schedule at one revision."""

    revision: int
    stored: Item[bytes] | None
    """The `Progress`."""
    run: Item[bytes] | None
    """The record of the unfinished run."""
    running: bool
    """Whether a worker holds a run."""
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
        self._mover = AsyncMover(self._keys, spec)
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
    ) -> AsyncWorker:
        """Store the timetable, and start a worker that calls `function` with its runs in a background task.

        A different stored timetable is replaced, and that is logged. The new one has no due time before this moment,
        and what was due under the old one still runs. If the cluster fails to store it now, the worker does so later.

        The function takes the run. If it returns, that is completed. If it raises an error, the attempt fails, as it
        does `ttl` seconds after this process has died. After `time_limit` seconds, the run is dead; None: no limit.

        etcd RPCs: those of `claim`.

        Raises:
            TypeError: the schedule was created without `every` or `cron`.

        Example:
            async def report(run):
                await client.put(f"reports/{run.due.date()}", "sent", fence=run)
            worker = await client.schedule("report", cron="0 3 * * *").start(report, time_limit=3600)
            await worker.close()
        """
        claimant = AsyncClaimant(self._session, self._spec, ttl, time_limit)
        loop = AsyncWorkLoop(claimant, lambda: self._claim(claimant, Deadline(None)), function)
        self._declared = False
        self._session.timetables.discard((self._spec.keys.prefix, self._times))
        with contextlib.suppress(ClientError):
            await self._declare(self._session.timeout)
        return AsyncWorker(loop)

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
        return await self._claim(AsyncClaimant(self._session, self._spec, ttl), Deadline(timeout))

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
        return ScheduleStatus.of(await self._keys.range(prefix="", timeout=timeout), self._spec.now())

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
                due = due_times(job_id(state.run.key)).first
                retry = replace(state.record, state="waiting", error=state.error, owner="", delay=0)
                done = await self._mover.move(state.run, retry, timeout)
            else:
                progress = Progress.decode(state.stored.value)
                due = progress.text(self._spec.now())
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
        folders = ("reserved/", "waiting/", "postponed/", "owners/", "dead/")
        reads = [GetRange(prefix=folder, limit=4) for folder in folders]
        result = await self._keys.txn(then=[progress := Get(PROGRESS_KEY), *reads], timeout=timeout)
        *unfinished, owners, dead = (result[read] for read in reads)
        run = next((found[0] for found in unfinished if found), None)
        return _State(result.revision, result[progress], run, bool(owners), dead)

    async def _declare(self, timeout: float) -> None:
        """Store the timetable if there is none, or if it differs and this client has not yet declared it."""
        if (times := self._times) is None:
            raise TypeError(f'{self._spec} needs a timetable to run: give every=60 or cron="0 3 * * *", for example')
        while True:
            state, now = await self._read(timeout), self._spec.now()
            step, old = Step(Progress.begin(times, now)), ""
            if state.stored is not None:
                # A loop may create this object anew for each run. It must not undo a deployment each time.
                if (self._spec.keys.prefix, times) in self._session.timetables:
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

    async def _claim(self, claimant: AsyncClaimant, deadline: Deadline) -> AsyncRun[V]:
        """Wait for a run and claim it."""
        while True:
            with contextlib.suppress(errors.Compacted):
                if run := await claimant.repeat(lambda: self._step(claimant, deadline), deadline):
                    return run

    async def _step(self, claimant: AsyncClaimant, deadline: Deadline) -> AsyncRun[V] | None:
        """Read the schedule. Then claim its run, give that up, add one that is due, or wait until something changes."""
        claimant.check()
        seconds = deadline.request_seconds(self._session.timeout)
        if not self._declared:
            await self._declare(seconds)
        state, now = await self._read(seconds), self._spec.now()
        if state.stored is None:
            self._warn_once(f"{self._spec} was removed: nothing runs until a worker starts, and stores a timetable")
            await self._wait(state, now, math.inf, deadline, claimant)
            return None
        progress, record = Progress.decode(state.stored.value), state.record
        upcoming, retry = progress.upcoming(now), due_time(state.run.key) if state.run else 0
        self._warn_once(self._trouble(state, progress, now))
        if state.run is None:
            if (step := progress.advance(self._missed, now)).progress != progress:
                await self._store(state, step, seconds)
                return None
        elif record.attempts and not state.running and self._missed.catch_up == 1 and progress.is_due(now):
            dead = self._spec.failed(record, f"{state.error}; the next run is due", final=True)
            await self._mover.move(state.run, dead, seconds)
            return None
        elif not state.running and retry <= now:
            with contextlib.suppress(TimeoutError):
                run: AsyncRun[V] = await AsyncClaim(claimant).run(AsyncRun, Deadline(0))
                run._next = upcoming, progress.text(upcoming)
                return run
            return None
        await self._wait(state, now, min(upcoming, retry) if retry > now else upcoming, deadline, claimant)
        return None

    def _trouble(self, state: _State, progress: Progress, now: float) -> str | None:
        """Return what keeps due times from running, if anything does."""
        if early := progress.ran_early(now):
            return (
                f"{self._spec} does not run again for due times up to {early}, which a worker has used when its clock "
                "was ahead of this one: check the clocks"
            )
        if state.run and state.running and progress.is_due(now):
            name = self._spec.describe(job_id(state.run.key))
            return f"{name} is still running on {state.record.owner}, and delays the run for {progress.next_due(now)}"
        return None

    async def _wait(self, state: _State, since: float, due: float, deadline: Deadline, claimant: AsyncClaimant) -> None:
        """Wait for a change, for the time `due`, or until the clock is set back."""
        if not deadline.remaining:
            raise deadline.error(f"{self!r} had no run")
        seconds, start = deadline.request_seconds(self._session.timeout), state.revision + 1
        async with self._keys.watch("owners/", "waiting0", start_revision=start, timeout=seconds) as changes:
            while deadline.remaining and since <= (now := self._spec.now()) < due:
                if await claimant.wait(changes, min(due - now, deadline.remaining)):
                    return

    async def _store(self, state: _State, step: Step, timeout: float | None, warning: str = "") -> bool:
        """Take a step, and log it. Return False if another worker was faster."""
        writes: list[Operation[bytes]] = [Put(PROGRESS_KEY, step.progress.encode())]
        if step.due:
            run, record = run_id(state.revision, step.due), Record(time=self._spec.now())
            writes += [Put(f"jobs/{run}", b""), *record.writes(record.key(run, state.revision))]
        if step.missed:
            run = run_id(state.revision, *step.missed)
            record = Record("dead", error=str(self._missed), time=self._spec.now())
            writes += [*record.writes(record.key(run)), *self._spec.outcome(run, record)]
        for old in state.dead.items[: max(0, state.dead.count - KEPT_FAILURES)]:
            writes += removal(old.key)

        def report() -> None:
            if warning:
                log.warning("%s", warning)
            if step.missed:
                first, last = step.missed
                times = f"time {first}" if first == last else f"times from {first} to {last}"
                log.error("%s missed the due %s: %s", self._spec, times, self._missed)

        # Each new run changes this key, so there is still no other run if the key is unchanged.
        unchanged = Key(PROGRESS_KEY).revision == (state.stored.revision if state.stored else 0)
        return await self._mover.write(Txn(when=[unchanged], then=writes), report, timeout)

    def _warn_once(self, warning: str | None) -> None:
        """Log a warning about a lasting condition, unless it was the last one. None: the condition has ended."""
        if warning and warning != self._warning:
            log.warning("%s", warning)
        self._warning = warning or ""
