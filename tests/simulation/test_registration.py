"""The records that keep a wiped member from voting, in staged runs."""

import contextlib
from collections.abc import Iterator

import pytest

from raftkv.server.datadir.known_peers import KnownPeers, write_known_peers
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import Options
from raftkv.simulation.world.disk import FaultyDisk, PowerCut
from tests.simulation.calls import put
from tests.support.builders.founders import start_as_founder


@pytest.fixture
def five() -> Iterator[SimulatedCluster]:
    """Five initial members, of which the first has not started yet. It has the highest ID, so it does not campaign
    early."""
    with contextlib.closing(SimulatedCluster(Options(seed=7, nodes=5, faults=frozenset()))) as cluster:
        for machine in cluster.machines[1:]:
            start_as_founder(machine)
        assert cluster.run_until(lambda: cluster.leader() is not None, 20.0)
        put(cluster, 1, b"key", b"value")
        yield cluster


@pytest.mark.slow
def test_a_wiped_member_is_refused_while_the_only_leader_that_it_knew_is_down(five: SimulatedCluster) -> None:
    leader, machine = five.leader(), five.machines[0]
    assert leader is not None
    five.start(0)
    put(five, 0, b"key", b"acknowledged")
    five.kill(0, power=True)
    five.kill(leader.number, power=True)
    machine.mount(FaultyDisk())

    five.start(0)
    five.run_for(10.0)

    assert (machine.starts, five.stops > 0) == (1, True)


@pytest.mark.slow
def test_a_new_member_takes_part_only_when_it_has_registered(five: SimulatedCluster) -> None:
    leader, machine = five.leader(), five.machines[0]
    assert leader is not None
    five.start(0)
    assert five.run_until(lambda: machine.process is not None, 10.0, step=0.00001)
    links = [(0, number) for number in range(1, 5) if number != leader.number]
    five.network.cuts.update(links)
    five.run_for(10.0)
    assert machine.process is not None
    assert machine.process.replica.empty

    five.kill(0, power=True)
    five.start(0)
    five.run_for(10.0)
    assert machine.process.replica.empty

    five.network.cuts.subtract(links[:1])
    five.run_for(10.0)
    put(five, 0, b"key", b"acknowledged")


@pytest.mark.parametrize("operations", range(6))
def test_what_a_start_reads_from_the_list_survives_a_power_failure(operations: int) -> None:
    for seed in range(10):
        disk = FaultyDisk(str(seed))
        write_known_peers(disk, "/member", [1])
        disk.cut_power(after=operations)
        with contextlib.suppress(PowerCut):
            write_known_peers(disk, "/member", [1, 2])
        disk.calm()
        disk.kill()
        known = 2 in KnownPeers(disk, "/member")

        disk.crash()

        assert (2 in KnownPeers(disk, "/member")) == known
