"""How long a start may take. The member is a process that only sleeps or computes, and the test answers its probes."""

import signal
import sys
from dataclasses import replace
from types import SimpleNamespace

import pytest

from raftkv.supervision import rollout, run_directory
from raftkv.supervision.program import Program
from raftkv.supervision.run_directory import Launch, RunDirectory
from raftkv.system.processes import cpu_mark, is_stopped
from raftkv.testing import until


def test_a_slow_start_is_no_failure_but_a_lost_leader_is(tmp_path, monkeypatch):
    now, problems = 0.0, {"/readyz": "it has not started", "/readyz/non_learner": "it has not started"}
    monkeypatch.setattr(rollout, "time", SimpleNamespace(monotonic=lambda: now))
    monkeypatch.setattr(Launch, "program", lambda _: Program([sys.executable, "-c", "import time; time.sleep(600)"]))
    monkeypatch.setattr(RunDirectory, "problem", lambda _, page: problems.get(page, ""))
    directory, old = RunDirectory(tmp_path), Launch(["old"], 0, {"flag": "old"}, "", "")
    old.write(directory.working)
    trial = rollout.Rollout(directory, replace(old, arguments=["new"], settings={"flag": "new"}))
    try:
        now += 3 * rollout.TRIAL_SECONDS
        trial.check()
        problems = {"/readyz": RunDirectory.TIMEOUT, "/readyz/non_learner": ""}
        trial.check()
        assert trial.member.arguments == ["new"]
        now += rollout.TRIAL_SECONDS + 1
        trial.check()
        assert trial.member.arguments == ["old"]
    finally:
        trial.stop()


@pytest.mark.parametrize("problem", [RunDirectory.NOT_STARTED, RunDirectory.TIMEOUT])
def test_a_member_that_has_never_responded_is_killed_once_it_stops_computing(tmp_path, monkeypatch, problem):
    now = 0.0
    monkeypatch.setattr(rollout, "time", SimpleNamespace(monotonic=lambda: now))
    monkeypatch.setattr(Launch, "program", lambda _: Program([sys.executable, "-c", "while True: pass"]))
    monkeypatch.setattr(RunDirectory, "problem", lambda *_: problem)
    start = rollout.Rollout(RunDirectory(tmp_path), Launch([], 0, {}, "", ""))
    pid = start.member.pid

    def survives_probes(between):
        nonlocal now
        for _ in range(rollout.FROZEN_PROBES + 1):
            between()
            now += 10
            start.check()
        return start.member.running()

    def compute():
        before = cpu_mark(pid)
        until(lambda: cpu_mark(pid) != before, "the member computes", pause=0.01)

    try:
        assert survives_probes(compute)
        start.member.signal(signal.SIGSTOP)
        until(lambda: is_stopped(pid), "the member is frozen")
        assert not survives_probes(lambda: None)
    finally:
        start.member.kill()


@pytest.mark.parametrize("frozen_at", [10.0, 10.05, 10.5, 11.0, 11.99])
def test_a_ready_member_that_freezes_is_killed_within_twelve_and_a_half_seconds(tmp_path, monkeypatch, frozen_at):
    now, checks = 0.0, 0

    def problem(*_):
        nonlocal now
        if now < frozen_at:
            return ""
        now += run_directory._PROBE_SECONDS
        return RunDirectory.TIMEOUT

    monkeypatch.setattr(rollout, "time", SimpleNamespace(monotonic=lambda: now))
    monkeypatch.setattr(Launch, "program", lambda _: Program([sys.executable, "-c", "import time; time.sleep(600)"]))
    monkeypatch.setattr(RunDirectory, "problem", problem)
    steady = rollout.Rollout(RunDirectory(tmp_path), Launch([], 0, {}, "", ""))
    try:
        while steady.member.running() and now < 60:
            # The longest sleep that a supervisor allows itself.
            pause = steady.steady_seconds()
            now += 0.1 if pause is None else pause
            checks += 1
            steady.check()
        assert 10 <= now - frozen_at <= 12.5
        assert checks <= 12
    finally:
        steady.member.kill()


def test_a_start_may_wait_for_a_disk_but_not_for_ever(tmp_path, monkeypatch):
    now = 0.0
    monkeypatch.setattr(rollout, "time", SimpleNamespace(monotonic=lambda: now))
    monkeypatch.setattr(rollout.processes, "cpu_mark", lambda _: "1")
    monkeypatch.setattr(Launch, "program", lambda _: Program([sys.executable, "-c", "import time; time.sleep(600)"]))
    monkeypatch.setattr(RunDirectory, "problem", lambda *_: RunDirectory.NOT_STARTED)
    start = rollout.Rollout(RunDirectory(tmp_path), Launch([], 0, {}, "", ""))
    try:
        while start.member.running() and now < 600:
            now += 2
            start.check()
        assert 120 <= now < 130
    finally:
        start.member.kill()
