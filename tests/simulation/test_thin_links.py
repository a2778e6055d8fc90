"""Links with little bandwidth, in virtual time."""

import contextlib
from collections.abc import Iterator

import pytest

from raftkv.pb import rpc_pb2
from raftkv.replica.driver import proposals, ready_loop
from raftkv.replica.driver.availability import Outage
from raftkv.simulation.checks.stalls import GRANT, KEEP_ALIVE
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import Options
from raftkv.simulation.world import transport
from raftkv.simulation.world.network import Bottleneck
from raftkv.simulation.world.scheduler import SECOND
from tests.simulation.calls import PUT, begin, call, get, put

RATE = 20_000
"""Bytes per second of a thin link."""


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    with contextlib.closing(SimulatedCluster(Options(seed=1))) as made:
        for number in range(3):
            made.start(number)
        put(made, 0, b"a", b"1")
        made.run_for(1.0)
        yield made


def limit(cluster: SimulatedCluster, followers: int) -> list[int]:
    """Make the links from the leader to some followers thin. Return the numbers of the leader and of those."""
    leader = cluster.leader().number
    slow = [number for number in range(3) if number != leader][:followers]
    for number in slow:
        cluster.network.bottlenecks[leader, number] = Bottleneck(RATE, SECOND // 20, 1000 * SECOND)
    return [leader, *slow]


def begin_import(cluster: SimulatedCluster, member: int, seconds: float):
    request = rpc_pb2.PutRequest(key=b"b", value=bytes(int(seconds * RATE)))
    return begin(cluster, member, PUT, request.SerializeToString(), 9)


@pytest.mark.parametrize("lanes", [2, pytest.param(1, marks=pytest.mark.plain_python("replaces is_bulk"))])
def test_an_import_costs_an_election_only_with_a_single_lane(
    cluster: SimulatedCluster, lanes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    if lanes == 1:
        monkeypatch.setattr(transport, "is_bulk", lambda message: True)
    term = cluster.leader().replica.node.term
    write = begin_import(cluster, limit(cluster, 2)[0], 4)
    cluster.run_for(3.9)
    assert not write.done()
    assert (cluster.leader().replica.node.term == term) == (lanes == 2)


def test_a_slow_probe_is_sent_once(cluster: SimulatedCluster) -> None:
    leader, follower = limit(cluster, 1)
    cluster.leader().replica.node.report_unreachable(cluster.process(follower).replica.node.id)
    put(cluster, leader, b"b", bytes(2 * RATE))
    cluster.run_for(3.0)
    assert cluster.network.bottlenecks[leader, follower].busy_until < cluster.scheduler.now + SECOND // 10
    assert get(cluster, follower, b"b") == bytes(2 * RATE)


def test_a_power_failure_loses_no_write_that_heartbeats_have_overtaken(cluster: SimulatedCluster) -> None:
    leader, follower = limit(cluster, 1)
    put(cluster, leader, b"b", bytes(4 * RATE))
    cluster.run_for(1.0)
    for number in range(3):
        cluster.kill(number, power=True)
    for number in {0, 1, 2} - {leader}:
        cluster.start(number)
    cluster.run_for(5.0)
    assert get(cluster, follower, b"b") == bytes(4 * RATE)


@pytest.mark.slow
@pytest.mark.parametrize(("followers", "lag", "drains"), [(1, 5, False), (1, 10, True), (2, 10, False)])
def test_a_follower_drains_its_clients_while_only_its_own_calls_would_time_out(
    cluster: SimulatedCluster, followers: int, lag: int, drains: bool
) -> None:
    leader, follower, *_ = limit(cluster, followers)
    changes: list[Outage | None] = []
    cluster.process(follower).replica.components.availability.subscribe(changes.append)
    write = begin_import(cluster, leader, lag)
    cluster.run_for(lag + 1)
    assert (write.exception() is None) == (followers == 1)
    assert changes == ([Outage.BEHIND, None] if drains else [])


def grant(cluster: SimulatedCluster, ttl: int):
    leader = cluster.leader()
    call(cluster, leader.number, GRANT, rpc_pb2.LeaseGrantRequest(ID=7, TTL=ttl).SerializeToString())
    return leader.replica.state.leases.get(7)


def begin_renewal(cluster: SimulatedCluster, member: int):
    return begin(cluster, member, KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=7).SerializeToString(), 60)


@pytest.mark.slow
@pytest.mark.plain_python("replaces constants")
def test_the_reset_of_a_checkpoint_overtakes_queued_writes(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(proposals, "MAX_SUBMITTED_BYTES", RATE)
    monkeypatch.setattr(ready_loop, "BATCH_BYTES", RATE // 4)
    lease = grant(cluster, 24)
    assert cluster.run_until(lambda: lease.deadline > 0, 20.0)
    leader, follower, _ = limit(cluster, 2)
    for _ in range(20):
        begin_import(cluster, leader, 0.25)
        cluster.run_for(0.01)
    renewal = begin_renewal(cluster, follower)
    cluster.run_for(3.0)
    assert rpc_pb2.LeaseKeepAliveResponse.FromString(renewal.result()).TTL == 24


@pytest.mark.slow
def test_a_lease_gets_no_checkpoint_while_its_reset_would_wait(cluster: SimulatedCluster) -> None:
    lease = grant(cluster, 15)
    leader, follower, _ = limit(cluster, 2)
    write = begin_import(cluster, leader, 20)
    cluster.run_for(12.0)
    assert write.exception()
    renewal = begin_renewal(cluster, follower)
    cluster.run_for(1.0)
    assert rpc_pb2.LeaseKeepAliveResponse.FromString(renewal.result()).TTL == 15
    assert cluster.run_until(lambda: lease.deadline > 0, 12.0)
