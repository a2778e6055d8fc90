"""Pruning, on archives whose objects have valid names and checksums, but no store in them."""

from collections.abc import Callable, Sequence
from pathlib import Path

import pytest

from raftkv.backup.archive import ArchiveError, BlockEncoder, Catalog, RestorePoint, pruning
from raftkv.backup.archive.directory import DirectoryBucket
from raftkv.backup.archive.manifests import GRACE_SECONDS, UNKNOWN_SILENCE_SECONDS, write_label, write_message
from raftkv.backup.archive.names import DAMAGED, LABEL, ArchiveSegment, BaseBackup, ManifestName, RestoreRecord, Verdict
from raftkv.backup.archive.revisions import highest_revision
from raftkv.pb.archive_pb2 import TimelineManifest

OLD, NEW, OTHER = "a" * 16, "b" * 16, "c" * 16
SILENCE_SECONDS = 30
"""Longest pause between two uploads of a healthy cluster, according to the manifests."""
WATCH_SECONDS = SILENCE_SECONDS + GRACE_SECONDS


def point(index: int) -> RestorePoint:
    return RestorePoint(index, index, index)


class Archive(DirectoryBucket):
    """The timeline OLD, which ends at entry 4, and NEW, which has superseded it."""

    def __init__(self, path: Path) -> None:
        super().__init__(str(path))
        self.deletions_left = 1000
        self.watched_seconds = 0.0
        write_label(self, BlockEncoder())
        self.begin(OLD)
        for index in (2, 3, 4):
            self.grow(OLD, index)
        self.base(OLD, 3)
        self.put(Verdict(OLD, True, 1, point(2)).name, b"")
        self.new_base = self.begin(NEW, **{OLD: 4})

    def begin(self, timeline: str, **supersedes: int) -> str:
        manifest = TimelineManifest(supersedes=supersedes, silence_ms=1000 * SILENCE_SECONDS)
        write_message(self, ManifestName(timeline).name, manifest)
        return self.base(timeline, 1)

    def base(self, timeline: str, index: int, elapsed_ms: int = 0) -> str:
        names = BaseBackup(timeline, point(index), 2, elapsed_ms=elapsed_ms).names
        for name in names:
            self.put(name, BlockEncoder().encode_object(name, [b"store"]))
        return names[-1]

    def grow(self, timeline: str, index: int) -> None:
        self.put(ArchiveSegment(timeline, index, point(index)).name, b"changes")

    def delete(self, names: Sequence[str]) -> None:
        # S3 deletes the objects of one request in any order.
        for name in reversed(names):
            self.deletions_left -= 1
            if self.deletions_left == -1:
                raise ArchiveError("interrupted")
            super().delete([name])

    def prune(self, *named: str, force: bool = False, after_the_silence: Callable[[], object] = str) -> set[str]:
        """Prune in virtual time, and return the timelines that are left."""

        def sleep(seconds: float) -> None:
            self.watched_seconds += seconds
            if self.watched_seconds >= SILENCE_SECONDS:
                after_the_silence()

        run = pruning.Pruning(self, named, force=force)
        run.delete(run.confirm(run.plan(), sleep))
        return {*Catalog.read(self).timelines}


@pytest.fixture
def archive(tmp_path: Path) -> Archive:
    return Archive(tmp_path)


def test_only_the_objects_of_superseded_timelines_are_deleted(archive: Archive) -> None:
    archive.begin(OTHER)
    archive.put(min(archive.list(OLD)) + DAMAGED, b"")
    old = {*archive.list(OLD)}
    for name in (f"{OLD}-notes.txt", f"{OLD}-manifest.bak", RestoreRecord(2, 1, OLD, OLD).name):
        archive.put(name, b"")
    before = {*archive.list()}
    assert archive.prune() == archive.prune() == {NEW, OTHER}
    assert before - {*archive.list()} == old
    assert highest_revision(Catalog.read(archive)) == 4
    assert archive.prune(OTHER, OLD) == {NEW}
    with pytest.raises(ArchiveError, match=f"has no timeline {OLD}"):
        archive.prune(OLD)


def test_a_timeline_that_has_outlived_the_restore_must_be_named(archive: Archive) -> None:
    archive.grow(OLD, 5)
    assert archive.prune() == {OLD, NEW}
    assert archive.prune(OLD) == {NEW}


SPOILED: dict[str, Callable[[Archive], object]] = {
    "incomplete": lambda archive: archive.delete([archive.new_base]),
    "unnoticed damage": lambda archive: archive.put(archive.new_base, archive.get(archive.new_base)[:-1]),
    "failed replay": lambda archive: archive.put(Verdict(NEW, False, 1, point(1)).name, b""),
}


@pytest.mark.parametrize("how", SPOILED)
def test_the_last_restorable_timeline_needs_force(archive: Archive, how: str) -> None:
    SPOILED[how](archive)
    assert archive.prune() == {OLD, NEW}
    with pytest.raises(ArchiveError, match=r"nothing could be restored .* --force"):
        archive.prune(OLD)
    assert archive.prune(OLD, force=True) == {NEW}


@pytest.mark.parametrize("named", [(), (OLD,)])
def test_an_idle_cluster_keeps_its_timeline_even_with_force(archive: Archive, named: tuple[str, ...]) -> None:
    before = {*archive.list()}
    with pytest.raises(ArchiveError, match=f"timeline {OLD} still grows"):
        archive.prune(*named, force=True, after_the_silence=lambda: archive.grow(OLD, 5))
    assert before < {*archive.list()}


@pytest.mark.parametrize("named", [(), (OLD,)])
def test_nothing_is_deleted_if_the_successor_is_pruned_meanwhile(archive: Archive, named: tuple[str, ...]) -> None:
    before = archive.list(OLD)
    with pytest.raises(ArchiveError, match="nothing"):
        archive.prune(*named, after_the_silence=lambda: archive.delete([*archive.list(NEW)]))
    assert archive.list(OLD) == before


def test_a_timeline_is_watched_for_the_longest_pause_of_its_cluster(archive: Archive) -> None:
    """A running cluster writes within the pause in its manifest, unless an election or an upload delays it."""
    assert (archive.prune(), archive.watched_seconds) == ({NEW}, WATCH_SECONDS)


@pytest.mark.parametrize(("extra_ms", "seconds"), [(0, WATCH_SECONDS), (1, 0)])
def test_a_timeline_is_not_watched_once_its_successor_has_run_for_longer(
    archive: Archive, extra_ms: int, seconds: float
) -> None:
    """The successor's base backups prove that the timeline has not grown for the time between them."""
    archive.base(NEW, 2, round(1000 * WATCH_SECONDS) + extra_ms)
    assert (archive.prune(), archive.watched_seconds) == ({NEW}, seconds)


def test_a_timeline_without_a_manifest_is_watched_until_a_leader_would_have_replaced_it(archive: Archive) -> None:
    """The successor has run for long enough only by the pause in the lost manifest."""
    archive.base(NEW, 2, round(1000 * WATCH_SECONDS) + 1)
    archive.delete([ManifestName(OLD).name])
    assert (archive.prune(), archive.watched_seconds) == ({NEW}, UNKNOWN_SILENCE_SECONDS + GRACE_SECONDS)


@pytest.mark.slow
@pytest.mark.parametrize("deletions", range(9))
def test_an_interruption_leaves_no_shortened_history(archive: Archive, deletions: int) -> None:
    archive.deletions_left = deletions
    with pytest.raises(ArchiveError, match="interrupted"):
        archive.prune()
    assert {span.last.index for span in Catalog.read(archive).timeline(OLD).spans()} <= {4}
    assert (archive.prune(), highest_revision(Catalog.read(archive))) == ({NEW}, 4)


def test_a_folder_without_a_label_is_not_pruned(archive: Archive) -> None:
    archive.delete([LABEL])
    with pytest.raises(ArchiveError, match="raftctl backup init"):
        archive.prune()
