"""Lost tails just after a membership change, and the one case in which the simulation excuses a lost write."""

import random
from collections.abc import Iterator

import pytest

from raftkv.pb import rpc_pb2
from raftkv.simulation.checks.liveness import excuse
from raftkv.simulation.checks.stored import _check_member, read_data
from raftkv.simulation.clients.workload import Clients
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.faults.log import LogFaults
from raftkv.simulation.invariants.copies import holds
from raftkv.simulation.options import MEMBER_CHANGES, Options
from raftkv.simulation.run import Simulation
from raftkv.testing.checkers.history import History
from raftkv.testing.checkers.violation import Violation
from tests.simulation.calls import call, get, put


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    """A sole voter has added a second one, and both have acknowledged a write. Then their power has failed."""
    cluster = Simulation(Options(seed=1, nodes=1, faults=frozenset({MEMBER_CHANGES})), plan=[]).cluster
    cluster.start(0)
    put(cluster, 0, b"key", b"old")
    (first,) = cluster.processes()
    first.hold_flushes(60.0)
    request = rpc_pb2.MemberAddRequest(peerURLs=["http://m1:2380"])
    response = call(cluster, 0, "/etcdserverpb.Cluster/MemberAdd", request.SerializeToString())
    cluster.join(rpc_pb2.MemberAddResponse.FromString(response).member.ID, first.known_members())
    put(cluster, 0, b"key", b"new")
    cluster.run_for(1.0)
    for number in (0, 1):
        cluster.kill(number, power=True)
    yield cluster
    cluster.close()


def lose_entries(cluster: SimulatedCluster, after: int) -> None:
    LogFaults(cluster, Clients(cluster, History()))._damage_tail(random.Random(1), 0, keep=after)


def test_a_write_survives_if_only_the_commitment_of_the_change_is_lost(cluster: SimulatedCluster) -> None:
    (change,) = cluster.invariants.committed_by
    lose_entries(cluster, after=change)
    assert not holds(cluster.machines[0], change + 1, 1)
    cluster.start(0)
    assert not cluster.run_until(lambda: cluster.leader() is not None, 10.0)
    cluster.start(1)
    assert cluster.run_until(lambda: cluster.leader() is not None, 10.0)
    assert (get(cluster, 0, b"key"), excuse(cluster)) == (b"new", "")


def test_a_run_is_excused_if_all_voters_of_a_change_have_lost_it(cluster: SimulatedCluster) -> None:
    (change,) = cluster.invariants.committed_by
    lose_entries(cluster, after=change - 1)
    for number in (0, 1):
        cluster.start(number)
    cluster.run_for(5.0)
    assert f"membership change in entry {change} have lost it" in excuse(cluster)
    assert cluster.processes() == []


def test_only_the_winner_of_such_a_run_may_lack_entries_on_its_disk(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    (change,) = cluster.invariants.committed_by
    lose_entries(cluster, after=change - 1)
    cluster.start(0)
    cluster.run_for(5.0)
    # As a former leader, member 0 has sent no acknowledgement of its own.
    monkeypatch.setattr(cluster.invariants, "acknowledged_index", lambda _: change)
    winner, data = cluster.leader_without_change, read_data(cluster.machines[0])
    # This run has stopped before the end of the recovery reached the disk.
    data.log.recovering = False
    _check_member(cluster, winner, data)
    (cluster.leader_without_change,) = cluster.members.keys() - {winner}
    with pytest.raises(Violation, match=r"^I7: the disk of member 0 lacks"):
        _check_member(cluster, winner, data)


def test_the_members_of_such_a_run_are_compared_with_the_model_before_they_stop(cluster: SimulatedCluster) -> None:
    (change,) = cluster.invariants.committed_by
    lose_entries(cluster, after=change - 1)
    cluster.start(1)
    cluster.run_for(1.0)
    (second,) = cluster.processes()
    # Without further iterations, no other check sees this.
    second.loop.pause()
    second.replica.state.leases.grant(7, 1000)
    cluster.start(0)
    with pytest.raises(Violation, match=r"^I5: member 1 has the leases"):
        cluster.run_for(5.0)
