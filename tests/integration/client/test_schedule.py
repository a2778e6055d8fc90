"""`schedule`, with both clients, against raftkv and etcd."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.client import Client, JobLost, Put
from raftkv.client._sync.recipes.schedule import KEPT_FAILURES
from raftkv.testing import until
from tests.integration.client.programs import started
from tests.support.interceptor import Interceptor
from tests.support.processes import CALL_SECONDS

LONG = 600
"""A TTL in seconds that outlasts the test."""
HOUR = 3600
YEAR = 365 * 24 * HOUR
START = 50 * YEAR


class Clock:
    now = START + 1

    def time(self):
        return self.now


@pytest.fixture
def clock(monkeypatch):
    """The wall clock of all schedules."""
    clock = Clock()
    for side in ("_sync", "_async"):
        monkeypatch.setattr(f"raftkv.client.{side}.recipes.schedule.time", clock)
    return clock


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
            assert hourly.owner().endswith(f":{os.getpid()}")
            clock.now += 3 * HOUR
            assert take(hourly) is None
            waiting = pool.submit(remote.claim, ttl=LONG, timeout=CALL_SECONDS)
            until(lambda: proxy.calls["Watch"])
        with waiting.result() as run:
            assert run.due.timestamp() == START + 4 * HOUR
    assert hourly.owner() is None


def test_a_lost_run_is_retried_first_and_cannot_write(keys, hourly, clock):
    stale = take(hourly)
    keys.revoke_lease(stale.lease.id)
    assert hourly.owner() is None
    clock.now += HOUR
    with take(hourly) as again:
        assert (again.due, again.attempt) == (stale.due, 2)
        with pytest.raises(JobLost):
            keys.put("result", "stale", fence=stale)
        again.complete(then=[Put("result", "again")])
    assert keys.get("result").version == 1


def test_failed_runs_neither_stop_the_schedule_nor_pile_up(keys, hourly, clock):
    for _ in range(KEPT_FAILURES + 1):
        take(hourly).reject("no luck")
        clock.now += HOUR
    take(hourly).complete()
    assert keys.count() == 1 + 2 * KEPT_FAILURES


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

    async def async_work(run):
        work(run)

    with remote.start(work if isinstance(client, Client) else async_work, ttl=LONG):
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
