"""What a schedule remembers, and which due time runs next. Without I/O. Times are in seconds since 1970.

A schedule is a queue (`raftkv.client._core.jobs`) with at most one unfinished job, whose value is its due time. One
more key holds the `Progress`. A single transaction adds the job and records its due time as used.

The record has spans of used time instead of the last due time. Otherwise a worker whose clock is a year ahead would
stop the schedule for a year. This way it uses a span of its own, and the others continue theirs.
"""

import itertools
import json
from dataclasses import asdict, dataclass

from raftkv.client._core.timetable import Timetable

PROGRESS_KEY = "schedule"
MAX_SPANS = 100
"""Maximum number of spans. Beyond it, the shortest gap counts as used, so that no used time is ever forgotten."""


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


@dataclass(frozen=True, slots=True)
class Progress:
    """The state of a schedule, as it is stored. Only `used` affects the workers; the rest is for people."""

    used: tuple[tuple[float, float], ...] = ()
    """Sorted, separate spans (start, end]. An empty one marks when the schedule began."""
    timetable: str = ""
    last: str = ""
    """The due time of the latest run, in ISO 8601; empty if there was none."""
    upcoming: str = ""
    """The due time after that."""

    def encode(self) -> bytes:
        """Return the state as JSON."""
        return json.dumps(asdict(self), separators=(",", ":")).encode()

    @classmethod
    def decode(cls, stored: bytes) -> "Progress":
        """Return a stored state. A damaged one counts as new, because an error would stop every worker."""
        try:
            fields = json.loads(stored)
            used = tuple(sorted((float(start), float(end)) for start, end in fields["used"]))
            return cls(used, str(fields["timetable"]), str(fields["last"]), str(fields["upcoming"]))
        except (ValueError, TypeError, KeyError):
            return cls()

    def advance(self, times: Timetable, missed: MissedRuns, now: float) -> tuple["Progress", str | None]:
        """Return the next state, and the due time to run in ISO 8601, if there is one."""
        if not self.used or now < self.used[0][0]:
            return self._with((now, now), times, self.last), None
        latest = next(times.until(now))
        used_until = max((end for start, end in self.used if start < latest), default=now)
        oldest = used_until if missed.max_late is None else max(used_until, now - missed.max_late)
        pending = itertools.takewhile(lambda due: due > oldest, times.until(now))
        if (due := min(itertools.islice(pending, missed.catch_up), default=None)) is None:
            return self, None
        text = times.local(due).isoformat()
        return self._with((max(used_until, next(times.until(due - 1))), due), times, text), text

    def _with(self, span: tuple[float, float], times: Timetable, last: str) -> "Progress":
        used = sorted([*self.used, span])
        while len(used) > 1:
            gap, index = min((used[index + 1][0] - used[index][1], index) for index in range(len(used) - 1))
            if gap > 0 and len(used) <= MAX_SPANS:
                break
            used[index : index + 2] = [(used[index][0], used[index + 1][1])]
        return Progress(tuple(used), str(times), last, times.local(times.after(span[1])).isoformat())
