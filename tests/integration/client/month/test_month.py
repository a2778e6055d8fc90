"""Every task of a month is completed once, or reported as failed in the log and in the store.

The member and the application are real processes. Only time is simulated: the test makes the tasks due, and revokes
the leases that would expire.
"""

import contextlib
import itertools
import os
import re
import signal
import subprocess
import sys

import pytest

from raftkv.testing import until
from tests.support.paths import PYTHONPATH
from tests.support.programs.processes import CALL_SECONDS, cluster

DAYS = 31
WORKERS = 2


class Month:
    """The application's processes, its supervisor, and what must become of each task."""

    def __init__(self, directory, member, client, kind):
        self.directory, self.member, self.client, self.kind = directory, member, client, kind
        self.day = 0
        self.workers = {}
        """The TTL of each process, which tells its leases from those of the others."""
        self.ttls = itertools.count(500)
        self.expected = {}
        """For each task, the folder of its outcome."""
        for folder in ("faults", "work"):
            (directory / folder).mkdir()
        (directory / "log").touch()

    def log(self):
        return (self.directory / "log").read_text()

    def start_worker(self):
        arguments = [self.directory, self.member.endpoint, str(ttl := next(self.ttls)), self.kind]
        command = [sys.executable, "-m", "tests.integration.client.month.application", *arguments]
        environment = os.environ | {"PYTHONPATH": PYTHONPATH}
        worker = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment)
        self.workers[worker] = ttl
        assert worker.stdout.readline() == b"ready\n"

    def stop_worker(self, worker, *, kill=False):
        if kill:
            worker.kill()
        worker.communicate(timeout=CALL_SECONDS)
        assert worker.returncode == (-signal.SIGKILL if kill else 0)
        self.expire(self.workers.pop(worker))

    def deploy(self):
        """Replace the processes one by one, and start those that are missing."""
        for old in list(self.workers):
            self.start_worker()
            self.stop_worker(old)
        while len(self.workers) < WORKERS:
            self.start_worker()

    def expire(self, ttl):
        for lease in self.client.lease_ids():
            if (info := self.client.lease_info(lease)) and info.ttl == ttl:
                self.client.revoke_lease(lease)

    def supervise(self):
        """Replace crashed processes, and let the leases of crashed and frozen ones expire."""
        for worker, ttl in list(self.workers.items()):
            if worker.poll() is not None:
                self.stop_worker(worker, kill=True)
                self.start_worker()
            elif os.waitid(os.P_PID, worker.pid, os.WSTOPPED | os.WEXITED | os.WNOHANG | os.WNOWAIT):
                self.expire(ttl)

    def plan(self, task, faults=""):
        self.expected[task] = "failed" if "raise" in faults else "completed"
        (self.directory / "faults" / task).write_text(faults)
        self.client.put(f"due/{task}", "")
        return task

    def night(self, faults=""):
        """Let the next night come, and return its task."""
        self.day += 1
        return self.plan(f"night-{self.day}", faults)

    def mail(self, count):
        for _ in range(count):
            self.plan(f"mail-{len(self.expected)}")

    def outcomes(self, folder):
        return {item.key: item.version for item in self.client.namespace(f"{folder}/").scan()}

    def settle(self):
        """Let time pass, until every task so far has an outcome."""

        def is_settled():
            self.supervise()
            return self.expected.keys() <= {*self.outcomes("completed"), *self.outcomes("failed")}

        until(is_settled, f"day {self.day} is over")

    def finish_day(self):
        self.mail(3)
        self.settle()


def failing_code(month):
    for faults in ("raise", "crash raise"):
        month.night(faults)
        month.finish_day()


def crashes(month):
    month.night("crash")
    month.finish_day()
    workers = list(month.workers)
    month.night("crash-afterwards")
    month.settle()
    until(lambda: any(worker.poll() for worker in workers), "the worker has crashed")


def frozen_workers(month):
    task = month.night("freeze")
    month.settle()
    for worker in month.workers:
        worker.send_signal(signal.SIGCONT)
    until(lambda: f"{task} is fenced off" in month.log(), "the frozen worker is fenced off")


def deployment_under_load(month):
    month.mail(30)
    month.deploy()


def outage_of_all_workers(month):
    for worker in list(month.workers):
        month.stop_worker(worker)
    for _ in range(3):
        month.night()
    month.deploy()


def crash_of_the_member(month):
    month.mail(10)
    month.night()
    month.member.kill()
    month.member.start()
    month.member.wait_ready()
    # A request that the crash has cut off may leave a candidate's key behind, which only the end of its lease deletes.
    for ttl in month.workers.values():
        until(lambda ttl=ttl: month.expire(ttl) or True, "the leases have ended")


@pytest.fixture(params=["blocking", pytest.param("asyncio", marks=pytest.mark.soak)])
def month(request, tmp_path):
    with cluster(tmp_path, 1) as running, running.client() as client:
        month = Month(tmp_path, running.members[0], client, request.param)
        try:
            yield month
        finally:
            print(month.log())
            for worker in month.workers:
                with contextlib.suppress(ProcessLookupError), worker:
                    worker.kill()


def test_every_task_of_a_month_is_completed_once_or_reported(month):
    month.deploy()
    for event in (
        failing_code,
        crashes,
        frozen_workers,
        deployment_under_load,
        outage_of_all_workers,
        crash_of_the_member,
    ):
        event(month)
        month.finish_day()
    while month.day < DAYS:
        month.night()
        month.finish_day()
    registered = {f"processes/{worker.pid}" for worker in month.workers}
    until(lambda: set(month.client.keys("processes/")) == registered, "only the running processes are registered")
    for worker in list(month.workers):
        month.stop_worker(worker)

    completed, failed = month.outcomes("completed"), month.outcomes("failed")
    assert sum(task.startswith("night") for task in month.expected) == DAYS
    assert sorted([*completed, *failed]) == sorted(month.expected)
    assert {*completed.values(), *failed.values()} == {1}
    assert set(re.findall(r"ERROR (\S+) has failed", month.log())) == failed.keys()
    assert failed.keys() == {task for task, outcome in month.expected.items() if outcome == "failed"}
    assert completed.keys() <= {file.name for file in (month.directory / "work").iterdir()} <= month.expected.keys()
