"""Verifies an archive by restoring it, and comparing the result with the hashes that the cluster recorded."""

import contextlib
import os
import time
from itertools import pairwise
from typing import NamedTuple

from raftkv.backup.archive.block_codec import BlockDecoder
from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.catalog import Catalog, Span, Timeline
from raftkv.backup.archive.errors import ArchiveError
from raftkv.backup.archive.exporting import scratch_directory
from raftkv.backup.archive.names import VERIFIED, ArchiveSegment, RestorePoint
from raftkv.backup.archive.replay import Progress, Replay, Unusable, no_progress, other_base_backup
from raftkv.backup.archive.targets import Target, choose_span, nearest
from raftkv.replica.state.changes import StateHash
from raftkv.system.disk import Disk, OsDisk


class Verified(NamedTuple):
    """The result of a verification that has found no error."""

    spans: list[Span]
    objects: int
    """Number of objects that were read."""
    hashes: int
    """Number of the cluster's hashes that the restored state has matched."""
    notes: list[str]
    """Remarks and warnings for the operator."""


def verify(
    bucket: Bucket,
    decoder: BlockDecoder,
    *,
    timeline: str | None = None,
    directory: str | None = None,
    progress: Progress = no_progress,
) -> Verified:
    """Verify an archive by restoring every span in a temporary directory. Blocks.

    A success is recorded in the archive, if that can be written. The retention then keeps the newest verified objects.

    Args:
        bucket: the storage of the archive.
        decoder: decompresses and decrypts blocks.
        timeline: the ID of the timeline to verify; None: all.
        directory: the parent of the temporary directory; None: the system's default.
        progress: called with the current stage, its processed bytes and its total bytes.

    Raises:
        ArchiveError: something cannot be restored, or differs from what the cluster had.
    """
    catalog = Catalog.read(bucket)
    choose_span(catalog, Target(timeline=timeline), bucket.url)
    spans = [span for span in catalog.spans if timeline in (None, span.timeline)]
    notes = catalog.incomplete + [f"{name} was not written by raftkv, and is ignored" for name in catalog.foreign]
    objects = hashes = 0
    for span in spans:
        with scratch_directory(directory) as scratch:
            read, matched = verify_span(
                bucket, decoder, catalog.timelines[span.timeline], span, OsDisk(), scratch, progress
            )
        objects, hashes = objects + read, hashes + matched
    if not hashes:
        notes.append("the cluster has not recorded a hash yet, so only checksums were compared")
    try:
        for one in {span.timeline for span in spans}:
            found = catalog.timelines[one]
            own = found.spans()
            notes += [f"there is a gap between {a.last} and {b.first}" for a, b in pairwise(own)]
            last = own[-1].last._replace(time_us=time.time_ns() // 1000)
            bucket.put(ArchiveSegment(one, VERIFIED, found.base_backups[-1].point.index, last).name, b"")
    except ArchiveError as error:
        notes.append(f"the cluster will not learn of this verification: {error}")
    return Verified(spans, objects, hashes, notes)


def verify_span(
    bucket: Bucket,
    decoder: BlockDecoder,
    timeline: Timeline,
    span: Span,
    disk: Disk,
    directory: str,
    progress: Progress = no_progress,
) -> tuple[int, int]:
    """Replay from each base backup of a span to the next, which must have the same state. Blocks.

    Return the number of objects that were read, and of recorded hashes that have matched.

    Args:
        bucket: the storage of the archive.
        decoder: decompresses and decrypts blocks.
        timeline: the timeline of the span.
        span: the span to verify.
        disk: the file system of `directory`.
        directory: an empty directory for the restored stores.
        progress: called with the current stage, its processed bytes and its total bytes.

    Raises:
        ArchiveError: an object cannot be used, or a state differs.
        OSError: the disk fails.
    """
    base_backups = timeline.base_backups_of(span)
    objects = hashes = 0
    reached: tuple[RestorePoint, StateHash] | None = None
    for number, base in enumerate(base_backups):
        place = os.path.join(directory, str(number))
        disk.make_directory(place)
        try:
            replay = Replay(bucket, decoder, base, disk, place, progress)
        except Unusable as error:
            target = Target(time_us=base.point.time_us)
            left = nearest(reached[0]) if reached else other_base_backup(bucket, decoder, timeline, span, target)
            raise ArchiveError(f"{error}; {left}") from error
        with contextlib.closing(replay):
            if reached is not None and replay.hash() != reached[1]:
                raise ArchiveError(f"the base backup {base.stem} differs from the changes that lead to it")
            end = base_backups[number + 1].point if number + 1 < len(base_backups) else span.last
            try:
                replay.advance(timeline, Target(), end.index, strict=True)
            except Unusable as error:
                raise ArchiveError(f"{error}; {nearest(replay.point)}") from error
            reached = replay.point, replay.hash()
            # Read every value to verify it: the state hash covers only the checksums of the values.
            for _ in replay.store.view().records():
                pass
            objects, hashes = objects + replay.objects, hashes + replay.hashes
            replay.store.backend.remove()
    return objects, hashes
