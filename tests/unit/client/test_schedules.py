"""Which due times a schedule runs, with any clocks."""

import random
from datetime import datetime

import pytest

from raftkv.client._core.schedules import MAX_SPANS, MissedRuns, Progress
from raftkv.client._core.timetable import Timetable

TEN = Timetable(10, None, "UTC")


def seconds(text):
    return int(datetime.fromisoformat(text).timestamp())


def runs(clocks, times=TEN, catch_up=1, max_late=None):
    """Return the due times that run if workers look at these times."""
    progress, found = Progress(), []
    for now in clocks:
        progress, due = Progress.decode(progress.encode()).advance(times, MissedRuns(catch_up, max_late), now)
        found += [seconds(due)] if due else []
        assert len(progress.used) <= MAX_SPANS
    return found


@pytest.mark.parametrize(
    ("rule", "late"),
    [({}, [50]), ({"catch_up": 2}, [40, 50]), ({"catch_up": 99}, [20, 30, 40, 50]), ({"max_late": 3}, [])],
)
def test_missed_times_follow_the_rule(rule, late):
    assert runs([1, 9.9, 10, 11, *[55] * 9, 61], **rule) == [10, *late, 60]


@pytest.mark.parametrize("error", [-(10**8), -25, 25, 10**8])
@pytest.mark.parametrize("order", [1, -1])
def test_a_wrong_clock_costs_no_due_time(error, order):
    start = 10**9
    both = [clock for now in range(start + 1, start + 100) for clock in (now, now + error)[::order]]
    found = runs([*both, *range(start + 100, start + 200)])
    assert all(found.count(due) == 1 for due in range(start + 10, start + 200, 10))


def test_many_runs_in_the_future_leave_the_present_unused():
    assert runs([1, *range(10**8, 10**8 + 60 * MAX_SPANS, 30), 10_000])[-1] == 10_000


@pytest.mark.slow
def test_no_due_time_runs_twice_with_random_clocks():
    found = runs(random.Random(1).choices(range(20_000), k=2000), catch_up=3)
    assert len(found) == len(set(found)) > MAX_SPANS


@pytest.mark.parametrize(("day", "due"), [("2026-03-29", "03:00+02:00"), ("2026-10-25", "02:30+02:00")])
def test_an_hour_that_is_skipped_or_repeated_has_one_run(day, due):
    times = Timetable(None, "30 2 * * *", "Europe/Berlin")
    midnight, expected = seconds(f"{day}T00:00Z"), seconds(f"{day}T{due}")
    clocks = range(midnight, midnight + 4 * 3600, 300)
    assert runs(clocks, times) == [expected]
    for now in clocks:
        assert (times.after(now) == expected) == (now < expected)
        assert (next(times.until(now)) == expected) == (now >= expected)
    assert runs(clocks, Timetable(None, "*/5 * * * *", "Europe/Berlin")) == list(clocks[1:])


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ((None, None, "UTC"), "give either"),
        ((1, "* * * * *", "UTC"), "give either"),
        ((0.5, None, "UTC"), "whole number"),
        ((None, "0 0 31 2 *", "UTC"), "bad day-of-month"),
        ((None, "", "UTC"), "number of fields"),
        ((1, None, "Europe"), "no time zone 'Europe'"),
    ],
)
def test_an_invalid_timetable_is_refused(arguments, message):
    with pytest.raises((TypeError, ValueError), match=message):
        Timetable(*arguments)
