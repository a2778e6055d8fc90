"""The due times of a schedule. Without I/O. Times are in seconds since 1970.

cronsim sees only local times without a zone, because with a zone its two directions disagree at some changes of the
clocks. This module converts them by the rules of Debian's cron(8):

- An expression whose minute or hour begins with `*` is due whenever the local clock shows a matching time. So it
  continues in an hour that is repeated, and has no due time in an hour that is skipped.
- Any other expression names fixed times. Each is due when the local clock first reaches or passes it.

A *reading* is what the local clock shows, in seconds since 1970 on that clock.
"""

import bisect
import math
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

_ALIASES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_SECOND = timedelta(seconds=1)
_EPOCH = datetime.min.replace(year=1970)
_PROBE_SECONDS = 24 * 3600
"""Distance between the times at which a search reads the offset. No zone has changed its clocks twice within it."""
_SEARCH_YEARS = 50
"""Maximum distance of a search, as in cronsim. The rarest date, a given weekday on 29 February, recurs within 40."""
_SEARCH_SECONDS = _SEARCH_YEARS * 365 * 24 * 3600
_YEAR_2100 = 4_102_444_800
"""A time from which each zone follows one rule for ever. An expression must be due under that rule."""


class Timetable:
    """An interval or a cron expression. `Client.schedule` describes the arguments and their errors.

    `every`, `cron` and `timezone` hold the arguments in a normal form, by which timetables are compared.
    """

    def __init__(self, every: int | timedelta | None, cron: str | None, timezone: str) -> None:
        if (every is None) == (cron is None) or isinstance(every, str) or not isinstance(cron, str | None):
            raise TypeError('give either an interval, as in every=60, or an expression, as in cron="0 3 * * *"')
        self.every = None if every is None else _seconds(every)
        self.cron = None if cron is None else _expression(cron)
        self.timezone = timezone
        self._zone = _zone(timezone)
        self._fixed = not any(field.startswith("*") for field in (self.cron or "").split()[-5:-3])
        if self._search(_YEAR_2100, 1) is None:
            raise ValueError(
                f"cron={cron!r} never matches in {timezone}: check its day, month and weekday, "
                "and that daylight saving time does not skip its hour"
            )

    def __str__(self) -> str:
        return f"every {self.every} s" if self.every else f"{self.cron} ({self.timezone})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Timetable) and self._definition() == other._definition()

    def __hash__(self) -> int:
        return hash(self._definition())

    def local(self, time: float) -> datetime:
        """Return a time in the time zone of the schedule."""
        return datetime.fromtimestamp(time, self._zone)

    def after(self, time: float) -> int:
        """Return the first due time after `time`.

        Raises:
            ValueError: there is none within 50 years.
        """
        if (due := self._search(math.floor(time) + 1, 1)) is None:
            raise ValueError(f"{self} is not due within {_SEARCH_YEARS} years of {self.local(time)}: check the clock")
        return due

    def until(self, time: float) -> Iterator[int]:
        """Yield the due times up to and including `time`, the latest first. A gap of 50 years ends them."""
        start = math.floor(time)
        while (due := self._search(start, -1)) is not None:
            yield due
            start = due - 1

    def _definition(self) -> tuple[int | None, str | None, str]:
        return self.every, self.cron, self.timezone

    def _search(self, start: int, direction: int) -> int | None:
        """Return the nearest due time from `start` on, forwards if `direction` is 1 and backwards if it is -1."""
        if self.every:
            return start + direction * (-direction * start % self.every)
        if self._fixed:
            reading = self._highest_reading(start) if direction < 0 else self._highest_reading(start - 1) + 1
            match = self._match(reading, direction)
            return None if match is None else self._first_reached(match)
        origin = start
        while abs(start - origin) < _SEARCH_SECONDS:
            offset = self._offset(start)
            if (match := self._match(start + offset, direction)) is None:
                break
            if (change := self._change(start, match - offset)) is None:
                return match - offset
            start = change
        return None

    def _match(self, reading: int, direction: int) -> int | None:
        """Return the nearest reading that the expression matches, from `reading` on."""
        # Imported late, because every client loads this module and few use it.
        from cronsim import CronSim, CronSimError

        try:
            matches = CronSim(self.cron or "", _EPOCH + (reading - direction) * _SECOND, reverse=direction < 0)
        except CronSimError as error:
            reason = str(error).lower()
            raise ValueError(f"cron={self.cron!r} is invalid ({reason}): write MINUTE HOUR DAY MONTH WEEKDAY") from None
        return next(((match - _EPOCH) // _SECOND for match in matches), None)

    def _highest_reading(self, time: int) -> int:
        """Return the highest reading up to `time`. While an hour is repeated, that is the end of its first pass."""
        if (local := self.local(time)).fold:
            time = self._change(time, int(local.replace(fold=0).timestamp())) or time
        return time + self._offset(time)

    def _first_reached(self, reading: int) -> int:
        """Return the time at which the local clock first shows `reading`, or jumps over it."""
        local = (_EPOCH + reading * _SECOND).replace(tzinfo=self._zone)
        # PEP 495: fold 0 uses the offset before a change, and fold 1 the offset after it.
        before, after = (int(local.replace(fold=fold).timestamp()) for fold in (0, 1))
        return before if before <= after else self._change(after, before) or before

    def _change(self, start: int, end: int) -> int | None:
        """Return the first time from `start` towards `end`, inclusive, that has another offset than `start`."""
        offset, direction = self._offset(start), 1 if start < end else -1
        times = range(start, end + direction, direction)
        for index in range(0, len(times), _PROBE_SECONDS):
            part = times[index : index + _PROBE_SECONDS]
            if self._offset(part[-1]) != offset:
                return part[bisect.bisect_left(part, True, key=lambda time: self._offset(time) != offset)]
        return None

    def _offset(self, time: int) -> int:
        return (self.local(time).utcoffset() or timedelta()) // _SECOND


def _seconds(every: int | timedelta) -> int:
    seconds = every // _SECOND if isinstance(every, timedelta) and not every.microseconds else every
    if isinstance(seconds, bool) or not isinstance(seconds, int) or not 0 < seconds <= _SEARCH_SECONDS:
        raise ValueError(
            f"every must be a whole number of seconds, from 1 second to {_SEARCH_YEARS} years, not {every!r}"
        )
    return seconds


def _expression(cron: str) -> str:
    text = " ".join(cron.split())
    if text.startswith("@") and text.lower() not in _ALIASES:
        raise ValueError(f"cron={cron!r} is invalid: write MINUTE HOUR DAY MONTH WEEKDAY, or {', '.join(_ALIASES)}")
    return _ALIASES.get(text.lower(), text)


def _zone(name: str) -> tzinfo:
    if not isinstance(name, str):
        raise TypeError(f"timezone must be a name such as 'Europe/Berlin', not {name!r}")
    try:
        return UTC if name == "UTC" else ZoneInfo(name)
    except (ZoneInfoNotFoundError, OSError, ValueError):
        raise ValueError(
            f"there is no time zone {name!r}: use a name such as 'Europe/Berlin', or install tzdata"
        ) from None
