"""The simulation reaches the rare paths of the store, and excuses only what a fault of the disk explains."""

import contextlib
import errno
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest

from raftkv.server.config import StartError
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import Options
from raftkv.simulation.run import run
from raftkv.simulation.world.disk import DiskOutage, FaultyDisk
from raftkv.store.engine import Backend, StoreDamaged
from raftkv.store.mvcc.index import KeyIndex
from raftkv.store.watch import backlog
from raftkv.store.watch.event import EventBatch, Response
from raftkv.testing.checkers.violation import Violation
from tests.simulation.calls import get, put


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    cluster = SimulatedCluster(Options(seed=7, nodes=1))
    cluster.start(0)
    put(cluster, 0, b"a", b"1")
    yield cluster
    cluster.close()


@pytest.mark.slow
@pytest.mark.plain_python("replaces methods")
def test_small_limits_reach_the_rare_paths(monkeypatch: pytest.MonkeyPatch) -> None:
    seen: Counter[str] = Counter()
    split, replace = KeyIndex._split, Backend._replace

    def counted_split(self: KeyIndex, number: int) -> None:
        seen["splits"] += 1
        split(self, number)

    def counted_replace(self: Backend, sources: Any, written: Any) -> None:
        seen["drops" if written is None else "merges" if len(sources) > 1 else "rewrites"] += 1
        seen["chains"] += written is not None and len(written.chain_keys) < written.rows
        replace(self, sources, written)

    monkeypatch.setattr(KeyIndex, "_split", counted_split)
    monkeypatch.setattr(Backend, "_replace", counted_replace)
    for seed, small_bytes in enumerate((0, 2000)):
        limits = {"PAGE_KEYS": 2, "SEGMENT_RECORDS": 2, "SMALL_BYTES": small_bytes, "FLUSH_SECONDS": 0.5}
        limits["CHAIN_RECORDS"] = 1
        options = Options(seed=seed, seconds=8, rate=20, compactions=8, apply_budget=1, large_keys=1, limits=limits)
        result = run(options)
        assert result.violation == ""
        seen.update(result.statistics)
    engine_paths = ("splits", "merges", "rewrites", "drops", "chains")
    for path in (*engine_paths, "cold_reads", "paused_entries", "paused_notifications"):
        assert seen[path] > 0, path


@pytest.mark.slow
@pytest.mark.plain_python("replaces a function")
def test_small_limits_let_events_wait_in_watch_backlogs(monkeypatch: pytest.MonkeyPatch) -> None:
    lengths = set()

    def counted_batch(responses: list[Response]) -> EventBatch:
        lengths.add(len(responses))
        return EventBatch(responses)

    monkeypatch.setattr(backlog, "EventBatch", counted_batch)
    limits: dict[str, float] = {"SMALL_GROUP": 0, "BACKLOG_BYTES": 2000, "FAN_OUT_RATE": 100}
    assert run(Options(seed=1, seconds=5, rate=20, watchers=3, compactions=8, limits=limits)).violation == ""
    assert max(lengths) > 1


def test_syncing_a_directory_does_not_sync_another() -> None:
    survived = set()
    for seed in range(20):
        disk = FaultyDisk(seed)
        disk.create("/one/file", 0)
        disk.create("/other/file", 0)
        disk.sync_directory("/one")
        disk.crash()
        assert disk.list("/one") == ["file"]
        survived.add(len(disk.list("/other")))
    assert survived == {0, 1}


def test_a_full_store_neither_stops_a_member_nor_justifies_a_stop(cluster: SimulatedCluster) -> None:
    machine = cluster.machines[0]
    machine.disk.outage = DiskOutage(machine.data_dir.store, ("write",), errno.ENOSPC, 1.0)
    cluster.run_for(5.0)
    assert machine.disk.failed
    assert get(cluster, 0, b"a") == b"1"
    assert machine.process is not None
    machine.process.stopped("full", machine.disk.failures[0])
    with pytest.raises(Violation, match="I24"):
        cluster.run_for(1.0)


def test_only_a_full_disk_justifies_the_refusal_to_create_a_log() -> None:
    with contextlib.closing(SimulatedCluster(Options(seed=7, nodes=1))) as cluster:
        machine = cluster.machines[0]
        machine.disk.leave_free(cluster.options.segment_bytes - 1)
        cluster.start(0)
        cluster.run_for(1.0)
        assert cluster.stops == 1
        refusal = StartError(f"cannot use {machine.data_dir.wal}/0000000000000000.wal.tmp: no space left on device")
        assert machine.explains(refusal)
        assert not machine.explains(StartError("another reason"))
        machine.disk.leave_free(cluster.options.segment_bytes)
        assert not machine.explains(refusal)


def test_damage_justifies_a_stop_only_in_the_file_that_a_fault_has_damaged(cluster: SimulatedCluster) -> None:
    cluster.run_for(3.0)
    machine = cluster.machines[0]
    damaged, intact = machine.disk.synced_files(machine.data_dir.store)
    machine.disk.damage(damaged, b"")
    assert machine.explains(StoreDamaged(damaged, "is truncated"))
    assert not machine.explains(StoreDamaged(intact, "is truncated"))
    assert not machine.explains(AssertionError())


def test_files_that_count_as_synced_survive_a_power_failure() -> None:
    """A failed sync may leave old sectors on the disk. The check that differing stores are kept (I34) needs this."""
    disk = FaultyDisk()
    disk.make_directory("/store")
    for number in range(20):
        file = disk.create(f"/store/{number}", 2000)
        file.write(0, b"x" * 2000)
        disk.fail("sync", errno.EIO)
        with pytest.raises(OSError, match="Input/output error"):
            file.sync()
    disk.sync_directory("/store")
    synced = disk.synced_files("/store")
    disk.crash()
    assert 0 < len(synced) < 20
    assert synced == {path: disk.read(path) for path in synced}
