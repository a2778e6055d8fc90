"""A member that waits for the others must notice when their list changes meanwhile."""

import asyncio
from collections.abc import Iterator

import pytest
from google.protobuf.message import Message

from raftkv.pb import rpc_pb2
from raftkv.server.start.survey import Survey, Surveyor
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import MEMBER_CHANGES, REJOINS, Options
from tests.simulation.calls import call, put


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    cluster = SimulatedCluster(Options(seed=1, faults=REJOINS | {MEMBER_CHANGES}))
    for number in range(3):
        cluster.start(number)
    cluster.run_for(10.0)
    put(cluster, 0, b"key", b"value")
    yield cluster
    cluster.close()


def change(cluster: SimulatedCluster, method: str, request: Message) -> bytes:
    response = call(cluster, 0, f"/etcdserverpb.Cluster/{method}", request.SerializeToString())
    cluster.run_for(6.0)
    return response


def add_learner(cluster: SimulatedCluster, url: str) -> int:
    """Add a learner, start its process, and return its ID."""
    response = change(cluster, "MemberAdd", rpc_pb2.MemberAddRequest(peerURLs=[url], isLearner=True))
    member = rpc_pb2.MemberAddResponse.FromString(response).member.ID
    cluster.join(member, cluster.processes()[0].known_members())
    cluster.run_for(6.0)
    return member


def change_initial_members(cluster: SimulatedCluster, fate: str) -> None:
    """Remove two of the three initial members, or move all of them."""
    initial_members = list(cluster.members)[:3]
    if fate == "removed":
        for member in initial_members[1:]:
            change(cluster, "MemberRemove", rpc_pb2.MemberRemoveRequest(ID=member))
    else:
        for number, member in enumerate(initial_members):
            url = f"http://moved{number}:2380"
            change(cluster, "MemberUpdate", rpc_pb2.MemberUpdateRequest(ID=member, peerURLs=[url]))
            cluster.machines[number].move(url)
            cluster.run_for(6.0)


@pytest.mark.slow
@pytest.mark.parametrize("fate", ["removed", "moved"])
def test_a_first_start_does_not_wait_for_voters_that_are_gone(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch, fate: str
) -> None:
    ask, changed = Surveyor.ask, False

    async def delayed(self: Surveyor) -> Survey:
        """Find the cluster before the changes, but decide only after them."""
        await ask(self)
        while not changed:
            await asyncio.sleep(0.1)
        return await ask(self)

    monkeypatch.setattr(Surveyor, "ask", delayed)
    add_learner(cluster, "http://m3:2380")
    change_initial_members(cluster, fate)
    changed = True
    assert cluster.run_until(lambda: cluster.process(3) is not None, 30.0)


@pytest.mark.slow
def test_a_removed_member_stops_although_the_leader_has_its_url(cluster: SimulatedCluster) -> None:
    cluster.kill(2, power=True)
    cluster.run_for(6.0)
    change(cluster, "MemberRemove", rpc_pb2.MemberRemoveRequest(ID=list(cluster.members)[2]))
    successor = add_learner(cluster, cluster.machines[2].url)
    change(cluster, "MemberPromote", rpc_pb2.MemberPromoteRequest(ID=successor))
    leader = cluster.leader()
    assert leader is not None
    transfer = rpc_pb2.MoveLeaderRequest(targetID=successor).SerializeToString()
    call(cluster, leader.number, "/etcdserverpb.Maintenance/MoveLeader", transfer)
    cluster.start(2)
    assert cluster.process(2) is not None
    assert cluster.run_until(lambda: cluster.machines[2].running is None, 30.0)


@pytest.mark.slow
@pytest.mark.parametrize(("fate", "unreached"), [("removed", (1, 2)), ("moved", (0, 1, 2))])
def test_the_registration_does_not_wait_for_voters_that_are_gone(
    cluster: SimulatedCluster, fate: str, unreached: tuple[int, ...]
) -> None:
    response = change(cluster, "MemberAdd", rpc_pb2.MemberAddRequest(peerURLs=["http://m3:2380"], isLearner=True))
    cluster.join(rpc_pb2.MemberAddResponse.FromString(response).member.ID, cluster.processes()[0].known_members())
    assert cluster.run_until(lambda: cluster.process(3) is not None, 10.0, step=0.00001)
    links = [(3, number) for number in unreached]
    cluster.network.cuts.update(links)
    cluster.run_for(6.0)
    learner = cluster.processes()[3].replica
    assert learner.empty
    change_initial_members(cluster, fate)
    cluster.network.cuts.subtract(links)
    assert cluster.run_until(lambda: not learner.empty, 30.0)
