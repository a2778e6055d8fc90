"""An idle member writes nothing, and small changes share a flush without delaying anything else.

Guarantees: bounded-store.
"""

import contextlib
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest

from raftkv.pb import rpc_pb2
from raftkv.replica.persistence import flush
from raftkv.replica.persistence.flush import DEFER_SECONDS, FLUSH_SECONDS
from raftkv.replica.replica import Replica
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import Options
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.store.engine import MANIFEST, Backend
from tests.simulation.calls import call, put, wait_serving

pytestmark = pytest.mark.slow

PROMPT_SECONDS = FLUSH_SECONDS + 0.5


@pytest.fixture
def operations(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """The number of operations of each kind on all disks."""
    counts: Counter[str] = Counter()
    perform = FaultyDisk.perform

    def count(disk: FaultyDisk, operation: str, *rest: Any) -> None:
        counts[operation] += 1
        perform(disk, operation, *rest)

    monkeypatch.setattr(FaultyDisk, "perform", count)
    return counts


def replica(cluster: SimulatedCluster, number: int = 0) -> Replica:
    process = cluster.process(number)
    assert process is not None
    return process.replica


def backend(cluster: SimulatedCluster) -> Backend:
    return replica(cluster).state.store.backend


@contextlib.contextmanager
def deferring(nodes: int = 1, **options: Any) -> Iterator[SimulatedCluster]:
    """Yield members that have just flushed one put, and have deferred a second one."""
    with contextlib.closing(SimulatedCluster(Options(seed=1, nodes=nodes, **options))) as cluster:
        for number in range(nodes):
            cluster.start(number)
        wait_serving(cluster)
        cluster.run_for(2 * DEFER_SECONDS + 2 * PROMPT_SECONDS)
        for is_deferred in (False, True):
            put(cluster, 0, b"key", b"value")
            cluster.run_for(PROMPT_SECONDS)
            assert bool(backend(cluster).pending_bytes) == is_deferred
        yield cluster


def scrub(cluster: SimulatedCluster) -> None:
    process = cluster.process(0)
    assert process is not None
    scrubber = process.replica.components.scrubber
    process.loop.run_in(lambda: process.loop.create_task(scrubber.scrub_now(1.0)))
    cluster.run_for(PROMPT_SECONDS)
    assert scrubber.scrubs


@pytest.mark.parametrize("nodes", [1, 3])
def test_an_idle_member_writes_nothing_even_after_a_scrub(nodes: int, operations: Counter[str]) -> None:
    with deferring(nodes) as cluster:
        cluster.run_for(DEFER_SECONDS)
        assert not backend(cluster).pending_bytes
        operations.clear()
        scrub(cluster)
        cluster.run_for(DEFER_SECONDS)
        assert set(operations) <= {"open", "read"}


def test_a_scrub_writes_a_damaged_manifest_again() -> None:
    with deferring() as cluster:
        cluster.run_for(DEFER_SECONDS)
        disk, path = cluster.machines[0].disk, backend(cluster).files.path(MANIFEST)
        disk.damage(path, b"damaged")
        scrub(cluster)
        assert disk.read(path) == backend(cluster).durable.manifest


def test_a_put_every_five_seconds_shares_a_flush(operations: Counter[str]) -> None:
    with deferring() as cluster:
        operations.clear()
        for _ in range(24):
            put(cluster, 0, b"key", b"value")
            cluster.run_for(5.0)
        # Every 20 s, and after each merge of small segments.
        assert 6 <= operations["rename"] <= 8


def test_a_member_that_restarts_without_a_quorum_has_applied_the_deferred_write() -> None:
    """Its backup, and a salvage of its directory, would otherwise lack the last acknowledged write."""
    with deferring(3) as cluster:
        cluster.run_for(PROMPT_SECONDS)
        revision = replica(cluster).state.store.revision
        assert all(one.replica.state.store.backend.pending_bytes for one in cluster.processes())
        for number in range(3):
            cluster.kill(number, power=True)
        for number in range(3):
            cluster.start(number)
            cluster.run_for(1.0)
            assert replica(cluster, number).state.store.revision == revision
            cluster.kill(number, power=True)


def test_a_compaction_is_not_deferred() -> None:
    with deferring() as cluster:
        request = rpc_pb2.CompactionRequest(revision=put(cluster, 0, b"other", b"value"))
        call(cluster, 0, "/etcdserverpb.KV/Compact", request.SerializeToString())
        cluster.run_for(PROMPT_SECONDS)
        assert not backend(cluster).pending_bytes


def test_the_log_is_compacted_as_soon_as_it_is_long_enough() -> None:
    with deferring(snapshot_count=20, catch_up_entries=1) as cluster:
        for _ in range(20):
            put(cluster, 0, b"key", b"value")
        cluster.run_for(PROMPT_SECONDS)
        assert replica(cluster).node.log.snapshot_index >= 20


@pytest.mark.parametrize(("limit", "size"), [("DEFER_ENTRIES", 10), ("DEFER_BYTES", 1000)])
def test_a_restart_has_few_deferred_changes_to_apply(limit: str, size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(flush, limit, size)
    with deferring() as cluster:
        for _ in range(10):
            put(cluster, 0, b"key", bytes(100))
        cluster.run_for(PROMPT_SECONDS)
        assert not backend(cluster).pending_bytes
