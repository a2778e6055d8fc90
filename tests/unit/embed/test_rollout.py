"""How long new settings are on trial. The member is a process that only sleeps, and the test answers its probes."""

import sys
from dataclasses import replace
from types import SimpleNamespace

from raftkv.supervision import rollout
from raftkv.supervision.program import Program
from raftkv.supervision.run_directory import Launch, RunDirectory


def test_a_slow_start_is_no_failure_but_a_lost_leader_is(tmp_path, monkeypatch):
    now, problems = 0.0, {"/readyz": "it has not started", "/readyz/non_learner": "it has not started"}
    monkeypatch.setattr(rollout, "time", SimpleNamespace(monotonic=lambda: now))
    monkeypatch.setattr(Launch, "program", lambda _: Program([sys.executable, "-c", "import time; time.sleep(600)"]))
    monkeypatch.setattr(RunDirectory, "problem", lambda _, page: problems[page])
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
