"""Choosing among timelines."""

from typing import Any

import pytest

from raftkv.backup.archive import ArchiveError, BlockDecoder, Catalog, Target
from raftkv.backup.archive.names import ManifestName
from raftkv.backup.archive.targets import locate
from raftkv.pb.log_pb2 import Ancestry
from tests.unit.backup.archive.listings import ONE, OTHER, THIRD, add_timeline, at, verdict
from tests.unit.backup.archive.world import EPOCH_US, MemoryBucket

CHILD = {"ancestry": Ancestry(root=ONE, parent=ONE, revision=25, restored=True), "supersedes": {ONE: 40}}


@pytest.fixture
def bucket() -> MemoryBucket:
    """An archive in which OTHER was restored from revision 25 of ONE."""
    bucket = MemoryBucket()
    add_timeline(bucket, ONE, 12, 40)
    add_timeline(bucket, OTHER, 32, 60, **CHILD)
    return bucket


def chosen(bucket: MemoryBucket, **target: Any) -> str:
    return locate(bucket, BlockDecoder(), Catalog.read(bucket), Target(**target), EPOCH_US).span.timeline


def test_a_restored_timeline_replaces_its_parent(bucket: MemoryBucket) -> None:
    assert [chosen(bucket), chosen(bucket, revision=20), chosen(bucket, revision=35, timeline=ONE)] == [OTHER, ONE, ONE]


@pytest.mark.parametrize(
    ("target", "message"),
    [
        ({"revision": 5}, r"does not cover revision 5; the nearest .* \(--rev 12 --timeline 1+\)"),
        ({"time_us": at(90).time_us}, r"does not cover 1970.* try again .* \(--rev 60 --timeline 2+\)"),
        ({"revision": 20, "timeline": OTHER}, "^timeline 2+ of .* does not cover revision 20"),
        ({"revision": 35}, "several timelines .* choose with --timeline 1+ or 2+"),
        ({"timeline": "3"}, "has no timeline 3"),
    ],
)
def test_a_target_must_be_in_exactly_one_timeline(bucket: MemoryBucket, target: dict[str, Any], message: str) -> None:
    with pytest.raises(ArchiveError, match=message):
        chosen(bucket, **target)


@pytest.mark.parametrize("revision", [None, 20, 75])
def test_nothing_is_chosen_beside_an_unrelated_timeline(bucket: MemoryBucket, revision: int | None) -> None:
    add_timeline(bucket, THIRD, 72, 80, cluster_id=0xCAFE, members=["staging"])
    with pytest.raises(ArchiveError, match=r"unrelated timelines.*3+ \(cluster cafe of staging; 0 keys"):
        chosen(bucket, revision=revision)


def test_a_parent_that_has_lived_on_is_not_replaced(bucket: MemoryBucket) -> None:
    add_timeline(bucket, ONE, 12, 45)
    with pytest.raises(ArchiveError, match="diverged"):
        chosen(bucket)


def test_a_sibling_is_replaced_only_by_a_restore_after_its_end(bucket: MemoryBucket) -> None:
    add_timeline(bucket, THIRD, 32, 35, **CHILD)
    with pytest.raises(ArchiveError, match="diverged"):
        chosen(bucket)
    add_timeline(bucket, THIRD, 32, 35, **CHILD | {"supersedes": {ONE: 40, OTHER: 60}})
    assert chosen(bucket) == THIRD


def test_an_ancestor_counts_only_up_to_the_revision_at_which_it_was_left(bucket: MemoryBucket) -> None:
    assert [chosen(bucket, timeline=OTHER, ancestors=True, revision=one) for one in (25, 35)] == [ONE, OTHER]
    with pytest.raises(ArchiveError, match="revision 26 is not in the history"):
        chosen(bucket, timeline=OTHER, ancestors=True, revision=26)


def test_a_timeline_with_a_damaged_manifest_must_be_named_unless_it_is_alone(bucket: MemoryBucket) -> None:
    bucket.flip(ManifestName(OTHER).name)
    with pytest.raises(ArchiveError, match="an unknown cluster"):
        chosen(bucket)
    assert chosen(bucket, timeline=OTHER) == OTHER
    bucket.delete([*bucket.list(ONE)])
    assert chosen(bucket) == OTHER


def test_a_verdict_reveals_that_the_newest_objects_are_lost(bucket: MemoryBucket) -> None:
    bucket.objects |= dict.fromkeys(verdict(12, 38, verified=True), b"")
    assert chosen(bucket, timeline=ONE) == ONE
    bucket.delete([*bucket.list(f"{ONE}-changes-")])
    with pytest.raises(ArchiveError, match=r"verified up to revision 38, but .* missing.*--rev 12"):
        chosen(bucket, timeline=ONE)
    assert chosen(bucket, timeline=ONE, revision=12) == ONE
