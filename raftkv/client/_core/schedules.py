"""What a schedule remembers, and which due time runs next. Without I/O. Times are in seconds since 1970.

A schedule is a queue (`raftkv.client._core.jobs`) with at most one unfinished job, whose ID ends with its due time.
Its keys begin with its name and `.raftkv-schedule/`, and it has three more than a queue:

    schedule    the `Progress`, with the timetable
    success     the ID and the record of the last completed run
    error       those of the last attempt that failed, or of the last missed times

A single transaction adds a job and records its due time as used. Missed times are stored as one dead job.

The progress has spans of used time instead of the last due time. Otherwise a worker whose clock is a year ahead would
stop the schedule for a year. This way it uses a span of its own, and the others continue theirs.
"""

import functools
import itertools
import json
import math
from dataclasses import dataclass, replace
from typing import NamedTuple, TypeVar

from raftkv.client._core.conditions import Key
from raftkv.client._core.jobs import QueueSpec, Record
from raftkv.client._core.operations import Operation, Put, Txn
from raftkv.client._core.scope import SCHEDULE_MARK
from raftkv.client._core.timetable import Timetable

V = TypeVar("V")

PROGRESS_KEY = "schedule"
SUCCESS_KEY = "success"
ERROR_KEY = "error"
MAX_SPANS = 100
"""Maximum number of spans. Beyond it, the shortest gap counts as used, so that no used time is ever forgotten."""
SKEW_SECONDS = 2.0
"""Difference between the clocks of two workers that is not reported."""
CHANGE_SECONDS = 86400.0
"""Time before a change of the timetable that counts as used. A worker whose clock is behind by less than this cannot
run the new timetable for the past. A worker that makes the change with its clock ahead costs at most this much."""

_timetable = functools.lru_cache(maxsize=256)(Timetable)


def run_id(revision: int, *times: str) -> str:
    """Return the ID for a run, or for a first and a last missed time, in ISO 8601. `revision` is a recent one."""
    return f"{revision:016x}-{'_'.join(times)}"


class DueTimes(NamedTuple):
    """The first and the last due time of a run, in ISO 8601."""

    first: str
    last: str


def due_times(run: str) -> DueTimes:
    """Return the first and the last time in a result of `run_id`."""
    times = run.partition("-")[2].split("_")
    return DueTimes(times[0], times[-1])


class ScheduleSpec(QueueSpec[V]):
    """The queue of a schedule's runs. It also records the last success and the last error."""

    MARK = SCHEDULE_MARK
    NOUN = "schedule"

    def describe(self, job: str) -> str:
        return f"the run of {self} for {due_times(job).first}"

    def outcome(self, job: str, record: Record) -> list[Operation[bytes]]:
        if record.state != "running":
            return [Put(ERROR_KEY, record.encode(run=job))]
        # The late result of a run that was given up must not replace the success of a later one.
        return [Txn(when=[Key(f"dead/{job}").missing], then=[Put(SUCCESS_KEY, record.encode(run=job))])]


@dataclass(frozen=True, slots=True)
class MissedRuns:
    """What happens to due times that have passed without a run. `Client.schedule` describes the fields."""

    catch_up: int
    max_late: float | None

    def __post_init__(self) -> None:
        if not (isinstance(self.catch_up, int) and self.catch_up > 0):
            raise ValueError(f"catch_up must be a whole number above 0, not {self.catch_up!r}: use max_late to skip")
        if self.max_late is not None and not (isinstance(self.max_late, int | float) and self.max_late > 0):
            raise ValueError(f"max_late must be None or a number of seconds above 0, not {self.max_late!r}")

    def __str__(self) -> str:
        late = "" if self.max_late is None else f" and max_late={self.max_late:g}"
        return f"no worker was free in time, with catch_up={self.catch_up}{late}"


class Step(NamedTuple):
    """A change of a schedule. Times are in ISO 8601."""

    progress: "Progress"
    due: str | None = None
    """The due time of a new run."""
    missed: tuple[str, str] | None = None
    """The first and the last due time that were newly missed."""


class _Missed(NamedTuple):
    first: int
    last: int


@dataclass(frozen=True, slots=True)
class Progress:
    """The state of a schedule, as it is stored."""

    times: Timetable
    used: tuple[tuple[float, float], ...]
    """Sorted, separate spans (start, end]. An empty one marks when the schedule began."""
    backlog: tuple[str, ...] = ()
    """Due times in ISO 8601 that run first: those of an earlier timetable, and those of `Schedule.run_now`."""
    reported: float = 0
    """The last time that was reported as missed since the last run. It is not used, because the clock may be wrong."""

    @classmethod
    def begin(cls, times: Timetable, now: float) -> "Progress":
        """Return the state of a new schedule."""
        return cls(times, ((now, now),))

    def encode(self) -> bytes:
        """Return the state as JSON."""
        times = {"every": self.times.every, "cron": self.times.cron, "timezone": self.times.timezone}
        fields = {"used": self.used, "backlog": self.backlog, "reported": self.reported}
        return json.dumps(times | fields, separators=(",", ":")).encode()

    @classmethod
    def decode(cls, stored: bytes) -> "Progress":
        """Return a stored state.

        Raises:
            ValueError: it is damaged, or this machine does not know its time zone.
        """
        try:
            fields = json.loads(stored)
            times = _timetable(fields["every"], fields["cron"], fields["timezone"])
            used = tuple(sorted((float(start), float(end)) for start, end in fields["used"]))
            return cls(times, used, tuple(map(str, fields["backlog"])), float(fields["reported"]))
        except (ValueError, TypeError, KeyError) as error:
            raise ValueError(f"the stored timetable cannot be read ({error}): `start` replaces it") from None

    def advance(self, rule: MissedRuns, now: float) -> Step:
        """Return the step that adds the next run and reports missed times, as far as there are any."""
        if self.backlog:
            return Step(replace(self, backlog=self.backlog[1:]), self.backlog[0])
        began = next((start for start, _ in self.used), math.inf)
        if now < began:
            return Step(self._using(now, now))
        floor, pending, missed = self._pending(rule, now)
        texts = missed and (self.text(missed.first), self.text(missed.last))
        if not pending:
            return Step(replace(self, reported=missed.last) if missed else self, None, texts)
        due = pending[0]
        after = self._using(max(floor, self._latest(due - 1)), due)
        return Step(replace(after, reported=0), self.text(due), texts)

    def change(self, times: Timetable, rule: MissedRuns, now: float) -> Step:
        """Return the step to another timetable, which begins at `now`. What the old one would run now still runs."""
        floor, pending, missed = self._pending(rule, now)
        start = min(now, max(floor, min([now - CHANGE_SECONDS, *pending])))
        merged = max(first for first, _ in self._using(start, now).used if first <= now)
        # Begin between two seconds, because `_floor` leaves a due time open at which a span begins.
        used = self._using(math.floor(merged) - 0.5, now).used
        after = Progress(times, used, (*self.backlog, *map(self.text, pending)))
        return Step(after, None, missed and (self.text(missed.first), self.text(missed.last)))

    def is_due(self, now: float) -> bool:
        """Return whether a due time of the timetable has passed that has been neither run nor reported as missed."""
        return self._latest(now) > self._settled(now)

    def upcoming(self, after: float) -> int:
        """Return the first due time after a time that is not used."""
        due = self.times.after(after)
        for start, end in self.used:
            if start < due <= end:
                due = self.times.after(end)
        return due

    def next_due(self, now: float) -> str:
        """Return the first due time that has been neither run nor reported as missed. It may have passed."""
        if self.backlog:
            return self.backlog[0]
        return self.text(self.upcoming(min(now, self._settled(now))))

    def ran_early(self, now: float) -> str | None:
        """Return the last due time in the future that is used already, if there is one."""
        future = ((self._latest(end), start) for start, end in reversed(self.used) if end > now + SKEW_SECONDS)
        return next((self.text(due) for due, start in future if due > max(start, now + SKEW_SECONDS)), None)

    def text(self, time: float) -> str:
        """Return a time in ISO 8601, with the offset of the schedule's time zone."""
        return self.times.local(time).isoformat()

    def _latest(self, time: float) -> int:
        return next(self.times.until(time), 0)

    def _floor(self, now: float) -> float:
        """Return the time up to which nothing is left to run. No due time between it and `now` is used."""
        latest = self._latest(now)
        # If a span begins at the latest due time, a clock that is ahead has skipped that time.
        return max((end for start, end in self.used if start < now and start != latest), default=now)

    def _settled(self, now: float) -> float:
        """Return the time up to which each due time has been run or reported as missed."""
        return max(self._floor(now), self.reported if self.reported <= now else 0)

    def _pending(self, rule: MissedRuns, now: float) -> tuple[float, list[int], _Missed | None]:
        """Return the floor, the due times to run in their order, and the first and last one that are newly missed."""
        floor = self._floor(now)
        oldest = floor if rule.max_late is None else max(floor, now - rule.max_late)
        passed = itertools.takewhile(lambda due: due > oldest, self.times.until(now))
        pending = sorted(itertools.islice(passed, rule.catch_up))
        last = self._latest(pending[0] - 1 if pending else now)
        # A report beyond the next run came from a clock that is ahead.
        since = floor if pending and self.reported >= pending[0] else max(floor, self.reported)
        return floor, pending, _Missed(self.times.after(since), last) if last > since else None

    def _using(self, start: float, end: float) -> "Progress":
        used = sorted([*self.used, (start, end)])
        while len(used) > 1:
            gaps = [next_start - last_end for (_, last_end), (next_start, _) in itertools.pairwise(used)]
            gap, index = min((gap, index) for index, gap in enumerate(gaps))
            if gap > 0 and len(used) <= MAX_SPANS:
                break
            (first_start, first_end), (_, second_end) = used[index : index + 2]
            used[index : index + 2] = [(first_start, max(first_end, second_end))]
        return replace(self, used=tuple(used))
