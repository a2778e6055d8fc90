"""Runs a scenario on a new cluster, and checks what its clients observed."""

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from raftkv.client import ClientError
from raftkv.testing import MemberExited, until
from raftkv.testing.checkers.violation import Violation
from raftkv.testing.workload import verdict
from raftkv.testing.workload.recorder import Recorder
from raftkv.testing.workload.verdict import Settled, WorkloadSummary
from tests.integration.partition.cluster import KEPT, FaultyCluster, faulty_cluster
from tests.integration.partition.scenarios import SCENARIOS, wait_writes
from tests.integration.partition.second_fault import second_fault
from tests.support.faults.syncs import NotPermitted


def run(
    name: str, kind: str, running: FaultyCluster, recorder: Recorder, also: Callable[[], object] = lambda: None
) -> Settled:
    """Run a scenario with a second fault, call `also` during it, wait until the members agree, and stop them."""
    recorder.start()
    wait_writes(recorder, "before any fault")
    until(recorder.holds, "a lease is renewed and the lock is acquired before any fault")
    with second_fault(kind, running):
        SCENARIOS[name].run(running, recorder)
        also()
        running.reconnect()
    wait_writes(recorder, "after all faults have ended")
    recorder.stop()
    settled = verdict.settle(running, recorder)
    running.stop()
    return settled


def check_scenario(name: str, size: int, directory: Path, capsys: pytest.CaptureFixture[str], *, proxies: bool) -> None:
    """Run a scenario, print its summary, and require that every check passes.

    Args:
        name: a key of `SCENARIOS`.
        size: the number of members. With five, the scenario has a second fault.
        directory: where the members keep their files.
        capsys: lets the summary through.
        proxies: whether to use proxies even where network namespaces are permitted.
    """
    scenario = SCENARIOS[name]
    other = scenario.second_fault if size == 5 else ""
    try:
        with faulty_cluster(directory, size, scenario.prepare, proxies=proxies or scenario.proxies) as running:
            summary = WorkloadSummary(f"{name}{other and ' and ' + other}, {size} members", running.network)
            recorder = Recorder([member.endpoint for member in running.members], summary.scenario)
            try:
                settled = run(name, other, running, recorder)
                verdict.check(running, recorder, settled, summary)
                summary.verdict = "ok"
            except (
                Violation,
                AssertionError,
                ClientError,
                TimeoutError,
                MemberExited,
                subprocess.TimeoutExpired,
            ) as error:
                summary.verdict = f"{error} (kept in {verdict.keep(running, recorder, summary, KEPT)})"
            finally:
                recorder.close()
    except NotPermitted as error:
        pytest.skip(f"{name}: not permitted here: {error}")
    summary.network = running.describe()
    verdict.count(summary, recorder)
    with capsys.disabled():
        print(f"\n{summary}")
    assert summary.verdict == "ok", summary
