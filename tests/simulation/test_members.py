"""Member changes in virtual time.

Guarantees: safe-membership.
"""

import json
from collections.abc import Iterator

import pytest

from raftkv import errors
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import StatusError
from raftkv.raft import AppendEntriesResponse, Message, NodeId, TimeoutNow
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import Options
from raftkv.simulation.world.scheduler import SECOND
from tests.simulation.calls import RANGE, call, get, put
from tests.simulation.searching import sim

CLUSTER = "/etcdserverpb.Cluster/"


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    cluster = SimulatedCluster(
        Options(seed=11, faults=frozenset({"member-changes"}), snapshot_count=10, catch_up_entries=1)
    )
    for number in range(3):
        cluster.start(number)
    for number in range(30):
        put(cluster, 0, b"k%d" % number, b"v")
    # Until the first flush, a member that restarts is joining.
    cluster.run_for(2.0)
    yield cluster
    # An unfinished snapshot transfer would raise when it is garbage collected, and fail whichever test runs then.
    cluster.run_for(5.0)
    cluster.close()


def leader_of(cluster: SimulatedCluster) -> NodeId:
    assert cluster.run_until(lambda: cluster.leader() is not None, 5.0)
    leader = cluster.leader()
    assert leader is not None
    return leader.replica.node.id


def add_learner(cluster: SimulatedCluster) -> NodeId:
    url = f"http://m{len(cluster.machines)}:2380"
    request = rpc_pb2.MemberAddRequest(peerURLs=[url], isLearner=True)
    response = call(cluster, cluster.in_service[0], CLUSTER + "MemberAdd", request.SerializeToString())
    return rpc_pb2.MemberAddResponse.FromString(response).member.ID


def join(cluster: SimulatedCluster, member: NodeId) -> int:
    leader = cluster.leader()
    assert leader is not None
    return cluster.join(member, leader.known_members())


def promote(cluster: SimulatedCluster, member: NodeId) -> bool:
    request = rpc_pb2.MemberPromoteRequest(ID=member).SerializeToString()
    try:
        call(cluster, cluster.in_service[0], CLUSTER + "MemberPromote", request)
    except StatusError as error:
        assert error.message == errors.LearnerNotReady.TEXT
        return False
    return True


def remove(cluster: SimulatedCluster, member: NodeId) -> None:
    machine = next(machine for machine in cluster.in_service if machine != cluster.members[member])
    call(cluster, machine, CLUSTER + "MemberRemove", rpc_pb2.MemberRemoveRequest(ID=member).SerializeToString())
    assert cluster.run_until(lambda: cluster.members[member] not in cluster.in_service, 5.0)


@pytest.mark.slow
def test_every_initial_member_is_replaced_through_learners(cluster: SimulatedCluster) -> None:
    first = sorted(cluster.members)
    for _ in range(2):
        grow(cluster)
    for _ in range(3):
        leader = leader_of(cluster)
        victim = leader if leader in first else first[0]
        remove(cluster, victim)
        first.remove(victim)
        if first:
            grow(cluster)
    voters = [process.replica.node.conf_state.voters for process in cluster.serving()]
    assert len(voters[0]) == 4
    assert set(voters) == {voters[0]}
    assert all(get(cluster, member, b"k%d" % number) == b"v" for member in cluster.in_service for number in range(30))


@pytest.mark.slow
def test_a_learner_is_not_promoted_until_it_has_caught_up(cluster: SimulatedCluster) -> None:
    leader_of(cluster)
    member = add_learner(cluster)
    machine = join(cluster, member)
    request = rpc_pb2.RangeRequest(key=b"k29", serializable=True)
    assert cluster.run_until(lambda: served(cluster, machine, request), 10.0)
    # Until it has published its name.
    cluster.run_for(2.0)
    cluster.kill(machine, power=False)
    for number in range(30):
        put(cluster, 0, b"later%d" % number, b"v")
    assert not promote(cluster, member)
    cluster.start(machine)
    request.key = b"later29"
    assert cluster.run_until(lambda: served(cluster, machine, request), 10.0)
    assert promote(cluster, member)


@pytest.mark.slow
def test_a_snapshot_contains_the_current_members_and_roles(cluster: SimulatedCluster) -> None:
    cluster.kill(2, power=False)
    cluster.run_for(3.0)
    member = add_learner(cluster)
    call(cluster, 0, "/etcdserverpb.Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name="role").SerializeToString())
    added = len(cluster.invariants.committed)
    for number in range(30):
        put(cluster, 0, b"later%d" % number, b"v")
    logs = [process.replica.node.log for process in cluster.processes()]
    assert cluster.run_until(lambda: all(log.snapshot_index > added for log in logs), 10.0)
    cluster.start(2)
    assert cluster.run_until(lambda: cluster.machines[2].snapshots > 0, 10.0)
    process = cluster.process(2)
    assert process is not None
    assert member in process.replica.state.membership.conf_state.learners
    assert process.replica.state.auth.revision == 2


def test_a_change_from_the_backlog_does_not_replace_the_configuration_of_a_snapshot(cluster: SimulatedCluster) -> None:
    """A member keeps applying its backlog while its disk records a snapshot. Raft has the newer members by then."""
    leader = cluster.members[leader_of(cluster)]
    number = (leader + 1) % 3
    follower = cluster.process(number)
    assert follower is not None
    replica = follower.replica
    replica.components.applier.suspend()
    request = rpc_pb2.MemberAddRequest(peerURLs=["http://m3:2380"], isLearner=True).SerializeToString()
    added = rpc_pb2.MemberAddResponse.FromString(call(cluster, leader, CLUSTER + "MemberAdd", request)).member
    cluster.run_for(0.5)
    cluster.network.cuts[leader, number] = 1
    call(cluster, leader, CLUSTER + "MemberRemove", rpc_pb2.MemberRemoveRequest(ID=added.ID).SerializeToString())
    for key in range(30):
        put(cluster, leader, b"later%d" % key, b"v")
    cluster.run_for(5.0)

    def received(_: object) -> None:
        follower.machine.stall(0.5)
        replica.components.applier.resume()

    follower.machine.on_snapshot_received.arm(received)
    cluster.network.cuts.clear()
    assert cluster.run_until(lambda: replica.state.index == len(cluster.invariants.committed), 10.0)
    assert follower.machine.snapshots == 1
    assert replica.node.conf_state == replica.state.membership.conf_state
    assert not replica.node.conf_state.learners


def test_a_leader_is_elected_although_no_survivor_knows_that_a_move_is_committed(cluster: SimulatedCluster) -> None:
    leader = cluster.members[leader_of(cluster)]
    moved, other = (leader + 1) % 3, (leader + 2) % 3
    cluster.kill(moved, power=False)

    def cut_after_the_acknowledgement(message: Message) -> None:
        if type(message) is AppendEntriesResponse:
            cluster.network.cuts[leader, other] = 1

    cluster.run_for(1.0)
    cluster.on_message.arm(cut_after_the_acknowledgement)
    member = next(member for member, number in cluster.members.items() if number == moved)
    request = rpc_pb2.MemberUpdateRequest(ID=member, peerURLs=["http://moved:2380"])
    call(cluster, leader, CLUSTER + "MemberUpdate", request.SerializeToString())
    cluster.kill(leader, power=True)
    cluster.machines[moved].move(request.peerURLs[0])
    cluster.start(moved)
    assert [process.replica.state.membership.changed_at for process in cluster.processes()] == [0, 0]
    put(cluster, moved, b"a", b"1")


@pytest.mark.slow
@pytest.mark.parametrize("moved", [0, 1], ids=["leader", "follower"])
@pytest.mark.parametrize("through", [0, 1, 2], ids=["through the leader", "through a follower", "through another one"])
def test_an_update_succeeds_promptly_before_the_member_has_moved(
    cluster: SimulatedCluster, moved: int, through: int
) -> None:
    leader = cluster.members[leader_of(cluster)]
    member = next(member for member, number in cluster.members.items() if number == (leader + moved) % 3)
    request = rpc_pb2.MemberUpdateRequest(ID=member, peerURLs=["http://moved:2380"])
    started = cluster.scheduler.now
    call(cluster, (leader + through) % 3, CLUSTER + "MemberUpdate", request.SerializeToString())
    put(cluster, (leader + 2) % 3, b"a", b"1")
    assert cluster.scheduler.now - started < SECOND // 2


@pytest.mark.slow
def test_a_leader_that_cannot_transfer_leadership_does_not_remove_itself(cluster: SimulatedCluster) -> None:
    """It would stop before the last voter has recorded the commit, and that voter could not elect itself."""
    leader = leader_of(cluster)
    number = cluster.members[leader]
    remove(cluster, next(member for member in cluster.members if member != leader))

    def lose_transfers(message: Message) -> None:
        cluster.network.conditions.loss = float(type(message) is TimeoutNow)

    cluster.on_message.arm(lose_transfers)
    request = rpc_pb2.MemberRemoveRequest(ID=leader).SerializeToString()
    with pytest.raises(StatusError, match="request timed out"):
        call(cluster, number, CLUSTER + "MemberRemove", request)
    for machine in cluster.in_service:
        cluster.kill_and_restart(machine, 0.1)
    cluster.run_for(1.0)
    put(cluster, number, b"a", b"1")


def grow(cluster: SimulatedCluster) -> None:
    """Add a learner, and promote it once it has caught up. Until then it serves only serializable reads."""
    leader_of(cluster)
    member = add_learner(cluster)
    assert not promote(cluster, member)
    machine = join(cluster, member)
    request = rpc_pb2.RangeRequest(key=b"k29", serializable=True)
    assert cluster.run_until(lambda: served(cluster, machine, request), 10.0)
    request.serializable = False
    with pytest.raises(StatusError) as error:
        call(cluster, machine, RANGE, request.SerializeToString())
    assert error.value.message == errors.NotSupportedForLearner.TEXT
    assert promote(cluster, member)
    assert get(cluster, machine, b"k29") == b"v"


def served(cluster: SimulatedCluster, machine: int, request: rpc_pb2.RangeRequest) -> bool:
    try:
        response = call(cluster, machine, RANGE, request.SerializeToString())
    except StatusError, ConnectionError:
        return False
    return len(rpc_pb2.RangeResponse.FromString(response).kvs) == 1


@pytest.mark.slow
def test_every_check_passes_while_members_change() -> None:
    done = sim("--seeds", "2", "--seconds", "20", "--faults", "crash,isolation,member-changes", "--jobs", "1")
    result = json.loads(done.stdout)
    assert result["violations"] == []
    assert result["changes"] >= 7
