"""The exact number of Raft messages, syncs and thread handoffs that one request costs on three members.

A control plane mostly sends one request at a time, so no batch shares these costs. A follower forwards its put, because
only the leader appends to the log. The commit index has its own message, or clients and watchers would wait for a
heartbeat. The log has its own thread, because a stalled disk must not stop the event loop.
"""

import contextlib
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from raftkv.raft import AppendEntries, Message
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import LinkConditions, Options
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.simulation.world.scheduler import SECOND
from tests.simulation.calls import get, put, wait_serving

pytestmark = pytest.mark.plain_python("replaces a method")

type Request = Callable[[SimulatedCluster, int], object]

IDLE_SECOND = Counter({"Heartbeat": 20, "HeartbeatResponse": 20})
WRITE = Counter(
    {
        "AppendEntries": 2,
        "AppendEntriesResponse": 2,
        "AppendEntries without entries": 2,
        "handoff to wal": 3,
        "sync": 3,
    }
)


def write(cluster: SimulatedCluster, member: int) -> None:
    put(cluster, member, b"key", b"value")


def read(cluster: SimulatedCluster, member: int) -> None:
    assert get(cluster, member, b"key") == b"value"


def idle(cluster: SimulatedCluster, member: int) -> None:
    pass


def count(request: Request, monkeypatch: pytest.MonkeyPatch, *, at_leader: bool, seconds: int = 1) -> Counter[str]:
    """Return what all members do in `seconds` that begin with a request, shortly after each has flushed its store."""
    counts: Counter[str] = Counter()
    perform = FaultyDisk.perform

    def count_message(message: Message) -> None:
        empty = isinstance(message, AppendEntries) and not message.entries
        counts[type(message).__name__ + (" without entries" if empty else "")] += 1

    def count_sync(disk: FaultyDisk, operation: str, *rest: Any) -> None:
        if "sync" in operation:
            counts["sync"] += 1
        perform(disk, operation, *rest)

    monkeypatch.setattr(FaultyDisk, "perform", count_sync)
    # The links are slower than the disks, so the members always take their steps in the same order.
    options = Options(seed=1, conditions=LinkConditions(latency=0.002, jitter=0.0))
    with contextlib.closing(SimulatedCluster(options, trace=count_message)) as cluster:
        for number in range(3):
            cluster.start(number)
        wait_serving(cluster)
        write(cluster, 0)
        # The first flushes still write the changes of the start.
        assert cluster.run_until(lambda: all(one.jobs["flush"] >= 3 for one in cluster.machines), 20.0, step=0.01)
        # Begin between two rounds of heartbeats, so that none overlaps the request or the end of the count.
        counts.clear()
        assert cluster.run_until(lambda: "Heartbeat" in counts, 1.0, step=0.001)
        cluster.run_for(0.02)

        counts.clear()
        for machine in cluster.machines:
            machine.jobs.clear()
        end = cluster.scheduler.now + seconds * SECOND
        leader = cluster.leader()
        request(cluster, next(one.number for one in cluster.processes() if (one is leader) == at_leader))
        cluster.run_for((end - cluster.scheduler.now) / SECOND)
        for machine in cluster.machines:
            counts.update({f"handoff to {thread}": jobs for thread, jobs in machine.jobs.items()})
        return counts.copy()


def test_an_idle_second_costs_only_heartbeats(monkeypatch: pytest.MonkeyPatch) -> None:
    assert count(idle, monkeypatch, at_leader=True) == IDLE_SECOND


@pytest.mark.parametrize(
    ("send", "at_leader", "cost"),
    [
        pytest.param(write, True, WRITE, id="write-at-leader"),
        pytest.param(write, False, WRITE + Counter(Propose=1), id="write-at-follower"),
        pytest.param(read, True, Counter(Heartbeat=1, HeartbeatResponse=1), id="read-at-leader"),
        pytest.param(read, False, Counter(ReadIndex=1, ReadIndexResponse=1), id="read-at-follower"),
    ],
)
def test_a_lone_request_adds_exactly_its_cost(
    send: Request, at_leader: bool, cost: Counter[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert count(send, monkeypatch, at_leader=at_leader) == IDLE_SECOND + cost


@pytest.mark.parametrize(
    ("send", "defer_seconds", "cost"),
    [
        pytest.param(idle, 20.0, Counter(), id="idle"),
        pytest.param(write, 20.0, WRITE, id="deferred-write"),
        pytest.param(write, 0.0, WRITE + Counter(sync=12), id="write"),
    ],
)
def test_the_periodic_flush_adds_exactly_its_cost(
    send: Request, defer_seconds: float, cost: Counter[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Three seconds contain one flush on each member. It writes nothing without changes, or while it defers them."""
    monkeypatch.setattr("raftkv.replica.persistence.flush.DEFER_SECONDS", defer_seconds)
    expected = IDLE_SECOND + IDLE_SECOND + IDLE_SECOND + Counter({"handoff to flush": 3}) + cost
    assert count(send, monkeypatch, at_leader=True, seconds=3) == expected
