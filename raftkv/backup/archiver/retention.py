"""The policy for an archive's maintenance: when a base backup is due, which objects expire, and which are merged.

An object is deleted only because of others that a listing shows, never because it does not show one. So a stale or
incomplete listing deletes less, not more.
"""

from collections.abc import Collection, Iterable, Iterator
from itertools import pairwise
from typing import NamedTuple

from raftkv.backup.archive.catalog import Timeline
from raftkv.backup.archive.names import DAMAGED, MICROSECONDS, ArchiveSegment, BaseBackup
from raftkv.backup.archiver.options import ArchiveOptions

CHANGES_PER_BASE_BACKUP = 4
"""Size of the changes, relative to the last base backup, after which the next is due. This bounds a restore's work."""
MAX_DOUBLINGS = 6
"""Number of times that the pause between failing base backups doubles. It begins with one round of maintenance."""
MERGED = 4
"""Minimum number of log segments in one merge."""
SMALL_BYTES = 64 << 10
"""Size of an object that is always worth merging."""


class Ages(NamedTuple):
    """An age by each of the clocks of `Now`."""

    wall_seconds: float
    elapsed_seconds: float


class Now(NamedTuple):
    """The current time by two independent clocks."""

    time_us: int
    """The wall clock (Unix microseconds), which may be wrong by any amount."""
    elapsed_ms: int
    """Time for which leaders have archived the timeline, by their monotonic clocks. It omits outages."""

    def ages(self, base: BaseBackup) -> Ages:
        """Return the age of a base backup in seconds, by each clock."""
        return Ages((self.time_us - base.point.time_us) / MICROSECONDS, (self.elapsed_ms - base.elapsed_ms) / 1000)


def base_backup_is_due(timeline: Timeline, now: Now, options: ArchiveOptions) -> bool:
    """Return whether the newest base backup is old by either clock, far in the future, or far behind the changes."""
    newest = timeline.base_backups[-1]
    since_bytes = sum(one.size_bytes for one in timeline.changes if one.last.index > newest.point.index)
    old = max(map(abs, now.ages(newest))) >= options.base_interval_seconds
    return old or since_bytes >= max(options.base_backup_after_bytes, CHANGES_PER_BASE_BACKUP * newest.size_bytes)


def has_failed(base: BaseBackup, timeline: Timeline) -> bool:
    """Return whether a base backup is damaged, or a replay from it has failed."""
    refuted = any(one.base == base.point.index and not one.verified for one in timeline.verdicts)
    return refuted or not timeline.damaged.isdisjoint(base.names)


def needs_replacement(timeline: Timeline) -> bool:
    """Return whether the newest base backup has failed, or any verification has failed since it was taken."""
    newest = timeline.base_backups[-1]
    since = any(one.point.index > newest.point.index and not one.verified for one in timeline.verdicts[-1:])
    return since or has_failed(newest, timeline)


def backs_off(timeline: Timeline, now: Now, options: ArchiveOptions) -> bool:
    """Return whether the next base backup has to wait, because a failure has followed each of the last ones.

    Storage that damages every object would otherwise be sent one base backup after another.
    """
    failures = [one.last.index for one in timeline.changes if one.name in timeline.damaged]
    failures += [one.point.index for one in timeline.verdicts if not one.verified]
    in_vain, end = 0, timeline.end.index
    for base in reversed(timeline.base_backups[-MAX_DOUBLINGS - 2 :]):
        if not (has_failed(base, timeline) or any(base.point.index < index <= end for index in failures)):
            break
        in_vain, end = in_vain + 1, base.point.index
    if in_vain < 2:
        return False
    return now.ages(timeline.base_backups[-1]).elapsed_seconds < options.round_seconds * (1 << (in_vain - 2))


def horizon(bases: Iterable[BaseBackup], now: Now, options: ArchiveOptions) -> int:
    """Return the index of the newest base backup that is older than the retention by both clocks; 0: there is none."""
    return max((base.point.index for base in bases if min(now.ages(base)) >= options.retention_seconds), default=0)


def expired(timeline: Timeline, checked: Collection[BaseBackup], now: Now, options: ArchiveOptions) -> list[str]:
    """Return the names of the objects that are no longer needed, in the order in which to delete them.

    An object expires only if a later base backup has been checked, and is older than the retention by both clocks. The
    objects that were last verified stay too, because a newer base backup may be encrypted for a key that nobody has.
    Damaged ones among them expire as usual.

    Args:
        checked: the base backups that have been read back with the right checksums.
        options: the retention.
    """
    oldest = horizon((base for base in checked if not has_failed(base, timeline)), now, options)
    proofs = [one for one in timeline.verdicts if one.verified]
    proven = range(proofs[-1].base, proofs[-1].point.index + 1) if proofs else range(0)
    names = [one.name for one in proofs[:-1]]
    names += [one.name for one in timeline.verdicts[:-1] if not one.verified and one.point.index < oldest]
    names += [name for name in timeline.sizes if name.removesuffix(DAMAGED) not in timeline.sizes]
    for base, parts in ({base: base.names for base in timeline.base_backups} | timeline.partial).items():
        kept = base.point.index in proven[:1] and timeline.damaged.isdisjoint(parts)
        if base.point.index < oldest and not kept:
            names += parts
    # Delete the newest first, so that an interruption leaves no gap.
    for changes in reversed(timeline.changes):
        verified = changes.first < proven.stop and changes.last.index > proven.start
        if changes.last.index < oldest and (not verified or changes.name in timeline.damaged):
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
        if (part.last, part.epoch_us) == (whole.last, whole.epoch_us) and part.first > whole.first:
            left = [part.name]
            while (before := by_end.get(part.first - 1)) is not None and before.first >= whole.first:
                if before.epoch_us != whole.epoch_us:
                    break
                part = before
                left.append(part.name)
            names += reversed(left)
    return names


def merges(timeline: Timeline, options: ArchiveOptions) -> Iterator[list[ArchiveSegment]]:
    """Yield the runs of adjacent changes of one clock epoch that should become one object each, newest first.

    An object is merged only if that makes it grow by half, so it is rewritten a logarithmic number of times. No run
    crosses a change of the recipients, because a restore from the next base backup would then need the old key too.
    """
    new_keys = [new.point.index for old, new in pairwise(timeline.base_backups) if old.fingerprint != new.fingerprint]
    run: list[ArchiveSegment] = []
    total = 0
    for changes in reversed(timeline.changes):
        fits = changes.size_bytes <= max(2 * total, SMALL_BYTES) and total + changes.size_bytes <= options.object_bytes
        if run and any(changes.last.index <= index < run[-1].last.index for index in new_keys):
            fits = False
        if run and not (fits and (changes.last.index + 1, changes.epoch_us) == (run[-1].first, run[-1].epoch_us)):
            if len(run) >= MERGED:
                yield run[::-1]
            run, total = [], 0
        run.append(changes)
        total += changes.size_bytes
    if len(run) >= MERGED:
        yield run[::-1]
