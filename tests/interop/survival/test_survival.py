"""During a fault, no client sees anything on raftkv that is worse than what it sees on etcd.

Results vary, so a test fails only if a result is worse in each of three runs on raftkv than in each of three on etcd.
Both servers run at the same time, which gives them the same busy machine. With `-s`, all differences are printed.

Guarantees: drained-clients.
"""

import contextlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.supervision.program import RAFTKV
from raftkv.testing import Program
from tests.interop.survival.clients import GO_SURVIVOR
from tests.interop.survival.faults import FAULTS, MEMORY_BYTES, Fault
from tests.interop.survival.results import FLAWLESS, Results, Subject, worse
from tests.interop.survival.trial import RECOVERY, Trial
from tests.support.faults.cgroups import confined, memory_group
from tests.support.load import go_client
from tests.support.load.outage import DEFAULT_TIMEOUTS
from tests.support.programs import balancers
from tests.support.programs.etcd_programs import ETCD, required
from tests.support.programs.forking import ForkingCluster

RUNS = 3
IN_CI = ("lost quorum", "one disk stalls")

pytestmark = [required, balancers.needs("nginx"), balancers.needs("haproxy")]


def measure(program: Program, directory: Path, fault: Fault) -> Results:
    with contextlib.ExitStack() as stack:
        if fault.limited:
            group = stack.enter_context(memory_group(MEMORY_BYTES))
            program = confined(program)
        size = 1 if fault.limited else 3
        # On a busy machine, the imports of a new interpreter would make raftkv's outages longer than etcd's.
        cluster = ForkingCluster(size, flags=DEFAULT_TIMEOUTS, program=program, directory=directory, start=False)
        stack.enter_context(cluster)
        if fault.limited:
            group.confine(cluster.members[0])
        cluster.start()
        trial = Trial(cluster)
        trial.start_clients(fault.clients, stack)
        fault.run(trial)
        return trial.finish()


def describe(subject: Subject, on_raftkv: Results, on_etcd: Results) -> str:
    ours, theirs = (found.get(subject, FLAWLESS).text for found in (on_raftkv, on_etcd))
    return f"{subject}\n    raftkv: {ours}\n    etcd:   {theirs}"


@pytest.mark.timeout(3000)
@pytest.mark.parametrize("name", [pytest.param(one, marks=() if one in IN_CI else pytest.mark.soak) for one in FAULTS])
def test_clients_see_nothing_worse_than_on_etcd(name: str, tmp_path: Path) -> None:
    if reason := go_client.missing(GO_SURVIVOR):
        pytest.skip(reason)
    fault = FAULTS[name]
    runs: list[Results] = []
    references: list[Results] = []
    for run in range(RUNS):
        with ThreadPoolExecutor() as pool:
            directories = tmp_path / f"raftkv-{run}", tmp_path / f"etcd-{run}"
            on_raftkv, on_etcd = pool.map(measure, (RAFTKV, ETCD), directories, (fault, fault))
        runs.append({one: result for one, result in on_raftkv.items() if not fault.excused(one, on_raftkv)})
        references.append(
            {one: result for one, result in on_etcd.items() if one.name != RECOVERY and not fault.promised(one)}
        )
        for verdict, subjects in (
            ("worse", worse(runs[-1:], references[-1:])),
            ("better", worse([on_etcd], [on_raftkv])),
        ):
            for subject in subjects:
                print(f"{name}, run {run + 1}, {verdict}: {describe(subject, on_raftkv, on_etcd)}")
        if not (suspects := worse(runs, references)):
            return
    lines = [describe(subject, on_raftkv, on_etcd) for subject in suspects]
    pytest.fail(
        "\n".join([f"worse than on etcd, or than promised, in {RUNS} runs. The last one:", *lines]), pytrace=False
    )
