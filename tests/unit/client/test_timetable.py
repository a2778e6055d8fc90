"""The due times of a timetable, compared with a model of cron that looks at the local clock every minute."""

import bisect
import itertools
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo, available_timezones

import pytest

from raftkv.client._core.timetable import Timetable

MINUTE, HOUR, DAY = 60, 3600, 86400
ZONES = sorted(available_timezones() - {"localtime"})
RARE_CHANGES = [
    ("Pacific/Apia", 2011),  # skipped a day
    ("America/Sao_Paulo", 2018),  # changed at midnight
    ("America/St_Johns", 2010),  # changed at 00:01
    ("Antarctica/Casey", 2020),  # moved by three hours
    ("Asia/Kathmandu", 1985),  # moved by 15 minutes
]


def seconds(text):
    return int(datetime.fromisoformat(text).timestamp())


def offset(zone, time):
    return int(datetime.fromtimestamp(time, zone).utcoffset().total_seconds())


def changes(name, first_year, last_year):
    """Yield the zone, the time, and the offsets before and after each change of its clocks."""
    zone = ZoneInfo(name)
    probes = range(seconds(f"{first_year}-01-01T00:00Z"), seconds(f"{last_year + 1}-01-08T00:00Z"), 5 * DAY)
    for (start, old), (end, new) in itertools.pairwise((time, offset(zone, time)) for time in probes):
        if old != new:
            between = range(start, end + 1)
            yield name, between[bisect.bisect(between, False, key=lambda time: offset(zone, time) == new)], old, new


def one_of_each_kind(found):
    """Return one change for each local time of day and amount."""
    return list({((time + old) % DAY, new - old): (name, time, old, new) for name, time, old, new in found}.values())


def values(field, size):
    if field.startswith("*"):
        return set(range(0, size, int(field.partition("/")[2] or 1)))
    return set(map(int, field.split(",")))


def model(expression, readings):
    """Return the times at which cron starts a job. `readings` has the local clock, in minutes, at each minute."""
    second, minute, hour, _, _, weekday = ["0", *expression.split()][-6:]
    starts, minutes, hours, weekdays = values(second, 60), values(minute, 60), values(hour, 24), values(weekday, 7)

    def matches(reading):
        return reading % 60 in minutes and reading // 60 % 24 in hours and (reading // 1440 + 4) % 7 in weekdays

    fixed = "*" not in (minute[0], hour[0])
    found, highest = set(), min(readings.items())[1] - 1
    for time, reading in readings.items():
        if fixed and any(map(matches, range(highest + 1, reading))):
            found.add(time)
        if matches(reading) and (reading > highest or not fixed):
            found.update(time + start for start in starts)
        highest = max(highest, reading)
    return sorted(found)


def expressions(time, old, new):
    """Return expressions for the start, the middle and the end of the local times that a change skips or repeats."""
    first, last = sorted((time + old, time + new))
    found = ["*/20 * * * *", "0 */4 * * *", "45 * * * *", "0,30 0,1,2,3,4,23 * * *"]
    for reading in (first - MINUTE, first, (first + last) // 2, last):
        local = datetime.fromtimestamp(reading, UTC)
        found.append(f"{local.minute} {local.hour} * * *")
    local = datetime.fromtimestamp(first, UTC)
    found += [f"*/25 {local.hour} * * {local:%w}", f"{local.minute} {local.hour} * * {local:%w}"]
    return [*found, *(f"{second} {one}" for one, second in zip(found, itertools.cycle(["0", "10,59", "*/30"])))]


def compare(name, time, old, new, part=slice(None)):
    """Check both directions, from each due time around a change and from the moments at which the rules switch."""
    zone, shift = ZoneInfo(name), abs(new - old)
    start, end = time - shift - 3 * HOUR, time + shift + 3 * HOUR
    readings = {minute: (minute + offset(zone, minute)) // MINUTE for minute in range(start, end, MINUTE)}
    edges = [time + half * shift // 2 + step for half in range(-2, 3) for step in (-1, 0, 0.5)]
    for expression in expressions(time, old, new)[part]:
        times, expected, case = Timetable(None, expression, name), model(expression, readings), (name, time, expression)
        assert list(itertools.takewhile(start.__le__, times.until(end - 1))) == expected[::-1], case
        for now in (start - 1, *expected, *edges):
            index = bisect.bisect(expected, now)
            assert min(times.after(now), end) == [*expected, end][index], (*case, now)
        for now in edges:
            index = bisect.bisect(expected, now)
            assert max(next(times.until(now)), start - 1) == [start - 1, *expected][index], (*case, now)


@pytest.mark.slow
def test_each_kind_of_change_agrees_with_the_model():
    current = one_of_each_kind(change for name in ZONES for change in changes(name, 2026, 2026))
    rare = [list(changes(name, year, year)) for name, year in RARE_CHANGES]
    assert len(current) > 10
    assert all(rare)
    for index, change in enumerate(itertools.chain(current, *rare)):
        compare(*change, part=slice(index % 3, None, 3))


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_every_zone_agrees_with_the_model():
    checked, new_year = set(), seconds("2026-01-01T00:00Z")
    for index, name in enumerate(ZONES):
        unchanged = (name, new_year, *[offset(ZoneInfo(name), new_year)] * 2)
        for change in list(changes(name, 2026, 2026)) or [unchanged]:
            # Many zones change together. All but the first get one expression with five fields, and one with six.
            compare(*change, part=slice(index % 10, None, 10) if change[1:] in checked else slice(None))
            checked.add(change[1:])


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_each_kind_of_change_since_1980_agrees_with_the_model():
    # Until 1979, some offsets were not whole minutes.
    for change in one_of_each_kind(change for name in ZONES for change in changes(name, 1980, 2037)):
        compare(*change)


@pytest.mark.parametrize("expression", ["30 2 * * *", "0 30 2 * * *"])
@pytest.mark.parametrize(("day", "due"), [("2026-03-29", "03:00+02:00"), ("2026-10-25", "02:30+02:00")])
def test_a_fixed_time_that_is_skipped_or_repeated_is_due_once(expression, day, due):
    times, midnight = Timetable(None, expression, "Europe/Berlin"), seconds(f"{day}T00:00Z")
    assert times.after(midnight) == next(times.until(midnight + 12 * HOUR)) == seconds(f"{day}T{due}")


@pytest.mark.parametrize(
    ("expression", "previous", "following"),
    [
        ("*/30 12 1 7 *", "2025-07-01T12:30+02:00", "2026-07-01T12:00+02:00"),
        ("0 12 * 2 MON#5", "2016-02-29T12:00+01:00", "2044-02-29T12:00+01:00"),
        # The clocks skip this hour when the day is a Sunday, as in 2026.
        ("* 2 29 3 *", "2025-03-29T02:59+01:00", "2027-03-29T02:00+02:00"),
    ],
)
def test_a_search_crosses_many_changes(expression, previous, following):
    times, now = Timetable(None, expression, "Europe/Berlin"), seconds("2026-01-15T00:00Z")
    assert (next(times.until(now)), times.after(now)) == (seconds(previous), seconds(following))


def test_an_interval_is_counted_from_1970():
    times = Timetable(timedelta(minutes=1), None, "Asia/Kathmandu")
    assert [times.after(now) for now in (59.9, 60, 60.1)] == [60, 120, 120]
    assert [next(times.until(now)) for now in (119.9, 120, 120.1)] == [60, 120, 120]


@pytest.mark.parametrize(
    ("alias", "due"),
    [
        ("@hourly", "2026-04-15T13:00"),
        ("@daily", "2026-04-16T00:00"),
        ("@midnight", "2026-04-16T00:00"),
        ("@weekly", "2026-04-19T00:00"),
        ("@monthly", "2026-05-01T00:00"),
        ("@yearly", "2027-01-01T00:00"),
        (" @Annually ", "2027-01-01T00:00"),
    ],
)
def test_an_alias_is_due_in_local_time(alias, due):
    assert Timetable(None, alias, "Asia/Tokyo").after(seconds("2026-04-15T12:30+09:00")) == seconds(f"{due}+09:00")


def test_timetables_are_compared_in_a_normal_form():
    assert Timetable(timedelta(hours=1), None, "UTC") == Timetable(3600, None, "UTC") != Timetable(60, None, "UTC")
    daily = Timetable(None, "@daily", "UTC")
    assert {daily} == {Timetable(None, "0  0 * * *", "UTC")} != {Timetable(None, "@daily", "Asia/Tokyo")}


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("@daily", None, "UTC"), "give either"),
        ((True, None, "UTC"), "whole number"),
        ((timedelta(seconds=1.5), None, "UTC"), "whole number"),
        ((timedelta(0), None, "UTC"), "whole number"),
        ((timedelta(days=10**7), None, "UTC"), "to 50 years"),
        ((None, "@reboot", "UTC"), "or @hourly, @daily"),
        ((None, "0 0 1 * */7#5", "UTC"), "bad day-of-week"),
        ((None, "0 0 */31 * 1#5", "UTC"), "never matches"),
        ((None, "* 2 * 3 0L", "Europe/Berlin"), "never matches in Europe/Berlin"),
        ((1, None, UTC), "timezone must be a name"),
    ],
)
def test_a_timetable_that_cannot_work_is_refused(arguments, message):
    with pytest.raises((TypeError, ValueError), match=message):
        Timetable(*arguments)
