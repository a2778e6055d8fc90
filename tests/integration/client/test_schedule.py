"""`schedule`, with both clients, against raftkv and etcd."""

import logging
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.client import Client, JobLost, Put
from raftkv.client._core.owners import this_process
from raftkv.testing import until
from tests.integration.client.programs import started
from tests.integration.client.workers import Clock, Hang, for_client
from tests.support.faults.interceptor import Interceptor
from tests.support.programs.processes import CALL_SECONDS

LONG = 600
"""A TTL in seconds that outlasts the test."""
HOUR = 3600
YEAR = 365 * 24 * HOUR
START = 50 * YEAR
KEPT_FAILURES = 3


@pytest.fixture
def clock(monkeypatch):
    """The wall clock of all schedules."""
    for side in ("_sync", "_async"):
        monkeypatch.setattr(f"raftkv.client.{side}.recipes.schedule.KEPT_FAILURES", KEPT_FAILURES)
    return Clock(monkeypatch, START + 1)


@pytest.fixture
def hourly(keys, clock):
    """A schedule whose first run is due."""
    schedule = keys.schedule("s", cron="0 * * * *", max_attempts=2, backoff=0)
    assert take(schedule) is None
    clock.now += HOUR
    return schedule


@pytest.fixture
def proxy(live):
    with Interceptor(live) as running:
        yield running


@pytest.fixture
def remote(connect, proxy, prefix):
    """The same schedule, behind the proxy."""
    return connect(proxy.endpoint).namespace(prefix).schedule("s", cron="0 * * * *", backoff=0)


def take(schedule):
    try:
        return schedule.claim(ttl=LONG, timeout=0)
    except TimeoutError:
        return None


def hours(due):
    return (due.timestamp() - START) / HOUR


def logged(caplog, text):
    """Return the warnings and errors that contain a text."""
    return [one.getMessage() for one in caplog.records if one.levelno >= logging.WARNING and text in one.getMessage()]


def test_a_slower_worker_does_not_repeat_a_due_time(hourly, proxy, remote):
    proxy.before(b'"used"', lambda: take(hourly).complete())
    assert take(remote) is None


def test_a_run_that_is_added_without_a_response_exists_once(hourly, proxy, remote):
    proxy.intercept(b'"used"', lambda send: send())
    remote.claim(ttl=LONG, timeout=CALL_SECONDS).complete()
    assert take(hourly) is None


def test_the_next_run_waits_for_the_current_one(hourly, clock, proxy, remote):
    with ThreadPoolExecutor() as pool:
        with take(hourly):
            assert hourly.status().current.owner.endswith(f":{os.getpid()}")
            clock.now += 3 * HOUR
            assert take(hourly) is None
            waiting = pool.submit(remote.claim, ttl=LONG, timeout=CALL_SECONDS)
            until(lambda: proxy.calls["Watch"])
        with waiting.result() as run:
            assert run.due.timestamp() == START + 4 * HOUR
    assert hourly.status().current is None


def test_a_lost_run_is_retried_first_and_cannot_write(keys, hourly, clock):
    hourly = keys.schedule("s", cron="0 * * * *", catch_up=2, backoff=0)
    stale = take(hourly)
    keys.revoke_lease(stale.lease.id)
    assert not hourly.status().current.owner
    clock.now += HOUR
    with take(hourly) as again:
        assert (again.due, again.attempt) == (stale.due, 2)
        with pytest.raises(JobLost):
            keys.put("result", "stale", fence=stale)
        again.complete(then=[Put("result", "again")])
    assert keys.get("result").version == 1


@pytest.mark.parametrize("state", ["running", "dead"])
def test_a_late_result_of_a_run_counts_and_hides_no_later_success(keys, hourly, clock, state):
    late = take(hourly)
    keys.revoke_lease(late.lease.id)
    if state == "dead":
        clock.now += HOUR
        take(hourly).complete()
    late.complete(then=[Put("result", "")])
    status = hourly.status()
    assert (status.current, status.failures, keys.count("result"), take(hourly)) == (None, (), 1, None)
    assert hours(status.last_success.due) == (2 if state == "dead" else 1)


def test_a_failed_run_is_tried_again_at_its_time(keys, hourly, clock, proxy, remote):
    take(hourly).release(delay=60)
    clock.now += 59.9
    assert take(hourly) is None
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(remote.claim, ttl=LONG, timeout=CALL_SECONDS)
        until(lambda: proxy.calls["Watch"])
        clock.now += 0.2
        assert waiting.result().attempt == 2


def test_failed_runs_neither_stop_the_schedule_nor_pile_up(keys, hourly, clock):
    for _ in range(KEPT_FAILURES + 1):
        take(hourly).reject("no luck")
        clock.now += HOUR
    take(hourly).complete()
    assert keys.count() == 3 + 3 * KEPT_FAILURES
    assert [hours(run.due) for run in hourly.status().failures] == [2, 3, 4]


def test_a_waiting_worker_goes_on_after_its_clock_was_a_year_ahead(hourly, clock, proxy, remote):
    clock.now += YEAR
    take(hourly).complete()
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(remote.claim, ttl=LONG, timeout=CALL_SECONDS)
        until(lambda: proxy.calls["Watch"])
        clock.now -= YEAR
        assert waiting.result().due.timestamp() == START + HOUR


def test_a_worker_outlasts_an_exception_and_an_outage(client, keys, hourly, clock, proxy, remote, caplog):
    seen = []

    def work(run):
        seen.append((run.due.timestamp() - START, run.attempt))
        if len(seen) == 1:
            raise ZeroDivisionError

    with remote.start(for_client(client, work), ttl=LONG):
        until(lambda: proxy.calls["Watch"])
        with proxy.outage():
            clock.now += HOUR
            client.admin.compact(keys.put("other", ""))
        until(lambda: len(seen) == 3)
    assert seen == [(HOUR, 1), (HOUR, 2), (2 * HOUR, 1)]
    assert "ZeroDivisionError" in caplog.text
    clock.now += HOUR
    assert take(hourly).attempt == 1


def test_workers_complete_each_due_time_once_after_a_process_has_died(live, prefix):
    code = f"""
import os, time
from raftkv.client import Client
def die(run):
    print(int(run.due.timestamp()), flush=True)
    os._exit(0)
Client({live!r}).schedule({prefix!r} + "s", every=1).start(die, ttl=2)
time.sleep({LONG})
"""
    with started("-c", code) as process:
        first = int(process.communicate(timeout=CALL_SECONDS)[0])
    with Client(live, timeout=CALL_SECONDS) as client:
        keys = client.namespace(prefix)
        for _ in range(4):
            schedule = keys.schedule("s", every=1, catch_up=LONG, backoff=0)
            schedule.start(lambda run: run.complete(then=[Put(f"done/{run.due.timestamp():.0f}", "")]), ttl=LONG)
        until(lambda: keys.count("done/") >= 5)
        done = [(item.key, item.version) for item in keys.range(prefix="done/", sort_by="revision")]
    assert done == [(f"done/{first + step}", 1) for step in range(len(done))]


def test_a_queue_a_lock_and_an_election_may_have_the_name_of_a_schedule(keys, hourly):
    queue = keys.queue("s")
    queue.put("mail")
    with take(hourly) as run:
        assert hours(run.due) == 1
        with keys.lock("s", timeout=0).acquire():
            pass
        with keys.election("s").campaign("me", timeout=0):
            assert keys.election("s").leader().value == b"me"
    assert take(hourly) is None
    assert hourly.remove()
    assert queue.claim(ttl=LONG, timeout=0).value == b"mail"
    # etcd's clients wait for all keys with this prefix.
    assert keys.count("s/") == 0


def test_a_failing_run_is_given_up_when_the_next_one_is_due(keys, hourly, clock, caplog):
    patient = keys.schedule("s", cron="0 * * * *", backoff=LONG)
    take(patient).release(error="no database")
    assert (take(patient), patient.status().current.state) == (None, "delayed")
    clock.now += HOUR
    assert hours(take(patient).due) == 2
    (failure,) = patient.status().failures
    assert (hours(failure.due), failure.state, failure.error) == (1, "dead", "no database; the next run is due")
    assert len(logged(caplog, f"gave up the run of schedule 's' for {failure.due.isoformat()}")) == 1


@pytest.mark.parametrize(("catch_up", "due"), [(1, [6]), (9, [1, 2, 3, 4, 5, 6])])
def test_the_script_after_a_crash_runs_what_is_due(keys, hourly, clock, caplog, catch_up, due):
    script = keys.schedule("s", cron="0 * * * *", catch_up=catch_up, backoff=LONG)
    keys.revoke_lease(take(script).lease.id)
    assert "has died" in script.status().current.error
    clock.now += 5 * HOUR
    for expected in due:
        with take(script) as run:
            assert hours(run.due) == expected
    assert len(logged(caplog, f":{os.getpid()} has died")) == 2


def test_missed_times_are_logged_and_shown(hourly, clock, caplog):
    clock.now += 3 * HOUR
    assert hours(hourly.status().next_due) == 1
    take(hourly).complete()
    status = hourly.status()
    (missed,) = status.failures
    assert (missed.state, hours(missed.due), hours(missed.last_due), status.last_error) == ("missed", 1, 3, missed)
    assert len(logged(caplog, f"missed the due times from {missed.due.isoformat()} to")) == 1


def test_the_status_needs_only_the_name(keys, hourly, clock):
    named = keys.schedule("s")
    take(hourly).release(error="no luck")
    with take(hourly):
        current = named.status().current
        assert (current.state, current.attempts, current.owner) == ("running", 2, this_process())
        clock.now += 5
    status = named.status()
    assert (status.timetable, hours(status.next_due), status.current) == ("0 * * * * (UTC)", 2, None)
    assert (hours(status.last_success.due), status.last_success.time.timestamp()) == (1, clock.now)
    assert (hours(status.last_error.due), status.last_error.error, status.failures) == (1, "no luck", ())
    assert keys.schedule("other").status() is None
    with pytest.raises(TypeError, match="needs a timetable"):
        named.claim()
    with pytest.raises(LookupError, match="'other' is not stored"):
        keys.schedule("other").run_now()


def test_run_now_adds_a_run_or_ends_a_backoff(keys, hourly, clock):
    patient = keys.schedule("s", cron="0 * * * *", backoff=LONG)
    take(patient).release()
    assert hours(keys.schedule("s").run_now()) == 1
    with take(patient) as run:
        assert (hours(run.due), run.attempt) == (1, 2)
        due = keys.schedule("s").run_now()
        assert (due.timestamp(), take(patient)) == (clock.now, None)
    with take(patient) as run:
        assert run.due == due
    assert (take(patient), hours(patient.status().next_due)) == (None, 2)


def test_workers_do_not_bring_back_a_removed_schedule(client, keys, hourly, clock, caplog):
    seen, stale = [], take(hourly)
    work = for_client(client, lambda run: seen.append(hours(run.due)))
    with hourly.start(work, ttl=LONG):
        assert (keys.schedule("s").remove(), hourly.remove()) == (True, False)
        until(lambda: logged(caplog, "was removed"))
        clock.now += HOUR
        with pytest.raises(JobLost):
            stale.complete()
        assert (take(hourly), keys.count()) == (None, 0)
        keys.schedule("s", every=HOUR).start(work, ttl=LONG).close()
        clock.now += HOUR
        until(lambda: seen)
    assert seen == [3]


def test_all_workers_follow_the_stored_timetable(client, keys, hourly, clock, caplog):
    seen = []
    work = for_client(client, lambda run: seen.append(hours(run.due)))
    clock.now += 0.75 * HOUR
    with take(hourly):
        clock.now += HOUR
        old = hourly.start(work, ttl=LONG)
        keys.schedule("s", cron="30 * * * *").start(work, ttl=LONG).close()
    with old:
        until(lambda: seen)
        assert take(keys.schedule("s", cron="0 * * * *")) is None
        clock.now += 0.5 * HOUR
        until(lambda: hourly.status().current is None)
        assert (take(hourly), hours(hourly.status().next_due)) == (None, 3.5)
        clock.now += 0.5 * HOUR
        until(lambda: len(seen) == 2)
    assert seen == [2, 3.5]
    assert logged(caplog, "timetable") == [
        "schedule 's' changes its timetable from 0 * * * * (UTC) to 30 * * * * (UTC)"
    ]


def test_a_script_replaces_the_timetable_too(keys, hourly, clock):
    changed = keys.schedule("s", cron="30 * * * *")
    take(changed).complete()
    assert (take(changed), hours(changed.status().next_due)) == (None, 1.5)


def test_a_worker_that_starts_in_an_outage_stores_its_timetable_later(connect, client, prefix, proxy, hourly):
    impatient = connect(proxy.endpoint, timeout=1).namespace(prefix).schedule("s", every=YEAR)
    with pytest.MonkeyPatch.context() as patch:
        for side in ("_sync", "_async"):
            patch.setattr(f"raftkv.client.{side}.recipes.worker.REFUSED_SECONDS", 0.05)
        with proxy.outage():
            worker = impatient.start(for_client(client, lambda run: None), ttl=LONG)
        with worker:
            until(lambda: hourly.status().timetable == f"every {YEAR} s")


def test_start_replaces_a_damaged_state(client, keys, hourly, caplog):
    keys.put("s.raftkv-schedule/schedule", "{")
    with pytest.raises(ValueError, match="`start` replaces it"):
        hourly.status()
    hourly.start(for_client(client, lambda run: None)).close()
    assert hours(hourly.status().next_due) == 2
    assert logged(caplog, "from an unreadable one")


def test_a_time_that_ran_early_is_logged_and_shown_but_not_repeated(hourly, clock, caplog):
    for _ in range(3):
        take(hourly).complete()
        clock.now += HOUR
    clock.now -= 3 * HOUR
    assert (take(hourly), take(hourly)) == (None, None)
    status = hourly.status()
    assert (hours(status.ran_early), hours(status.next_due)) == (3, 4)
    assert len(logged(caplog, f"does not run again for due times up to {status.ran_early.isoformat()}")) == 1
    clock.now += 2 * HOUR
    assert (take(hourly), hourly.status().ran_early) == (None, None)


def test_a_run_that_delays_the_next_one_is_logged_by_its_worker_and_by_others(client, hourly, clock, caplog):
    with Hang(client) as hang, hourly.start(hang.function, ttl=LONG):
        until(lambda: hang.jobs)
        assert not logged(caplog, "delays")
        clock.now += HOUR
        until(lambda: logged(caplog, "is still running, and delays the run for"))
        assert take(hourly) is None
        assert logged(caplog, f":{os.getpid()}, and delays the run for")
        hang.end()


def test_later_times_go_ahead_after_a_time_limit(client, hourly, clock):
    with Hang(client) as hang, hourly.start(hang.function, ttl=LONG, time_limit=0.1):
        until(lambda: hourly.status().failures)
        clock.now += HOUR
        until(lambda: len(hourly.status().failures) == len(hang.jobs) == 2)
        assert [(hours(run.due), run.attempt) for run in hang.jobs] == [(1, 1), (2, 1)]
        assert hourly.status().last_error.error == "it exceeded its time limit of 0.1 s"
