"""Three members in virtual time: elections, replication, restarts and disk failures.

Guarantees: fast-failover.
"""

import errno
from collections.abc import Iterator

import pytest

from raftkv.pb import rpc_pb2
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import Options
from raftkv.testing.checkers.violation import Violation
from tests.simulation.calls import PUT, RANGE, begin, get, put, wait_serving
from tests.support.builders.founders import start_as_founder


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    cluster = SimulatedCluster(Options(seed=7))
    for number in range(3):
        cluster.start(number)
    yield cluster
    cluster.close()


def test_every_member_serves_every_write(cluster: SimulatedCluster) -> None:
    assert cluster.run_until(lambda: cluster.leader() is not None, 5.0)
    assert put(cluster, 0, b"a", b"1") == 2
    assert put(cluster, 1, b"b", b"2") == 3
    assert [get(cluster, member, b"a") for member in range(3)] == [b"1"] * 3


def test_acknowledged_writes_survive_a_power_failure_of_all_members(cluster: SimulatedCluster) -> None:
    for number in range(20):
        put(cluster, number % 3, b"key%d" % number, b"value%d" % number)
    for member in range(3):
        cluster.kill(member, power=True)
    cluster.run_for(1.0)
    for member in range(3):
        cluster.start(member)
    wait_serving(cluster)
    for number in range(20):
        assert get(cluster, 1, b"key%d" % number) == b"value%d" % number


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_writes_continue_within_two_election_timeouts_of_the_leaders_power_failure(seed: int) -> None:
    options = Options(seed=seed)
    cluster = SimulatedCluster(options)
    try:
        for number in range(3):
            cluster.start(number)
        put(cluster, 0, b"a", b"1")
        leader = cluster.leader()
        assert leader is not None
        killed = leader.number
        cluster.kill(killed, power=True)
        died = cluster.scheduler.now
        assert cluster.run_until(lambda: cluster.leader() is not None, 10.0, step=0.01)
        put(cluster, (killed + 1) % 3, b"a", b"2")
        waited_ms = (cluster.scheduler.now - died) / 1_000_000
        assert waited_ms <= 2 * options.heartbeat_ms * options.election_ticks
    finally:
        cluster.close()


@pytest.mark.slow
def test_split_votes_are_rare_although_ticks_are_in_phase() -> None:
    """Two of three members start at the same instant and need each other's votes. With timeouts of whole ticks, they
    would tie in one election of ten."""
    elections, ties = 60, 0
    for seed in range(elections):
        cluster = SimulatedCluster(Options(seed=seed))
        try:
            # The member with the lowest ID would hold the first election without a timeout.
            for member in sorted(cluster.members)[1:]:
                start_as_founder(cluster.machines[cluster.members[member]])
            assert cluster.run_until(lambda: cluster.invariants.elections > 0, 20.0)  # noqa: B023
            ties += cluster.processes()[0].replica.node.term > 1
        finally:
            cluster.close()
    assert ties <= elections / 50


def test_a_read_waits_until_its_member_has_applied_its_read_index(cluster: SimulatedCluster) -> None:
    put(cluster, 0, b"a", b"old")
    leader = cluster.leader()
    assert leader is not None
    follower = cluster.process((leader.number + 1) % 3)
    assert follower is not None
    follower.replica.components.applier.suspend()
    put(cluster, leader.number, b"a", b"new")
    read = begin(cluster, follower.number, RANGE, rpc_pb2.RangeRequest(key=b"a").SerializeToString(), 10.0)
    cluster.run_for(1.0)
    assert not read.done()
    follower.replica.components.applier.resume()
    assert cluster.run_until(read.done, 5.0)
    assert rpc_pb2.RangeResponse.FromString(read.result()).kvs[0].value == b"new"


def test_a_restarted_leader_catches_up(cluster: SimulatedCluster) -> None:
    cluster.run_until(lambda: cluster.leader() is not None, 5.0)
    leader = cluster.leader()
    assert leader is not None
    killed = leader.number
    cluster.kill(killed, power=False)
    other = (killed + 1) % 3
    put(cluster, other, b"a", b"1")
    cluster.start(killed)
    wait_serving(cluster)
    assert get(cluster, killed, b"a") == b"1"
    assert cluster.invariants.elections == 2


def test_a_failed_disk_justifies_a_stop_even_after_the_fault(cluster: SimulatedCluster) -> None:
    put(cluster, 0, b"a", b"1")
    machine = cluster.machines[0]
    assert machine.process is not None
    machine.set_iteration_ns(60_000_000)
    machine.disk.fail("sync", errno.EIO)
    writing = begin(cluster, 0, PUT, rpc_pb2.PutRequest(key=b"b", value=b"2").SerializeToString(), 10.0)
    assert cluster.run_until(lambda: machine.disk.failed, 5.0, step=0.001)
    assert machine.process is not None
    machine.disk.calm()
    assert cluster.run_until(lambda: machine.process is None, 5.0)
    assert cluster.stops == 1
    # The other two disks have the put, so the member acknowledged it before it noticed the failure.
    assert writing.result()
    assert get(cluster, 1, b"b") == b"2"


def test_a_planned_disk_failure_does_not_justify_a_stop(cluster: SimulatedCluster) -> None:
    put(cluster, 0, b"a", b"1")
    machine = cluster.machines[0]
    machine.disk.fail("sync", errno.EIO, after=1000)
    assert machine.process is not None
    machine.process.stopped("no reason")
    with pytest.raises(Violation, match=r"I24: member 0 stopped by itself: no reason"):
        cluster.run_for(1.0)


def test_taking_a_missing_entry_for_durable_is_a_violation(cluster: SimulatedCluster) -> None:
    put(cluster, 0, b"a", b"1")
    process = cluster.processes()[0]
    process.wal.holds = lambda index, term: False  # type: ignore[method-assign]
    # So that everything is checked again.
    cluster.invariants.died(process.replica.node.id)
    with pytest.raises(Violation, match=r"I9: .* but its disk lacks it"):
        cluster.invariants.check(process)
