"""Every due time and every job of a month is completed once, or reported as failed in the log and in its status.

The member, the workers and PostgreSQL are real processes. Only time is simulated: the test sets the wall clock, and
revokes the leases that would expire.
"""

import contextlib
import itertools
import json
import os
import re
import signal
import subprocess
import sys
from datetime import UTC, date, datetime, time, timedelta
from zoneinfo import ZoneInfo

import pytest

from raftkv.client._core.jobs import due_time
from raftkv.testing import until
from tests.integration.client.month.shared import MAX_ATTEMPTS, NAME, ZONE, Clock
from tests.support.paths import PYTHONPATH
from tests.support.programs.postgres import postgres
from tests.support.programs.processes import CALL_SECONDS, cluster

DAYS = 31
CLOCK_CHANGE = 18
"""The day of the month on which daylight saving time begins or ends."""
WORKERS = 2
NO_LIMIT = 3600
HOUR = 3600


class Month:
    """The application's processes, its supervisor, and what must become of each task."""

    def __init__(self, directory, member, database, client, first_day, asynchronous):
        self.member, self.database, self.client = member, database, client
        self.clock, self.schedule, self.queue = Clock(directory), client.schedule(NAME), client.queue(NAME)
        self.directory, self.first_day = directory, first_day
        self.settings = {"asynchronous": asynchronous, "time_limit": NO_LIMIT}
        self.settings |= {"directory": str(directory), "endpoint": member.endpoint, "dsn": database.dsn}
        self.day, self.time_of_day = 0, None
        self.workers = {}
        """The TTL of each process, which tells its leases from those of the others."""
        self.ttls = itertools.count(500)
        self.expected = {}
        """For each task, words of its last error; None: it is completed; empty: either may happen."""
        self.job_ids = {}
        (directory / "faults").mkdir()
        (directory / "log").touch()
        database.query("CREATE TABLE work (task text PRIMARY KEY)")
        self.clock.set(self.local(0, time(12)).timestamp())

    def local(self, day, time_of_day):
        """Return the first moment at which the local clock shows this time, or a later one."""
        minutes = (datetime.combine(self.first_day, time(), UTC) + timedelta(day, 60 * n) for n in range(-120, 1440))
        wanted = datetime.combine(self.first_day + timedelta(day), time_of_day)
        moments = (minute.astimezone(ZoneInfo(ZONE)) for minute in minutes)
        return next(moment for moment in moments if moment.replace(tzinfo=None) >= wanted)

    def log(self):
        return (self.directory / "log").read_text()

    def wait_for_log(self, text):
        until(lambda: text in self.log(), f"the log has {text!r}")

    def start_worker(self):
        settings = self.settings | {"ttl": next(self.ttls)}
        command = [sys.executable, "-m", "tests.integration.client.month.application", json.dumps(settings)]
        environment = os.environ | {"PYTHONPATH": PYTHONPATH}
        worker = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment)
        self.workers[worker] = settings["ttl"]
        assert worker.stdout.readline() == b"ready\n"

    def stop_worker(self, worker, *, kill=False):
        if kill:
            worker.kill()
        worker.communicate(timeout=CALL_SECONDS)
        assert worker.returncode == (-signal.SIGKILL if kill else 0)
        self.expire(self.workers.pop(worker).__eq__)

    def deploy(self, time_of_day=None, *, replace=WORKERS, kill=False, **settings):
        """Replace the oldest processes one by one, and start those that are missing."""
        self.time_of_day = time_of_day or self.time_of_day
        self.settings |= {"cron": f"{self.time_of_day.minute} {self.time_of_day.hour} * * *", **settings}
        for old in list(self.workers)[:replace]:
            self.start_worker()
            self.stop_worker(old, kill=kill)
        while len(self.workers) < WORKERS:
            self.start_worker()

    def expire(self, has_ttl):
        for lease in self.client.lease_ids():
            if (info := self.client.lease_info(lease)) and has_ttl(info.ttl):
                self.client.revoke_lease(lease)

    def supervise(self):
        """Replace crashed processes, and let the leases of crashed and frozen ones expire."""
        for worker, ttl in list(self.workers.items()):
            if worker.poll() is not None:
                assert worker.returncode == -signal.SIGKILL, "a job has ended its worker"
                self.stop_worker(worker, kill=True)
                self.start_worker()
            elif os.waitid(os.P_PID, worker.pid, os.WSTOPPED | os.WEXITED | os.WNOHANG | os.WNOWAIT):
                self.expire(ttl.__eq__)

    def plan(self, task, faults="", error=None):
        assert task not in self.expected
        self.expected[task] = error
        (self.directory / "faults" / task).write_text(faults)
        return task

    def night(self, faults="", error=None):
        """Let the next due time come, and return its task."""
        self.day += 1
        due = self.local(self.day, self.time_of_day)
        task = self.plan(due.isoformat(), faults, error)
        self.clock.set(due.timestamp())
        return task

    def job(self, faults="", error=None):
        task = self.plan(f"mail-{len(self.job_ids)}", faults, error)
        self.job_ids[task] = self.queue.put(task)
        return task

    def completed(self):
        return {item.key: item.version for item in self.client.namespace("completed/").scan()}

    def failed(self):
        """Return the error of each task that the status of the schedule or of the queue reports as failed."""
        found = {job.value.decode(): job.error for job in self.queue.jobs("dead")}
        nights = [task for task in self.expected if task not in self.job_ids]
        for run in self.schedule.status().failures:
            covered = [task for task in nights if run.due <= datetime.fromisoformat(task) <= run.last_due]
            assert covered, f"{run} was never due"
            found |= dict.fromkeys(covered, f"{run.state}: {run.error}")
        return found

    def logged_as_failed(self):
        log = self.log()
        found = {task for task, job in self.job_ids.items() if f"ERROR gave up job {job} of queue '{NAME}'" in log}
        found |= set(re.findall(rf"ERROR gave up the run of schedule '{NAME}' for (\S+) after", log))
        for first, last in re.findall(r"ERROR schedule \S+ missed the due times? (?:from )?(\S+)(?: to (\S+))?: ", log):
            found |= {task for task in self.expected if first <= task <= (last or first)}
        return found

    def settle(self):
        """Let time pass, until every task so far has an outcome."""

        def is_settled():
            self.supervise()
            for kind in ("queue", "schedule"):
                for delayed in self.client.namespace(f"{NAME}.raftkv-{kind}/").range(prefix="postponed/", limit=1):
                    self.clock.set(max(self.clock.time(), due_time(delayed.key)))
            return self.expected.keys() <= {*self.completed(), *self.failed()}

        until(is_settled, f"day {self.day} is over")

    def finish_day(self):
        self.settle()
        # On the day of the change, this is the second pass of the due time.
        self.clock.set(self.clock.time() + HOUR)
        for _ in range(3):
            self.job()
        self.settle()
        self.clock.set(self.local(self.day, time(12)).timestamp())

    def ordinary_days_until(self, day):
        assert self.day <= day
        while self.day < day:
            self.night()
            self.finish_day()


def failing_code(month):
    for faults, error in [("raise", None), ("exit cancel", None), ("raise exit raise", "ZeroDivisionError")]:
        month.night(faults, error)
        month.job(faults, error)
        month.finish_day()


def crashes(month):
    for faults, error in [("crash", None), ("raise " * (MAX_ATTEMPTS - 1) + "crash", "has died")]:
        month.night(faults, error)
        month.settle()
        month.job(faults, error)
        month.finish_day()
    workers = list(month.workers)
    month.night("crash-afterwards")
    month.settle()
    until(lambda: any(worker.poll() for worker in workers), "the worker has crashed")
    month.finish_day()


def frozen_workers(month):
    for begin in (month.night, month.job):
        task = begin("freeze")
        month.settle()
        for worker in month.workers:
            worker.send_signal(signal.SIGCONT)
        month.wait_for_log(f"{task} is fenced off")
    month.finish_day()


def hangs(month):
    month.deploy(time_limit=1)
    for fault in ("overrun", "hang"):
        tasks = [month.night(fault, "time limit"), month.job(fault, "time limit")]
        month.settle()
        for task in tasks if fault == "overrun" else ():
            month.wait_for_log(f"{task} is fenced off")
    # These go ahead although a thread still hangs. On a busy machine, they may exceed the limit too.
    month.night(error="")
    month.job(error="")
    month.settle()
    month.deploy(time_limit=NO_LIMIT, kill=True)
    month.finish_day()


def restart_of_the_database(month):
    month.database.stop()
    # The outage outlasts the first night, whose retry is still waiting when the second is due.
    for error in ("the next run is due", None):
        month.wait_for_log(f"attempt 1 of the run of schedule '{NAME}' for {month.night(error=error)} failed")
    month.wait_for_log(f"attempt 1 of job {month.job_ids[month.job()]} of queue '{NAME}' failed")
    month.database.start()
    month.finish_day()


def deployment_under_load(month):
    for _ in range(30):
        month.job()
    # Today's new due time has passed already, and the one old worker still has the old timetable.
    month.deploy(time(4, 15), replace=1)
    month.wait_for_log("changes its timetable from 30 2 * * * (Europe/Berlin) to 15 4 * * * (Europe/Berlin)")
    month.settle()
    month.clock.set(month.local(month.day + 1, time(2, 30)).timestamp())
    month.job()
    month.settle()
    month.night()
    month.finish_day()


def outage_of_all_workers(month):
    for worker in list(month.workers):
        month.stop_worker(worker)
    for error in ("missed", "missed", None):
        month.night(error=error)
        month.job()
    month.clock.set(month.local(month.day, time(12)).timestamp())
    # The last night was due before this change, so it still runs.
    month.deploy(time(1))
    month.finish_day()


def clock_that_is_ahead(month):
    wrong, due = next(iter(month.workers)), month.local(month.day + 1, month.time_of_day)
    month.plan(due.isoformat())
    month.clock.set(due.timestamp(), wrong.pid)
    month.settle()
    month.clock.correct(wrong.pid)
    month.wait_for_log(f"does not run again for due times up to {due.isoformat()}")
    assert month.schedule.status().ran_early == due
    month.day += 1
    month.clock.set(due.timestamp())
    month.finish_day()


def crash_of_the_member(month):
    for _ in range(10):
        month.job()
    month.member.kill()
    month.night()
    month.member.start()
    month.member.wait_ready()
    month.finish_day()


@pytest.fixture
def month(request, tmp_path, monkeypatch):
    asynchronous, change = request.param
    with cluster(tmp_path, 1) as running, postgres() as database, running.client() as client:
        first_day = change - timedelta(CLOCK_CHANGE)
        month = Month(tmp_path, running.members[0], database, client, first_day, asynchronous)
        month.clock.install(monkeypatch.setattr)
        try:
            yield month
        finally:
            print(month.log())
            for worker in month.workers:
                with contextlib.suppress(ProcessLookupError), worker:
                    worker.kill()


SPRING, AUTUMN = date(2027, 3, 28), date(2027, 10, 31)


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "month",
    [
        pytest.param((False, SPRING), id="blocking-spring"),
        pytest.param((True, AUTUMN), id="asyncio-autumn", marks=pytest.mark.soak),
        pytest.param((False, AUTUMN), id="blocking-autumn", marks=pytest.mark.soak),
        pytest.param((True, SPRING), id="asyncio-spring", marks=pytest.mark.soak),
    ],
    indirect=True,
)
def test_every_task_of_a_month_is_completed_once_or_reported(month):
    month.deploy(time(2, 30))
    month.ordinary_days_until(1)
    for event in (failing_code, crashes, frozen_workers, hangs, restart_of_the_database):
        event(month)
    month.ordinary_days_until(CLOCK_CHANGE + 1)
    for event in (deployment_under_load, outage_of_all_workers, clock_that_is_ahead, crash_of_the_member):
        event(month)
    month.ordinary_days_until(DAYS)
    for worker in list(month.workers):
        month.stop_worker(worker)

    completed, failed = month.completed(), month.failed()
    assert len(month.expected) == DAYS + len(month.job_ids)
    assert sorted([*completed, *failed]) == sorted(month.expected)
    assert set(completed.values()) == {1}
    assert month.logged_as_failed() == failed.keys()
    for task, error in month.expected.items():
        if error is None:
            assert task in completed, failed[task]
        elif error:
            assert error in failed[task]
    assert completed.keys() <= {task for (task,) in month.database.query("SELECT * FROM work")} <= month.expected.keys()
    status = month.schedule.status()
    assert status.last_success.due == month.local(DAYS, month.time_of_day)
    assert (status.current, status.next_due) == (None, month.local(DAYS + 1, month.time_of_day))
