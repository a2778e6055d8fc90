"""The check that a dead leader is replaced at once (I31), in a case that random runs seldom reach."""

import contextlib
import random

import pytest

from raftkv.simulation.checks.failover import FailoverTrial
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import Options
from tests.simulation.calls import put


@pytest.mark.slow
def test_a_failover_may_need_a_snapshot() -> None:
    snapshots = 0
    for seed in range(3):
        options = Options(seed=seed, faults=frozenset(), snapshot_count=1, catch_up_entries=0)
        with contextlib.closing(SimulatedCluster(options)) as cluster:
            for number in range(3):
                cluster.start(number)
            trial = FailoverTrial(cluster)
            trial.prepare()
            leader = trial.leader().number
            links = [(leader, (leader + 1) % 3)]
            cluster.network.cuts.update(links)
            put(cluster, leader, b"key", b"value")
            for process in cluster.serving():
                process.replica.components.flusher.begin()
            cluster.run_for(0.05)
            cluster.network.cuts.subtract(links)
            trial._kill_leader(random.Random(seed))
            snapshots += sum(machine.snapshots for machine in cluster.machines)
    assert snapshots
