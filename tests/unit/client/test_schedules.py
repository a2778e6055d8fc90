"""Which due times a schedule runs, with any clocks."""

import inspect
import random
from datetime import datetime

import pytest

from raftkv.client import Namespace
from raftkv.client._core.jobs import Retries
from raftkv.client._core.schedules import MAX_SPANS, MissedRuns, Progress
from raftkv.client._core.timetable import Timetable

TEN = Timetable(10, None, "UTC")
HOUR = 3600


def seconds(text):
    return int(datetime.fromisoformat(text).timestamp())


def cron(expression):
    return Timetable(None, expression, "UTC")


class Workers:
    """Workers that take the steps of one schedule. They record which due times run, and which are reported missed."""

    def __init__(self, times, now, catch_up=1, max_late=None):
        self.progress, self.rule = Progress.begin(times, now), MissedRuns(catch_up, max_late)
        self.ran, self.missed = [], []

    def look(self, *clocks):
        for now in clocks:
            self._take(self.progress.advance(self.rule, now))
        return self

    def change(self, times, now):
        self._take(self.progress.change(times, self.rule, now))
        return self

    def _take(self, step):
        self.progress = Progress.decode(step.progress.encode())
        self.ran += [seconds(step.due)] if step.due else []
        self.missed += [tuple(map(seconds, step.missed))] if step.missed else []
        assert len(self.progress.used) <= MAX_SPANS


def runs(clocks, times=TEN, **rule):
    """Return the due times that run if workers look at these times."""
    return Workers(times, clocks[0], **rule).look(*clocks).ran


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


@pytest.mark.parametrize(
    ("rule", "missed"),
    [({}, [(20, 40)]), ({"catch_up": 3}, [(20, 20)]), ({"catch_up": 9}, []), ({"max_late": 3}, [(20, 50)])],
)
def test_missed_times_are_reported_once(rule, missed):
    assert Workers(TEN, 1, **rule).look(10, *[55] * 9, 61).missed == missed


def test_a_clock_that_is_ahead_cannot_make_a_time_late_for_the_others():
    workers = Workers(TEN, 1, max_late=3).look(10**6 + 5, 10, 25, 30)
    assert (workers.ran, workers.missed[1:]) == ([10, 30], [(20, 20)])


@pytest.mark.parametrize("behind", [0, 0.05, 8 * HOUR])
def test_a_new_timetable_does_not_run_for_the_past(behind):
    first, deployed, due = (seconds(f"2026-{day}T03:00Z") for day in ("01-01", "01-20", "02-15"))
    workers = Workers(cron("0 3 1 * *"), first - 1).look(first).change(cron("0 3 15 * *"), deployed)
    assert workers.look(deployed - behind, deployed + 1, due - 1, due).ran == [first, due]
    assert not workers.missed


def test_a_new_timetable_does_not_run_a_time_that_the_old_one_has_missed():
    workers = Workers(TEN, 1).look(110).change(Timetable(100, None, "UTC"), 115).look(114, 116, 200)
    assert (workers.ran, workers.missed) == ([110, 200], [(10, 100)])


def test_a_change_by_a_clock_that_is_a_year_ahead_does_not_stop_the_others():
    workers = Workers(TEN, 1).look(10).change(Timetable(7, None, "UTC"), 10**8).look(11, 14, 21)
    assert workers.ran == [10, 10**8, 14, 21]


@pytest.mark.parametrize("rule", [{}, {"catch_up": 3}, {"catch_up": 3, "max_late": 12}])
def test_each_time_of_the_timetable_in_force_runs_or_is_reported_once(rule):
    chance, now, every, due = random.Random(2), 1000, 10, []
    workers = Workers(TEN, now, **rule)
    for _ in range(200):
        before, now = now, now + chance.choice([0, 0.5, 1, 3, 10, 45])
        due += [time for time in range(int(before) + 1, int(now) + 1) if time % every == 0]
        if chance.random() < 0.2:
            every = chance.choice([2, 7, 10, 30])
            workers.change(Timetable(every, None, "UTC"), now)
        else:
            workers.look(now)
    workers.look(*[now] * 20)
    missed = [time for first, last in workers.missed for time in due if first <= time <= last]
    assert sorted(workers.ran + missed) == due
    assert workers.ran == sorted(workers.ran)


def test_times_that_ran_early_are_shown_and_skipped():
    progress = Workers(TEN, 1).look(10, 50, 60).progress
    assert (seconds(progress.ran_early(45)), seconds(progress.next_due(55))) == (60, 70)
    assert progress.ran_early(59.5) is None


@pytest.mark.parametrize("recipe", [Namespace.queue, Namespace.schedule])
def test_retries_go_on_for_an_hour_by_default(recipe):
    parameters = inspect.signature(recipe).parameters
    retries = Retries(*(parameters[name].default for name in ("max_attempts", "backoff", "max_backoff")))
    delays = [retries.delay(attempt) for attempt in range(1, retries.max_attempts)]
    assert delays[:3] == [2, 4, 8]
    assert sum(delays) >= HOUR
