"""Runs with a backup restore what the log says, reach the rare paths of the archiver, and are deterministic."""

import json
from collections.abc import Iterator
from dataclasses import replace

import pytest

from raftkv.backup.archive import BlockDecoder, BlockEncoder, Catalog, Target
from raftkv.backup.archive.errors import Damaged
from raftkv.backup.archive.replay import restore
from raftkv.backup.archive.verifying import Verification
from raftkv.backup.archiver import Problem
from raftkv.pb import rpc_pb2
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.faults.nemesis import KINDS
from raftkv.simulation.options import BACKUP, BACKUP_FAULTS, RECORDED_SEEDS, Options, draw
from raftkv.simulation.world.archivers import DIRECTORY, Archivers
from raftkv.simulation.world.disk import FaultyDisk
from tests.simulation.calls import call, put
from tests.simulation.searching import sim

FAULTS = (
    "--faults",
    ",".join(["failing-archive", "crash-all", *BACKUP_FAULTS]),
    "--seconds",
    "8",
    "--nodes",
    "3",
    "--jobs",
    "1",
)


@pytest.mark.slow
def test_restores_equal_the_model_after_crashes_and_failures_of_the_archive() -> None:
    done = sim("--seeds", "3", *FAULTS)
    assert done.returncode == 0, done.stderr
    summary = json.loads(done.stdout)
    for count in ("elections", "restores", "verified_restores", "exact_times", "intact_claims", "base_backups"):
        assert summary[count] >= 3, count


@pytest.mark.slow
def test_a_seed_with_a_backup_has_the_same_events_under_any_hash_seed() -> None:
    first, second = (json.loads(sim("--seed", "2", *FAULTS, hash_seed=one).stdout) for one in (None, "4711"))
    assert first["intact_claims"] > 0
    assert first == second


def test_the_last_upload_of_a_former_leader_is_not_taken_for_a_rollback() -> None:
    cluster = SimulatedCluster(Options(seed=1, faults=frozenset({BACKUP})))
    for number in range(3):
        cluster.start(number)
    put(cluster, 0, b"a", b"1")
    cluster.run_for(2.0)
    old, archivers = cluster.leader(), cluster.archivers
    assert old is not None
    assert archivers is not None
    new = cluster.processes()[old.number - 1]
    archivers.bucket._failing["list"] = 1.0
    old.loop.run_in(old.replica.node.transfer_leader, new.replica.node.id)
    cluster.run_for(1.0)
    assert cluster.leader() is new
    old.loop.run_in(lambda: old.loop.create_task(archivers.members[old.replica].archiver.close()))
    cluster.run_for(1.0)
    archivers.bucket.calm()
    index = new.replica.state.index
    cluster.run_for(10.0)
    cluster.close()
    catalog = Catalog.read(archivers.bucket)
    assert len(catalog.timelines) == 1
    assert catalog.spans[-1].last.index > index


@pytest.fixture
def busy() -> Iterator[Archivers]:
    """The backup of one member for which a base backup has been due in every round, as under heavy writes."""
    cluster = SimulatedCluster(Options(seed=1, nodes=1, faults=frozenset({BACKUP})))
    archivers = cluster.archivers
    assert archivers is not None
    archivers.verifies = True
    archivers.options = replace(
        archivers.options, base_backup_seconds=0.01, maintenance_seconds=1.0, retention_seconds=3600.0
    )
    archivers.options = replace(archivers.options, object_bytes=1 << 20, block_bytes=1 << 20)
    cluster.start(0)
    put(cluster, 0, b"key", b"old value")
    cluster.run_for(13.0)
    put(cluster, 0, b"key", b"previous")
    compaction = rpc_pb2.CompactionRequest(revision=put(cluster, 0, b"key", b"current"))
    call(cluster, 0, "/etcdserverpb.KV/Compact", compaction.SerializeToString())
    cluster.run_for(2.0)
    yield archivers
    cluster.close()


def test_frequent_base_backups_leave_time_for_checks(busy: Archivers) -> None:
    (status,) = (member.archiver.status for member in busy.members.values())
    assert status.base_backups > 1
    assert status.intact is not None
    assert status.verified is not None


def test_a_verified_point_is_not_restored_from_a_base_backup_that_the_verification_missed(busy: Archivers) -> None:
    bucket = busy.bucket.copy()
    (timeline,) = Catalog.read(bucket).timelines.values()
    bucket.delete([verdict.name for verdict in timeline.verdicts])
    first, missed, *_ = timeline.base_backups
    listed = replace(timeline, base_backups=[first], verdicts=[])
    point = Verification(bucket, BlockDecoder(), listed, FaultyDisk(), DIRECTORY).run(0, 0).point
    assert point is not None
    assert point.index > missed.point.index
    assert restore(bucket, BlockDecoder(), Target(index=point.index), FaultyDisk(), DIRECTORY).base == first


def test_a_verification_finds_a_wrong_value_that_is_compacted_later(busy: Archivers) -> None:
    bucket = busy.bucket.copy()
    (timeline,) = Catalog.read(bucket).timelines.values()
    base = next(base for base in timeline.base_backups if base.point.revision == 2)
    (name,) = base.names
    (block,) = BlockDecoder().decode(name, bucket.get(name))
    bucket.put(name, BlockEncoder().encode_object(name, [block.replace(b"old value", b"bad value")]))
    with pytest.raises(Damaged, match="the restored store is damaged"):
        Verification(bucket, BlockDecoder(), replace(timeline, base_backups=[base]), FaultyDisk(), DIRECTORY).run(0, 0)


def test_an_archive_that_another_writer_is_creating_is_not_reported_as_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = SimulatedCluster(Options(seed=1, nodes=1, faults=frozenset({BACKUP})))
    archivers = cluster.archivers
    assert archivers is not None

    def create_and_list(*arguments: str) -> dict[str, int]:
        archivers.unrelated.write(0.0, 1, ["other"])
        return archivers.bucket.contents.list(*arguments)

    monkeypatch.setattr(archivers.bucket, "list", create_and_list)
    cluster.start(0)
    (status,) = (member.archiver.status for member in archivers.members.values())
    cluster.run_until(lambda: Problem.MISSING in status.problems or status.base_backups > 0, 10.0, step=0.01)
    cluster.close()
    assert status.base_backups


def test_faults_of_the_backup_imply_one_only_if_they_are_given() -> None:
    others = tuple(kind for kind in KINDS if kind not in BACKUP_FAULTS)
    drawn: set[str] = set()
    for seed in range(RECORDED_SEEDS, RECORDED_SEEDS + 60):
        before, after = draw(seed, kinds=others).faults, draw(seed, kinds=KINDS).faults
        assert before == (after.difference(BACKUP_FAULTS) if BACKUP in before else after)
        drawn |= after
    for kind in BACKUP_FAULTS:
        assert kind in drawn
        assert BACKUP in draw(1, faults=frozenset({kind})).faults


def test_only_later_seeds_draw_a_backup() -> None:
    def drawn(first: int) -> int:
        return sum(BACKUP in draw(seed, kinds=KINDS).faults for seed in range(first, first + 40))

    assert drawn(1) == 0 < drawn(RECORDED_SEEDS + 1) < 20
