"""The flags of a restore, its tokens and its start revision, on archives that consist only of names."""

from pathlib import Path
from typing import Any

import pytest

from raftkv.backup.archive import ArchiveError, BlockEncoder, Bucket, RestorePoint, open_bucket
from raftkv.backup.archive.manifests import write_label, write_message
from raftkv.backup.archive.names import BaseBackup, ManifestName
from raftkv.backup.archive.pruning import Pruning
from raftkv.pb.archive_pb2 import TimelineManifest
from raftkv.pb.log_pb2 import Ancestry
from raftkv.pb.peer_pb2 import RestoredState
from raftkv.server.config import Config, StartError
from raftkv.server.config.settings import check_first_start
from raftkv.server.restore.history import RestoreHistory
from raftkv.server.restore.source import RestoreSource
from raftkv.store.mvcc.gaps import SKIPPED_REVISIONS
from raftkv.store.mvcc.records import REVISION_LIMIT

PARENT, CHILD, UNRELATED = (digit * 16 for digit in "123")
STATE = RestoredState(timeline=PARENT, index=5, revision=5)


def grow(bucket: Bucket, timeline: str, revision: int) -> None:
    manifest = TimelineManifest(ancestry=Ancestry(root=PARENT) if timeline == CHILD else None, silence_ms=1)
    write_message(bucket, ManifestName(timeline).name, manifest)
    bucket.put(BaseBackup(timeline, RestorePoint(revision, revision, 1), 1).names[0], b"x")


@pytest.fixture
def bucket(tmp_path: Path) -> Bucket:
    opened = open_bucket(f"file://{tmp_path}")
    write_label(opened, BlockEncoder())
    grow(opened, PARENT, 10)
    return opened


def history(bucket: Bucket, **flags: Any) -> RestoreHistory:
    config = Config(restore_from=bucket.url, restore_timeline=PARENT, **flags)
    return RestoreHistory(config, RestoreSource(config, open_bucket), open_bucket)


def first_revision(bucket: Bucket, state: RestoredState = STATE, **flags: Any) -> int:
    asked = history(bucket, **flags)
    asked.check_not_repeated(listing := asked.listing(), state)
    return asked.start_revision(listing, state)


def token(bucket: Bucket, problem: str, **flags: Any) -> tuple[str]:
    with pytest.raises(StartError, match=problem) as refusal:
        first_revision(bucket, **flags)
    return (str(refusal.value).split()[-1],)


def test_only_another_point_needs_no_token(bucket: Bucket) -> None:
    history(bucket).record(STATE, first_revision(bucket), 1)
    token(bucket, "already founded", restore_rev=5)
    assert (
        first_revision(bucket, RestoredState(timeline=PARENT, revision=4), restore_rev=4) == 10 + 2 * SKIPPED_REVISIONS
    )


def test_an_unused_token_expires_if_the_cluster_comes_back(bucket: Bucket) -> None:
    history(bucket).record(STATE, 20, 1)
    unused = token(bucket, "already founded")
    grow(bucket, CHILD, 30)
    live = token(bucket, "has changed since", restore_token=unused)
    for fresh in (live, token(bucket, "already founded")):
        assert first_revision(bucket, restore_token=fresh) == 30 + SKIPPED_REVISIONS


def test_pruning_revives_no_token_and_lowers_no_revision(bucket: Bucket) -> None:
    history(bucket).record(STATE, 20, 1)
    spent = token(bucket, "already founded")
    history(bucket).record(STATE, 30, 2)
    grow(bucket, CHILD, 777)
    pruning = Pruning(bucket, [CHILD], force=True)
    pruning.delete(pruning.plan())
    assert (
        first_revision(bucket, restore_token=token(bucket, "used up", restore_token=spent)) == 777 + SKIPPED_REVISIONS
    )


def test_a_relative_in_another_archive_counts_but_another_timeline_does_not(bucket: Bucket) -> None:
    other = open_bucket(f"{bucket.url}/other")
    write_label(other, BlockEncoder())
    asked = history(bucket, backup_url=other.url)
    first = asked.listing()
    grow(bucket, UNRELATED, REVISION_LIMIT)
    asked.check_not_growing(first, asked.listing())
    assert first_revision(bucket) == 10 + SKIPPED_REVISIONS
    grow(other, CHILD, REVISION_LIMIT - SKIPPED_REVISIONS)
    with pytest.raises(StartError, match=f"{CHILD} still grows"):
        asked.check_not_growing(first, asked.listing())
    with pytest.raises(ArchiveError, match="Lua"):
        first_revision(bucket, backup_url=other.url)


def test_an_old_copy_of_the_archive_is_not_taken_for_the_newest_point(bucket: Bucket) -> None:
    original = open_bucket(f"{bucket.url}/original")
    write_label(original, BlockEncoder())
    grow(original, PARENT, 20)
    with pytest.raises(ArchiveError, match=r"goes on to revision 20.*--restore-rev 10"):
        first_revision(bucket, backup_url=original.url)
    assert first_revision(bucket, backup_url=original.url, restore_rev=10) == 20 + SKIPPED_REVISIONS
    assert first_revision(original, backup_url=bucket.url) == 20 + SKIPPED_REVISIONS


@pytest.mark.parametrize(
    ("flags", "problem"),
    [
        ({"restore_time": "10m ago"}, r"use --restore-time 2\d+-"),
        ({"restore_time": "yesterday"}, "is not a time"),
        ({"restore_time": "2026-03-01T14:05:00Z", "restore_rev": 1}, "cannot be used together"),
        ({"restore_start_revision": REVISION_LIMIT}, "too large"),
        ({"restore_from": "a.db"}, "set --restore-start-revision"),
        ({"restore_from": "a.db", "restore_rev": 1}, "only one restore point"),
        ({"restore_from": "/"}, "use --restore-from file:///"),
        ({"restore_from": f"file://{__file__}"}, "is a file"),
    ],
)
def test_invalid_flags(flags: dict[str, Any], problem: str) -> None:
    with pytest.raises(StartError, match=problem):
        RestoreSource(Config(**{"restore_from": "file:///archive"} | flags), open_bucket)


def test_a_restore_point_without_a_source_founds_no_empty_cluster() -> None:
    with pytest.raises(StartError, match="need --restore-from"):
        check_first_start(Config(restore_rev=5))
