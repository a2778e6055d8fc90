"""The status of a schedule, from its keys. Without I/O. `raftkv.client._core.schedules` describes the keys."""

import json
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import Literal

from raftkv.client._core.jobs import Record, job_id
from raftkv.client._core.schedules import ERROR_KEY, PROGRESS_KEY, SUCCESS_KEY, Progress, due_times
from raftkv.client._results import Item

RunState = Literal["waiting", "running", "delayed", "completed", "dead", "missed"]


@dataclass(frozen=True, slots=True)
class RunInfo:
    """A run of a schedule, or consecutive due times that were missed."""

    due: datetime
    last_due: datetime
    """The last of the missed times; for a run, the same as `due`."""
    state: RunState
    """A "delayed" run waits for its next attempt, and a "dead" one was given up."""
    attempts: int
    error: str
    """Why the last attempt that has ended failed, or why the times were missed; otherwise empty."""
    owner: str
    """The worker of a running or completed run, as HOST:PID; otherwise empty."""
    time: datetime
    """When the run was added, or its last attempt began or ended, by the clock of a worker."""


@dataclass(frozen=True, slots=True)
class ScheduleStatus:
    """A schedule as `Schedule.status` returns it. All times are aware."""

    timetable: str
    """The stored timetable, such as "0 3 * * * (Europe/Berlin)"."""
    next_due: datetime
    """The next due time without a run. If it has passed, no worker is running, or `current` delays it."""
    current: RunInfo | None
    """The run that is waiting, running or delayed."""
    last_success: RunInfo | None
    last_error: RunInfo | None
    """The last failed attempt or missed times. A later success does not clear it."""
    failures: tuple[RunInfo, ...]
    """The latest 100 runs that were given up and ranges of missed times, the oldest first."""
    ran_early: datetime | None
    """The last due time in the future that will not run, because a worker whose clock was ahead has used it."""

    @classmethod
    def of(cls, items: Iterable[Item[bytes]], now: float) -> "ScheduleStatus | None":
        """Return the status from the keys of a schedule without their prefix, or None if it is not stored.

        `now` is in seconds since 1970.

        Raises:
            ValueError: a key is damaged.
        """
        values = {item.key: item.value for item in items}
        if PROGRESS_KEY not in values:
            return None
        progress = Progress.decode(values[PROGRESS_KEY])

        def info(run: str, stored: bytes, state: RunState | None = None) -> RunInfo:
            record = Record.decode(stored)
            first, last = map(datetime.fromisoformat, due_times(run))
            error, found = record.error, state or record.state
            if found == "dead" and not record.attempts:
                found = "missed"
            elif found == "running" and not any(key.startswith("owners/") for key in values):
                # No worker has noticed this yet.
                found, error = "waiting", record.abandoned
            owner = "" if found == "waiting" else record.owner
            return RunInfo(first, last, found, record.attempts, error, owner, progress.times.local(record.time))

        def folders(*names: str) -> list[RunInfo]:
            return [info(job_id(key), value) for key, value in sorted(values.items()) if key.startswith(names)]

        def outcome(key: str, state: RunState | None = None) -> RunInfo | None:
            return info(json.loads(values[key]).get("run", ""), values[key], state) if key in values else None

        early = progress.ran_early(now)
        return cls(
            str(progress.times),
            datetime.fromisoformat(progress.next_due(now)),
            next(iter(folders("postponed/", "reserved/", "waiting/")), None),
            outcome(SUCCESS_KEY, "completed"),
            outcome(ERROR_KEY),
            tuple(folders("dead/")),
            datetime.fromisoformat(early) if early else None,
        )
