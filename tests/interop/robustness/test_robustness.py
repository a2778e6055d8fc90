"""etcd's robustness checks accept raftkv, and reject a raftkv with a bug and a run that proves nothing.

The checks are unchanged. These runs install no snapshots, and their leases do not expire.

Guarantees: etcd-responses.
"""

import json
import random
import shutil
import sys
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from raftkv.testing import Cluster, Program
from raftkv.testing.checkers.violation import Violation
from scripts.go import GoError, go
from tests.interop.robustness import runs
from tests.interop.robustness.runs import FAULTS, FULL, LIGHT, TRAFFIC, Inconclusive, Load, Phase
from tests.support.paths import ROOT
from tests.support.programs.etcd_build import build_program

SOAK_ROUNDS = 8
PLANTED_RUNS = 6
"""Runs in which a planted bug must show. The traffic is random and short, so one run may not meet the bug."""


@pytest.fixture(scope="module", autouse=True)
def _checker() -> None:
    """Build the checker. Only a missing Go or a failed download skips the tests."""
    try:
        go("mod", "download", cwd=runs.SOURCES)
    except GoError as error:
        pytest.skip(f"etcd's robustness checks cannot be downloaded: {error}")
    build_program(runs.SOURCES)


def judge(directory: Path, traffic: str, faults: Sequence[str], load: Load) -> None:
    phases = runs.record(directory, traffic, faults, load)
    began = time.monotonic()
    summary = runs.check(directory, load.check_seconds)
    print(f"{traffic} under {', '.join(faults)}: {summary}; checked in {time.monotonic() - began:.1f} s")
    runs.check_coverage(summary, phases)


@pytest.mark.parametrize("traffic", ["EtcdPutDeleteLease", pytest.param("Kubernetes", marks=pytest.mark.soak)])
def test_raftkv_passes_under_each_fault_of_the_leader(tmp_path: Path, traffic: str) -> None:
    """The soak test runs every kind of traffic under the same faults."""
    judge(tmp_path, traffic, FAULTS, LIGHT)


@pytest.mark.soak
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("traffic", TRAFFIC)
@pytest.mark.parametrize("round_", range(SOAK_ROUNDS))
def test_raftkv_passes_under_the_load_of_etcd(tmp_path: Path, traffic: str, round_: int) -> None:
    judge(tmp_path, traffic, random.sample(FAULTS, len(FAULTS)), FULL)


@pytest.mark.plain_python("the bugs replace methods")
@pytest.mark.parametrize(
    ("bug", "verdict"),
    [("reads-locally", "linearization: Failure: illegal"), ("future-watches-start-early", "watch: Failure: broke")],
)
def test_a_planted_bug_is_found(tmp_path: Path, bug: str, verdict: str) -> None:
    program = Program([sys.executable, "-m", "tests.interop.robustness.planted", bug], {"PYTHONPATH": str(ROOT)})
    for attempt in range(PLANTED_RUNS):
        directory = tmp_path / str(attempt)
        directory.mkdir()
        runs.record(directory, "EtcdPut", ["isolate"], LIGHT, program)
        try:
            runs.check(directory, LIGHT.check_seconds)
        except Violation as violation:
            if verdict not in str(violation):
                raise
            return
    pytest.fail(f"none of {PLANTED_RUNS} runs has shown the bug")


@pytest.fixture(scope="module")
def calm(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, list[Phase]]:
    """The directory and the phases of a run whose only fault does nothing."""
    directory = tmp_path_factory.mktemp("calm")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Cluster, "isolate", lambda *_: None)
        return directory, runs.record(directory, "EtcdPut", ["isolate"], LIGHT)


def test_a_run_without_its_fault_fails(calm: tuple[Path, list[Phase]]) -> None:
    directory, phases = calm
    summary = runs.check(directory, LIGHT.check_seconds)
    with pytest.raises(Inconclusive, match="the fault had no effect"):
        runs.check_coverage(summary, phases)
    with pytest.raises(Inconclusive, match="the run had no fault"):
        runs.check_coverage(summary, phases[:1])


def test_a_run_with_too_little_traffic_fails(calm: tuple[Path, list[Phase]]) -> None:
    directory, phases = calm
    summary = runs.check(directory, LIGHT.check_seconds)
    # Without the writes of its member during the fault, this run is as good as a real one.
    fault = phases[1]
    writes = [one for one in summary.writes if fault.working[one["member"]] or not fault.contains(one)]
    enough = replace(summary, writes=writes)
    runs.check_coverage(enough, phases)
    without_recovery = [one for one in writes if one["called"] < fault.ended]
    for less in (replace(enough, writes=without_recovery), replace(enough, events=0), replace(enough, compactions=0)):
        with pytest.raises(Inconclusive, match="too little traffic"):
            runs.check_coverage(less, phases)


def test_a_check_that_does_not_finish_fails(calm: tuple[Path, list[Phase]]) -> None:
    directory, _ = calm
    with pytest.raises(Violation, match=r"linearization: (Timeout|DeadlineExceeded)"):
        runs.check(directory, 0.000001)
    with pytest.raises(Violation, match="needs more than 0 MiB"):
        runs.check(directory, LIGHT.check_seconds, memory_mib=0)


def test_a_history_without_the_log_fails(calm: tuple[Path, list[Phase]], tmp_path: Path) -> None:
    """Without persisted requests, etcd would skip the checks of watches and of reads at a revision."""
    shutil.copytree(calm[0] / "history", tmp_path / "history")
    (tmp_path / "history" / "requests.json").write_text(json.dumps([""]))
    with pytest.raises(Violation, match="the log has no requests"):
        runs.check(tmp_path, LIGHT.check_seconds)
