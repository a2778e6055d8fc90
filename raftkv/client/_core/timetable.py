"""The due times of a schedule. Without I/O. Times are in seconds since 1970."""

import itertools
import math
from collections.abc import Iterator
from datetime import UTC, datetime, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

_MAX_SHIFT_SECONDS = 7200
"""The largest amount by which a time zone sets its clocks back."""


class Timetable:
    """An interval or a cron expression. `Client.schedule` describes the arguments and their errors."""

    def __init__(self, every: int | None, cron: str | None, timezone: str) -> None:
        if (every is None) == (cron is None) or not isinstance(cron, str | None):
            raise TypeError('give either an interval, as in every=60, or an expression, as in cron="0 3 * * *"')
        if every is not None and not (isinstance(every, int) and every > 0):
            raise ValueError(f"every must be a whole number of seconds above 0, not {every!r}")
        self._every, self._cron, self._zone = every, cron or "", _zone(timezone)
        if next(self._from(0, reverse=False), None) is None:
            raise ValueError(f"cron={cron!r} never matches: check its day, month and weekday")

    def __str__(self) -> str:
        return f"every {self._every} s" if self._every else f"{self._cron} ({self._zone})"

    def local(self, time: float) -> datetime:
        """Return a time in the time zone of the schedule."""
        return datetime.fromtimestamp(time, self._zone)

    def after(self, time: float) -> int:
        """Return the first due time after `time`."""
        return next(due for due in self._from(math.floor(time), reverse=False) if due > time)

    def until(self, time: float) -> Iterator[int]:
        """Yield the due times up to and including `time`, the latest first."""
        start = math.floor(time) + 1
        # cronsim counts in local time. In an hour that is repeated, it would overlook the rest of the first pass.
        if self.local(start).fold:
            start += _MAX_SHIFT_SECONDS
        return (due for due, _ in itertools.groupby(self._from(start, reverse=True)) if due <= time)

    def _from(self, start: int, *, reverse: bool) -> Iterator[int]:
        if self._every:
            return itertools.count(start - start % self._every, -self._every if reverse else self._every)
        # Imported late, because every client loads this module and few use it.
        from cronsim import CronSim, CronSimError

        try:
            return (int(due.timestamp()) for due in CronSim(self._cron, self.local(start), reverse))
        except CronSimError as error:
            reason = str(error).lower()
            raise ValueError(
                f"cron={self._cron!r} is invalid ({reason}): write MINUTE HOUR DAY MONTH WEEKDAY"
            ) from None


def _zone(name: str) -> tzinfo:
    try:
        return UTC if name == "UTC" else ZoneInfo(name)
    except (ZoneInfoNotFoundError, OSError, ValueError):
        raise ValueError(
            f"there is no time zone {name!r}: use a name such as 'Europe/Berlin', or install tzdata"
        ) from None
