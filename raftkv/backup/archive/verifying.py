"""Verifies an archive by restoring it, and comparing the result with the hashes that the cluster recorded.

Only a restore point whose hash has matched is called verified. The result is stored in the archive as a `Verdict`, so
the cluster learns of it, whether the leader or an operator has run the verification. All functions block.
"""

import contextlib
import os
import time
from dataclasses import dataclass, field
from itertools import pairwise

from raftkv.backup.archive.block_codec import BlockDecoder
from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.catalog import Catalog, Span, Timeline
from raftkv.backup.archive.errors import ArchiveError, Damaged
from raftkv.backup.archive.exporting import scratch_directory
from raftkv.backup.archive.names import BaseBackup, RestorePoint, Verdict
from raftkv.backup.archive.replay import Progress, Replay, Unusable, no_progress, other_base_backup
from raftkv.backup.archive.targets import Target, choose_timeline, nearest, newest_span
from raftkv.replica.state.changes import StateHash
from raftkv.store.engine import StoreDamaged
from raftkv.system.disk import Disk, OsDisk


@dataclass(slots=True)
class Verified:
    """The result of a verification that has found no error."""

    spans: list[Span] = field(default_factory=list)
    """What was replayed."""
    point: RestorePoint | None = None
    """The last restore point that has matched a hash of the cluster; None: nothing is verified."""
    objects: int = 0
    """Number of objects that were read."""
    hashes: int = 0
    """Number of the cluster's hashes that the restored state has matched."""
    notes: list[str] = field(default_factory=list)
    """Remarks and warnings for the operator."""


def verify(
    bucket: Bucket,
    decoder: BlockDecoder,
    *,
    timeline: str | None = None,
    newest: bool = False,
    directory: str | None = None,
    progress: Progress = no_progress,
) -> Verified:
    """Verify a timeline by restoring it in a temporary directory.

    Args:
        timeline: the ID of the timeline; None: the only one that can be meant.
        newest: whether to skip everything before the newest base backup.
        directory: the parent of the temporary directory; None: the system's default.
        progress: called with the current stage, its processed bytes and its total bytes.

    Raises:
        ArchiveError: something cannot be restored, or differs from what the cluster had.
    """
    catalog = Catalog.read(bucket)
    chosen = choose_timeline(bucket, catalog, timeline)
    newest_span(catalog, chosen, bucket.url)
    since = chosen.base_backups[-1].point.index if newest else 0
    with scratch_directory(directory) as scratch:
        done = Verification(bucket, decoder, chosen, OsDisk(), scratch, progress).run(since, time.time_ns() // 1000)
    done.notes += catalog.incomplete
    done.notes += [f"{name} was not written by raftkv, and is ignored" for name in catalog.foreign]
    if others := [one for one in catalog.timelines if one != chosen.id and timeline is None]:
        done.notes.append(f"earlier timelines were not verified: {', '.join(others)} (--timeline)")
    return done


class Verification:
    """One verification of a timeline. It replays from each base backup to the next, which must have the same state."""

    def __init__(
        self,
        bucket: Bucket,
        decoder: BlockDecoder,
        timeline: Timeline,
        disk: Disk,
        directory: str,
        progress: Progress = no_progress,
    ) -> None:
        """Prepare a verification.

        Args:
            directory: an empty directory for the restored stores, one at a time.
            progress: called with the current stage, its processed bytes and its total bytes.
        """
        self._bucket = bucket
        self._decoder = decoder
        self._timeline = timeline
        self._disk = disk
        self._directory = directory
        self._progress = progress
        self._done = Verified()
        self._base = self._matched_base = 0
        """Index of the base backup in progress, and of the one that has led to the last matching hash."""

    def run(self, since: int, now_us: int) -> Verified:
        """Verify everything from the base backup at index `since` on, and record the verdict with the time `now_us`.

        Raises:
            Damaged: an object is damaged, or a state differs. Only this is recorded as a failure.
            ArchiveError: an object is missing, a key is missing, or the archive fails.
            OSError: the disk fails.
        """
        timeline, done = self._timeline, self._done
        try:
            for span in timeline.spans():
                if bases := [base for base in timeline.base_backups_of(span) if base.point.index >= since]:
                    self._verify_span(span, bases)
                    done.spans.append(span._replace(first=bases[0].point, base_backups=len(bases)))
        except Damaged as error:
            self._record(Verdict(timeline.id, False, self._base, timeline.end._replace(time_us=now_us)))
            for note in done.notes:
                error.add_note(note)
            raise
        done.notes += [f"there is a gap between {a.last} and {b.first}" for a, b in pairwise(done.spans)]
        if done.point is not None:
            refuted = [one.name for one in timeline.verdicts if not one.verified and one.base >= since]
            self._record(Verdict(timeline.id, True, self._matched_base, done.point._replace(time_us=now_us)), *refuted)
        return done

    def _record(self, verdict: Verdict, *obsolete: str) -> None:
        try:
            self._bucket.put(verdict.name, b"")
            if obsolete:
                self._bucket.delete(obsolete)
        except ArchiveError as error:
            self._done.notes.append(f"the cluster will not learn of this verification: {error}")

    def _verify_span(self, span: Span, bases: list[BaseBackup]) -> None:
        reached: RestorePoint | None = None
        reached_hash: StateHash | None = None
        for base, end in zip(bases, [*(base.point for base in bases[1:]), span.last], strict=True):
            self._base = base.point.index
            place = os.path.join(self._directory, base.stem)
            self._disk.make_directory(place)
            try:
                replay = Replay(self._bucket, self._decoder, base, self._disk, place, self._progress)
            except Unusable as error:
                if reached is not None:
                    raise _failure(error, nearest(reached)) from error
                target = Target(index=base.point.index)
                advice = other_base_backup(self._bucket, self._decoder, self._timeline, span, target)
                raise _failure(error, advice) from error
            with contextlib.closing(replay):
                if reached is not None and replay.hash() != reached_hash:
                    raise Damaged(f"the base backup {base.stem} differs from the changes that lead to it")
                self._replay(replay, end.index)
                reached, reached_hash = replay.point, replay.hash()
                replay.store.backend.remove()

    def _replay(self, replay: Replay, end: int) -> None:
        try:
            # The state hash covers only the checksums of the base backup's values, so read each of them. Do so first,
            # because a compaction may remove a value that an earlier restore point needs.
            replay.settle()
            for _ in replay.store.view().records():
                pass
            replay.advance(self._timeline, Target(), end, strict=True)
        except Unusable as error:
            raise _failure(error, nearest(replay.point)) from error
        except StoreDamaged as error:
            raise Damaged(f"the restored store is damaged: {error.problem}") from error
        self._done.objects += replay.objects
        self._done.hashes += replay.hashes
        if replay.matched is not None:
            self._done.point, self._matched_base = replay.matched, self._base


def _failure(error: Unusable, advice: str) -> ArchiveError:
    return (Damaged if error.damaged else ArchiveError)(f"{error}; {advice}")
