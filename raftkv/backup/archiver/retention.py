"""The policy for an archive's maintenance: when a base backup is due, which objects expire, and which are merged.

An object is deleted only because of others that a listing shows, never because it does not show one. So a stale or
incomplete listing deletes less, not more.
"""

from collections.abc import Iterator

from raftkv.backup.archive.catalog import Timeline
from raftkv.backup.archive.names import MICROSECONDS, ArchiveSegment
from raftkv.backup.archiver.options import ArchiveOptions

CHANGES_PER_BASE_BACKUP = 4
"""Size of the changes, relative to the last base backup, after which the next is due. This bounds a restore's work."""
MERGED = 4
"""Minimum number of log segments in one merge."""
SMALL_BYTES = 64 << 10
"""Size of an object that is always worth merging."""


def base_backup_is_due(timeline: Timeline, now_us: int, options: ArchiveOptions) -> bool:
    """Return whether the newest base backup of a timeline is too old, or too many changes follow it."""
    newest = timeline.base_backups[-1]
    since_bytes = sum(one.size_bytes for one in timeline.changes if one.last.index > newest.point.index)
    max_age_seconds = min(options.base_backup_seconds, options.retention_seconds / 2)
    old = now_us - newest.point.time_us >= max_age_seconds * MICROSECONDS
    return old or since_bytes >= max(options.base_backup_after_bytes, CHANGES_PER_BASE_BACKUP * newest.size_bytes)


def expired(timeline: Timeline, now_us: int, options: ArchiveOptions) -> list[str]:
    """Return the names of the objects that are no longer needed, in the order in which to delete them.

    The last base backup before the retention period stays, with all that follows it. So do the objects that were last
    verified, because a newer base backup may turn out to be useless: it may be encrypted for a key that nobody has.
    """
    horizon_us = now_us - options.retention_seconds * MICROSECONDS
    oldest = max((base.point.index for base in timeline.base_backups if base.point.time_us <= horizon_us), default=0)
    proofs = sorted(timeline.verified, key=lambda one: one.last.time_us)
    proven = range(proofs[-1].first, proofs[-1].last.index + 1) if proofs else range(0)
    names = [one.name for one in proofs[:-1]]
    for base, parts in ({base: base.names for base in timeline.base_backups} | timeline.partial).items():
        if base.point.index < oldest and base.point.index not in proven[:1]:
            names += parts
    # Delete the newest first, so that an interruption leaves no gap.
    for changes in reversed(timeline.changes):
        if changes.last.index < oldest and not (changes.first < proven.stop and changes.last.index > proven.start):
            names.append(changes.name)
    return names


def merged(timeline: Timeline) -> list[str]:
    """Return the names of objects that an interrupted merge has left, in the order in which to delete them.

    Such a merge is recognised by its last input, which ends at exactly the same entry as the merged object. That input
    is therefore deleted last.
    """
    by_end = {changes.last.index: changes for changes in sorted(timeline.changes, key=lambda one: one.first)}
    names: list[str] = []
    for whole in timeline.changes:
        part = by_end[whole.last.index]
        if part.last == whole.last and part.first > whole.first:
            left = [part.name]
            while (before := by_end.get(part.first - 1)) is not None and before.first >= whole.first:
                part = before
                left.append(part.name)
            names += reversed(left)
    return names


def merges(timeline: Timeline, options: ArchiveOptions) -> Iterator[list[ArchiveSegment]]:
    """Yield the runs of adjacent changes that should become one object each, newest first.

    An object is merged only if that makes it grow by half, so it is rewritten a logarithmic number of times.
    """
    run: list[ArchiveSegment] = []
    total = 0
    for changes in reversed(timeline.changes):
        fits = changes.size_bytes <= max(2 * total, SMALL_BYTES) and total + changes.size_bytes <= options.object_bytes
        if run and not (fits and changes.last.index + 1 == run[-1].first):
            if len(run) >= MERGED:
                yield run[::-1]
            run, total = [], 0
        run.append(changes)
        total += changes.size_bytes
    if len(run) >= MERGED:
        yield run[::-1]
