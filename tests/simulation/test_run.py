"""Situations that seeds have found in the simulation itself, set up without a seed."""

import inspect
import random
from collections.abc import Iterator
from dataclasses import replace

import pytest

from raftkv.pb import rpc_pb2
from raftkv.protocol.overload import OVERLOAD_PREFIX
from raftkv.simulation.clients.members import Operator
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import Options
from raftkv.simulation.run import Simulation
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.simulation.world.scheduler import SECOND, ProcessLoop, Scheduler
from tests.simulation.calls import PUT, begin, call, get, put
from tests.support.builders.founders import start_as_founder

GRANT = "/etcdserverpb.Lease/LeaseGrant"
MEMBER_ADD = "/etcdserverpb.Cluster/MemberAdd"


@pytest.fixture
def simulation(request: pytest.FixtureRequest) -> Iterator[Simulation]:
    """A simulation without clients or faults; the parameter is the number of members."""
    simulation = Simulation(Options(seed=1, nodes=request.param, clients=0, watchers=0, lockers=0, pending_bytes=200))
    for number in range(request.param):
        simulation.cluster.start(number)
    put(simulation.cluster, 0, b"a", b"1")
    yield simulation
    simulation.cluster.close()


@pytest.mark.parametrize("simulation", [3], indirect=True)
def test_the_recovery_waits_for_a_lease_grant_that_its_client_has_abandoned(
    simulation: Simulation,
) -> None:
    cluster = simulation.cluster
    leader = cluster.leader()
    assert leader is not None
    follower = (leader.number + 1) % 3
    link = follower, leader.number
    cluster.network.held[link] = cluster.scheduler.now + 2 * SECOND
    grant = begin(cluster, follower, GRANT, rpc_pb2.LeaseGrantRequest(TTL=5).SerializeToString(), 0.5)
    assert cluster.run_until(grant.done, 1.0)
    assert isinstance(grant.exception(), ConnectionError)
    del cluster.network.held[link]

    begin(cluster, leader.number, PUT, rpc_pb2.PutRequest(key=b"b").SerializeToString(), 5.0)
    simulation.recover()
    assert simulation.replay().grants == 1
    assert simulation.lease_count() == 0


@pytest.mark.parametrize("simulation", [1], indirect=True)
def test_the_recovery_starts_an_added_voter_that_is_needed_for_a_quorum(simulation: Simulation) -> None:
    cluster = simulation.cluster
    simulation.clients.operator = Operator(cluster)
    request = rpc_pb2.MemberAddRequest(peerURLs=["http://m1:2380"])
    call(cluster, 0, MEMBER_ADD, request.SerializeToString())
    assert len(cluster.machines) == 1
    simulation.recover()
    assert len(cluster.serving()) == 2


@pytest.mark.parametrize("simulation", [1], indirect=True)
@pytest.mark.parametrize("auto_rejoin", [False, True])
def test_a_sole_member_refuses_an_empty_volume_until_its_own_is_back(simulation: Simulation, auto_rejoin: bool) -> None:
    cluster, machine = simulation.cluster, simulation.cluster.machines[0]
    machine.config = replace(machine.config, auto_rejoin=auto_rejoin)
    cluster.kill(0, power=True)
    machine.mount(FaultyDisk("empty"))
    cluster.start(0)
    cluster.run_for(10.0)
    assert cluster.stops
    assert not machine.data_dir.has_log(machine.disk)
    simulation.nemesis.heal()
    simulation.recover()
    assert get(cluster, 0, b"a") == b"1"


@pytest.mark.parametrize("simulation", [3], indirect=True)
def test_members_reject_requests_beyond_their_limits(simulation: Simulation) -> None:
    simulation.cluster.client_loop.run_in(simulation.clients.crowd, random.Random(1), 0.0)
    simulation.cluster.run_for(10.0)
    puts = [operation for operation in simulation.history.operations if operation.kind == "put"]
    assert any(put.ok for put in puts)
    assert any(put.error is not None and put.error.message.startswith(OVERLOAD_PREFIX) for put in puts)


def test_a_dead_loop_closes_the_coroutine_of_a_new_task() -> None:
    async def clean_up() -> None:
        pass

    loop = ProcessLoop(Scheduler(), 0, on_error=pytest.fail)
    loop.kill()
    coroutine = clean_up()
    loop.create_task(coroutine)
    assert inspect.getcoroutinestate(coroutine) == inspect.CORO_CLOSED


@pytest.mark.parametrize("simulation", [3], indirect=True)
def test_the_operator_moves_a_member_whose_removal_only_some_know(simulation: Simulation) -> None:
    cluster = simulation.cluster
    operator, member = Operator(cluster), next(one for one, number in cluster.members.items() if number == 2)
    cluster.kill(2, power=False)
    cluster.run_for(6.0)
    update = rpc_pb2.MemberUpdateRequest(ID=member, peerURLs=["http://moved:2380"])
    call(cluster, 0, "/etcdserverpb.Cluster/MemberUpdate", update.SerializeToString())
    cluster.run_for(3.0)
    leader, lagging = sorted(cluster.processes(), key=lambda process: process is not cluster.leader())
    lagging.replica.components.applier.suspend()
    remove = rpc_pb2.MemberRemoveRequest(ID=member)
    call(cluster, leader.number, "/etcdserverpb.Cluster/MemberRemove", remove.SerializeToString())
    operator._move_machines()
    assert cluster.machines[2].url == "http://moved:2380"


def test_a_member_that_is_moved_before_its_first_start_gets_its_new_url() -> None:
    cluster = SimulatedCluster(Options(seed=1, faults=frozenset({"lost-volume", "address-changes"})))
    member = next(one for one, number in cluster.members.items() if number == 2)
    for machine in cluster.machines[:2]:
        start_as_founder(machine)
    put(cluster, 0, b"a", b"1")
    update = rpc_pb2.MemberUpdateRequest(ID=member, peerURLs=["http://moved:2380"])
    call(cluster, 0, "/etcdserverpb.Cluster/MemberUpdate", update.SerializeToString())
    cluster.machines[2].move("http://moved:2380")
    cluster.start(2)
    cluster.run_for(15.0)
    assert get(cluster, 2, b"a") == b"1"
    cluster.close()
