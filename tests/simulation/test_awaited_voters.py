"""The first start of an added voter while recovering members cannot elect a leader without it."""

import random
from collections.abc import Iterator

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft import NodeId
from raftkv.simulation.clients.workload import Clients
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.faults.log import LogFaults
from raftkv.simulation.options import MEMBER_CHANGES, Options
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.testing.checkers.history import History
from tests.simulation.calls import call, get, put, wait_serving


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    """Three members whose stores will not remember the next entries."""
    cluster = SimulatedCluster(Options(seed=1, faults=frozenset({MEMBER_CHANGES})))
    for number in range(3):
        cluster.start(number)
    put(cluster, 0, b"key", b"old")
    # A voter is added only after the others have been connected for a while.
    cluster.run_for(6.0)
    for process in cluster.processes():
        process.hold_flushes(60.0)
    yield cluster
    cluster.close()


def add(cluster: SimulatedCluster, number: int, *, learner: bool = False) -> NodeId:
    request = rpc_pb2.MemberAddRequest(peerURLs=[f"http://m{number}:2380"], isLearner=learner)
    response = call(cluster, 0, "/etcdserverpb.Cluster/MemberAdd", request.SerializeToString())
    return rpc_pb2.MemberAddResponse.FromString(response).member.ID


def forget_last_commit(cluster: SimulatedCluster) -> None:
    """Cut the power, and take away the tails in which the initial members have recorded that the last change is
    committed."""
    cluster.run_for(1.0)
    change, leader = max(cluster.invariants.committed_by), cluster.leader()
    assert leader is not None
    # Followers write the commit index only with later entries. Without those, one follower loses the change itself, so
    # that the other two initial members are no trusted majority.
    recorders = (0, 1, 2) if len(cluster.invariants.committed) > change else (leader.number, (leader.number + 1) % 3)
    for number in cluster.in_service:
        cluster.kill(number, power=True)
    faults = LogFaults(cluster, Clients(cluster, History()))
    for number in recorders:
        faults._damage_tail(random.Random(1), number, keep=change)


def known(cluster: SimulatedCluster) -> peer_pb2.KnownMembers:
    return cluster.processes()[0].known_members()


def wait_in_vain(cluster: SimulatedCluster, *numbers: int) -> None:
    for number in numbers:
        cluster.start(number)
    assert not cluster.run_until(lambda: cluster.leader() is not None, 5.0)


@pytest.mark.slow
@pytest.mark.parametrize("forgotten", ["its addition", "a later change"])
def test_an_awaited_voter_joins_although_no_member_has_the_list_in_its_flags(
    cluster: SimulatedCluster, forgotten: str
) -> None:
    voter = add(cluster, 3)
    if forgotten == "a later change":
        add(cluster, 4, learner=True)
    listed = known(cluster)
    forget_last_commit(cluster)
    wait_in_vain(cluster, 0, 1, 2)
    assert all(len(one.known_members().members) < len(listed.members) for one in cluster.processes())
    number = cluster.join(voter, listed)
    assert cluster.run_until(lambda: cluster.leader() is not None, 5.0)
    wait_serving(cluster)
    put(cluster, number, b"other", b"")
    assert get(cluster, number, b"key") == b"old"


def test_an_unapplied_voter_gets_no_id_while_a_missing_member_may_have_replaced_its_entry(
    cluster: SimulatedCluster,
) -> None:
    voter, listed = add(cluster, 3), known(cluster)
    leader = cluster.leader()
    assert leader is not None
    forget_last_commit(cluster)
    number = cluster.join(voter, listed)
    wait_in_vain(cluster, leader.number, (leader.number + 1) % 3)
    assert not cluster.run_until(lambda: any(one.known_members().awaited for one in cluster.processes()), 5.0)
    assert not cluster.machines[number].starts


@pytest.mark.slow
def test_an_awaited_voter_that_has_lost_its_data_does_not_vote_again(cluster: SimulatedCluster) -> None:
    voter, listed = add(cluster, 3), known(cluster)
    number = cluster.join(voter, listed)
    forget_last_commit(cluster)
    wait_in_vain(cluster, 0, 1, 2)
    assert all(len(one.known_members().members) == 3 for one in cluster.processes())
    assert cluster.run_until(lambda: any(one.known_members().awaited for one in cluster.processes()), 5.0)
    cluster.machines[number].mount(FaultyDisk("empty"))
    wait_in_vain(cluster, number)
    assert cluster.machines[number].starts == 1
