"""The leader's manifest, and its report of other timelines.

Guarantees: separate-timelines.
"""

import asyncio
import shutil
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.backup.archive import ArchiveError
from raftkv.backup.archive.manifests import read_manifests
from raftkv.backup.archive.names import ManifestName
from raftkv.backup.archiver import ArchiveOptions, Problem
from raftkv.backup.archiver.timelines import TimelineSurvey
from raftkv.pb.log_pb2 import Ancestry, TimelineMarker
from tests.unit.backup.archive.listings import ONE, OTHER, THIRD, add_timeline, archive
from tests.unit.backup.archive.world import ArchivedMember, MemoryBucket

pytestmark = pytest.mark.loop("virtual")


def restored_leader(bucket: MemoryBucket) -> TimelineSurvey:
    """Return the survey of a new leader of OTHER, which was restored from ONE."""
    return leader(bucket, OTHER, child_of(ONE))


def child_of(parent: str, *, restored: bool = True, forced: bool = False) -> Ancestry:
    return Ancestry(root=ONE, parent=parent, restored=restored, forced=forced)


def begin(bucket: MemoryBucket, timeline: str, ancestry: Ancestry | None = None) -> TimelineSurvey:
    """Let a leader write the manifest and the first objects of a timeline."""
    survey = leader(bucket, timeline, ancestry)
    survey.read(["a"])
    bucket.objects |= dict.fromkeys(archive([1], 10, timeline), b"x")
    return survey


def leader(bucket: MemoryBucket, timeline: str, ancestry: Ancestry | None) -> TimelineSurvey:
    marker = TimelineMarker(timeline=timeline, ancestry=ancestry)
    context: Any = SimpleNamespace(
        bucket=bucket,
        source=SimpleNamespace(marker=marker, cluster_id=7),
        options=ArchiveOptions(retention_seconds=1),
        environment=SimpleNamespace(monotonic=lambda: 0),
    )
    return TimelineSurvey(context)


def problems(survey: TimelineSurvey) -> list[Problem]:
    survey.read(["a"])
    return [kind for kind, message in survey.problems().items() if message]


async def test_a_member_that_has_lost_its_volume_reports_its_earlier_timeline(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path) as world:
        await world.write(1)
        first = world.timeline.id
        await world.stop()
        shutil.rmtree(world.data)
        await world.start()
        assert f"timeline {first} (cluster 1 of 1; 1 key)" in world.status.problems[Problem.UNRELATED]
        with pytest.raises(ArchiveError, match="unrelated timelines"):
            world.check_restores()


async def test_a_second_writer_is_reported_until_it_has_been_silent_for_long(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path, maintenance_seconds=2) as world:
        add_timeline(world.bucket, ONE, 1, 5, silence_ms=4000)
        await asyncio.sleep(10)
        assert world.problems == {Problem.SECOND_WRITER}
        await asyncio.sleep(10)
        assert world.problems == {Problem.UNRELATED}
        world.bucket.delete([*world.bucket.list(ONE)])
        await asyncio.sleep(3)
        assert not world.problems


def test_a_restore_supersedes_only_what_related_timelines_had_then() -> None:
    survey = restored_leader(bucket := MemoryBucket())
    add_timeline(bucket, ONE, 1, 10)
    add_timeline(bucket, THIRD, 1, 10)
    assert problems(survey) == [Problem.UNRELATED]
    bucket.delete([*bucket.list(THIRD)])
    assert problems(survey) == []
    add_timeline(bucket, ONE, 1, 15)
    bucket.flip(ManifestName(OTHER).name)
    assert problems(survey) == [Problem.SECOND_WRITER]
    restored_leader(bucket).read(["a", "b"])
    manifest = read_manifests(bucket, [OTHER])[OTHER]
    assert (manifest.cluster_id, [*manifest.members], dict(manifest.supersedes)) == (7, ["a", "b"], {ONE: 10})


def test_a_new_leader_does_not_guess_what_a_lost_manifest_has_superseded() -> None:
    add_timeline(bucket := MemoryBucket(), ONE, 1, 10)
    add_timeline(bucket, OTHER, 1, 10)
    bucket.delete([ManifestName(OTHER).name])
    assert problems(restored_leader(bucket)) == [Problem.UNRELATED]


@pytest.mark.parametrize("ancestry", [child_of(THIRD), child_of(THIRD, restored=False), Ancestry(restored=True)])
def test_a_pruned_site_is_replaced_by_its_grandchild_and_does_not_supersede_it(ancestry: Ancestry) -> None:
    begin(bucket := MemoryBucket(), OTHER, child_of(ONE))
    begin(bucket, THIRD, child_of(OTHER))
    bucket.delete([*bucket.list(OTHER)])
    grandchild = begin(bucket, "4" * 16, ancestry)
    bucket.delete([*bucket.list(THIRD)])
    assert problems(begin(bucket, OTHER, child_of(ONE))) == [Problem.REPLACED]
    assert Problem.REPLACED not in problems(grandchild)


@pytest.mark.parametrize(
    ("ancestry", "takes_over"),
    [(child_of(ONE, restored=False), False), (child_of(ONE, forced=True), False), (child_of(ONE), True)],
    ids=["rolled back", "forced", "restored"],
)
def test_only_a_restore_lets_a_replaced_site_take_over_again(ancestry: Ancestry, takes_over: bool) -> None:
    begin(bucket := MemoryBucket(), ONE)
    successor, returned = begin(bucket, OTHER, child_of(ONE)), begin(bucket, THIRD, ancestry)
    assert [Problem.REPLACED in problems(one) for one in (successor, returned)] == [takes_over, not takes_over]


def test_a_successor_without_a_manifest_is_not_offered_for_pruning() -> None:
    begin(bucket := MemoryBucket(), ONE)
    begin(bucket, OTHER, child_of(ONE))
    bucket.delete([ManifestName(OTHER).name])
    assert problems(old := leader(bucket, ONE, None)) == [Problem.UNRELATED]
    assert "prune" not in str(old.problems())
    restored_leader(bucket).read(["a"])
    assert problems(old) == [Problem.REPLACED]


def test_a_large_other_timeline_is_seldom_listed() -> None:
    survey, prefixes = restored_leader(bucket := MemoryBucket()), []
    add_timeline(bucket, ONE, 1, 5000)
    bucket.fault = lambda operation, name: prefixes.append(name) if operation == "list" else None
    for _ in range(11):
        survey.read([])
    assert prefixes == ["", *[OTHER] * 9, ""]


async def test_an_unreadable_manifest_of_another_cluster_does_not_stop_the_maintenance(tmp_path: Path) -> None:
    async with ArchivedMember(tmp_path, maintenance_seconds=2, base_backup_seconds=10) as world:
        add_timeline(world.bucket, ONE, 1, 5)
        world.bucket.fail("get", on=ONE)
        await asyncio.sleep(10)
        assert (world.problems, world.status.base_backups) == ({Problem.UNRELATED}, 2)
