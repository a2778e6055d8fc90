"""Real workers and members under random kills, pauses, stops, restarts and reverts. No check depends on timing."""

import itertools
import os
import random
import re
import signal
import subprocess
import sys
import time
from collections import defaultdict

import pytest

from raftkv.client import Delete
from raftkv.testing import until
from tests.integration.client.programs import jobs
from tests.support.paths import PYTHONPATH
from tests.support.programs.etcd_programs import required
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.servers import serve_members
from tests.support.programs.zygote import raftctl

SLOTS = (0, 1)
MONTH = 30 * 86400


class Scenario:
    def __init__(self, members, client, journal, chance):
        self.members, self.client, self.journal, self.chance = members, client, journal, chance
        sources = {name: source for slot in SLOTS for name, source in jobs.sources(client, slot).items()}
        self.queues = {name: source for name, source in sources.items() if not name.startswith("schedule")}
        self.workers, self.killed, self.added = {}, set(), set()
        journal.touch()

    def lines(self):
        return [line.split() for line in self.journal.read_text().split("\n")[:-1]]

    def start(self, *slots):
        for slot in slots:
            command = [sys.executable, "-m", jobs.__name__, self.members.endpoints, self.journal, str(slot)]
            self.workers[slot] = subprocess.Popen(command, env=os.environ | {"PYTHONPATH": PYTHONPATH})
        until(lambda: all([str(worker.pid), "ready"] in self.lines() for worker in self.workers.values()))

    def put(self, name, delay):
        return name, self.queues[name].put(str(time.time() + delay), delay=delay)

    def load(self):
        """Add jobs, and return when each process has begun one of its own queue."""
        seen, own = len(self.lines()), {f"queue{slot}" for slot in SLOTS}
        for name in self.queues:
            self.added |= {self.put(name, delay) for delay in (0, self.chance.uniform(0, 4))}
        until(lambda: own <= {line[2] for line in self.lines()[seen:] if line[1] == "begin"})

    def kill(self):
        worker = self.workers[slot := self.chance.choice(SLOTS)]
        self.killed.add(str(worker.pid))
        worker.kill()
        worker.wait()
        self.start(slot)

    def pause(self):
        paused = list(self.workers.values())[: self.chance.choice([1, 2, 2])]
        for worker in paused:
            worker.send_signal(signal.SIGSTOP)
        until(lambda: not self.client.count(f"{jobs.PREFIX}queue0.raftkv-queue/owners/"), "the lease has ended")
        for worker in paused:
            worker.send_signal(signal.SIGCONT)

    def stop(self, *, restart=True):
        for worker in self.workers.values():
            worker.terminate()
        assert [worker.wait(4 * CALL_SECONDS) for worker in self.workers.values()] == [0, 0]
        if restart:
            self.start(*SLOTS)

    def restart(self):
        leader = self.members.leader()
        leader.kill()
        time.sleep(self.chance.uniform(0, 2 * jobs.TTL))
        leader.start()
        self.members.wait_ready()

    def revert(self):
        jobs.note(str(self.journal), "deleting")
        revision = self.client.txn(then=[Delete(prefix=jobs.PREFIX)]).revision - 1
        options = ("--endpoints", self.members.endpoints, f"--command-timeout={CALL_SECONDS}s")
        result = raftctl(*options, "revert", jobs.PREFIX, "--prefix", f"--rev={revision}", "--yes")
        assert not result.status, result.stderr
        jobs.note(str(self.journal), "reverted")

    def check(self):
        lines, log = self.lines(), self.journal.with_suffix(".log").read_text()
        marks = [index for index, line in enumerate(lines) if line[1] in ("deleting", "reverted")]
        finished = {tuple(line[2:]) for line in lines if line[1] == "finish"}
        attempts = defaultdict(list)
        for index, (pid, _, source, job, token, lateness) in ((n, x) for n, x in enumerate(lines) if x[1] == "begin"):
            assert float(lateness) >= 0, f"{job} ran early"
            assert pid in self.killed or (source, job, token) in finished, f"a stop has cut {job}"
            attempts[source, job].append((int(token), index, pid))
        assert self.added <= {(source, job) for source, job, _ in finished}
        for (source, job), begun in attempts.items():
            for (_, first, pid), (_, second, _) in itertools.pairwise(sorted(begun)):
                reverted = any(
                    start < second and first < end for start, end in zip(marks[::2], marks[1::2], strict=True)
                )
                overtaken = source == "shared" and re.search(f"{pid} the result of .*{job}.*(not count|another)", log)
                assert pid in self.killed or reverted or overtaken, f"the finished {job} of {source} ran again"


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("kind", "size", "rounds"),
    [
        ("raftkv", 1, 1),
        pytest.param("raftkv", 3, 5, marks=pytest.mark.soak),
        pytest.param("etcd", 3, 5, marks=[required, pytest.mark.soak]),
    ],
)
def test_jobs_run_at_their_time_and_finished_work_stays_finished(tmp_path, kind, size, rounds):
    print("seed", seed := 1 if rounds == 1 else random.randrange(2**32))
    with serve_members(kind, tmp_path, size) as members, members.client(timeout=CALL_SECONDS) as client:
        scenario = Scenario(members, client, tmp_path / "journal", random.Random(seed))
        faults = [scenario.kill, scenario.pause, scenario.stop, scenario.restart, scenario.revert] * rounds
        distant = {scenario.put(name, MONTH) for name in scenario.queues}
        try:
            scenario.start(*SLOTS)
            for fault in scenario.chance.sample(faults, len(faults)):
                scenario.load()
                fault()
            until(lambda: all(queue.count() == 1 for queue in scenario.queues.values()), "all due jobs are completed")
            scenario.stop(restart=False)
        finally:
            for worker in scenario.workers.values():
                worker.kill()
                worker.wait()
        scenario.check()
        assert {(name, job.id) for name, queue in scenario.queues.items() for job in queue.jobs()} == distant
