"""A follower's request confirms no stale read (docs/design.md#reads).

Each scenario overwrites `old` with `new`, and then begins a read. With the scenario's mutant, that read returns `old`.
"""

import asyncio
import contextlib
from collections.abc import Callable

import pytest

from raftkv.pb import rpc_pb2
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import Options
from raftkv.simulation.world.scheduler import SECOND
from tests.simulation.calls import RANGE, begin, put, wait_serving
from tests.simulation.mutants import MUTANTS

type Read = asyncio.Task[bytes]


def read(cluster: SimulatedCluster, member: int) -> Read:
    return begin(cluster, member, RANGE, rpc_pb2.RangeRequest(key=b"key").SerializeToString(), 10.0)


def depose(cluster: SimulatedCluster, minority: list[int], majority: list[int]) -> None:
    """Let a majority elect a leader and write, long before the old leader in the minority can notice."""
    for one in minority:
        for other in majority:
            cluster.network.cuts.update([(one, other), (other, one)])
    old = cluster.leader()
    for number in majority:
        process = cluster.process(number)
        process.loop.call_soon(process.replica.inbox.down, old.replica.node.id)
    assert cluster.run_until(lambda: cluster.leader() is not old, 1.0, step=0.01)
    put(cluster, cluster.leader().number, b"key", b"new")


def a_late_request_reaches_a_deposed_leader(cluster: SimulatedCluster, leader: int, others: list[int]) -> Read:
    cluster.network.held[others[0], leader] = cluster.scheduler.now + SECOND // 2
    read(cluster, others[0])
    cluster.run_for(0.01)
    cluster.network.held.clear()
    depose(cluster, [leader], others)
    return read(cluster, leader)


def a_follower_stays_with_a_deposed_leader(cluster: SimulatedCluster, leader: int, others: list[int]) -> Read:
    depose(cluster, [leader, others[0]], others[1:])
    return read(cluster, others[0])


def all_lose_power_and_the_commit_index(cluster: SimulatedCluster, leader: int, others: list[int]) -> Read:
    put(cluster, leader, b"key", b"new")
    for number in (leader, *others):
        cluster.kill(number, power=True)
    for number in others:
        cluster.start(number)
    assert cluster.run_until(lambda: cluster.leader() is not None, 20.0, step=0.0001)
    (follower,) = set(others) - {cluster.leader().number}
    cluster.machines[follower].stall(0.3)
    return read(cluster, follower)


@pytest.mark.slow
@pytest.mark.parametrize("mutated", [False, pytest.param(True, marks=pytest.mark.plain_python("replaces a method"))])
@pytest.mark.parametrize(
    ("scenario", "nodes", "name"),
    [
        (a_late_request_reaches_a_deposed_leader, 3, "requests-confirm-other-reads"),
        (a_follower_stays_with_a_deposed_leader, 5, "any-follower-confirms-its-reads"),
        (all_lose_power_and_the_commit_index, 3, "new-leaders-answer-followers"),
    ],
)
def test_only_a_mutant_reads_a_stale_value(
    scenario: Callable[..., Read], nodes: int, name: str, mutated: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if mutated:
        MUTANTS[name](monkeypatch.setattr)
    with contextlib.closing(SimulatedCluster(Options(seed=1, nodes=nodes))) as cluster:
        for number in range(nodes):
            cluster.start(number)
        wait_serving(cluster)
        put(cluster, 0, b"key", b"old")
        cluster.run_for(3.0)
        leader = cluster.leader().number
        answer = scenario(cluster, leader, [number for number in range(nodes) if number != leader])
        cluster.run_for(0.6)
        cluster.network.cuts.clear()
        assert cluster.run_until(answer.done, 10.0)
        assert rpc_pb2.RangeResponse.FromString(answer.result()).kvs[0].value == (b"old" if mutated else b"new")
