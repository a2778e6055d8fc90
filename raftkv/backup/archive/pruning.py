"""Deleting whole timelines. A cluster's retention covers only its own, so earlier ones stay until they are pruned.

No wall clock is used: whether a cluster still writes to a timeline is found out by watching it. All functions block.
"""

import time
from collections.abc import Callable, Collection
from itertools import batched
from typing import NamedTuple

from raftkv.backup.archive.block_codec import checked_blocks
from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.catalog import Catalog, Timeline
from raftkv.backup.archive.errors import ArchiveError, Damaged, ObjectMissing
from raftkv.backup.archive.manifests import (
    Manifests,
    describe_writer,
    read_manifests,
    replacements_of,
    stopped_after_seconds,
)
from raftkv.backup.archive.names import DAMAGED, LABEL, BaseBackup, ManifestName
from raftkv.backup.archive.replay import Progress, no_progress
from raftkv.backup.archive.revisions import preserve_highest_revision

LISTINGS_PER_WATCH = 10
BATCH_OBJECTS = 1000
"""Maximum objects deleted at once, which is the limit of one request to S3."""


class PrunePlan(NamedTuple):
    """The timelines that a pruning deletes and keeps, according to one listing."""

    deleted: list[Timeline]
    kept: list[Timeline]
    catalog: Catalog
    manifests: Manifests
    watch_seconds: float
    """Time for which the timelines to delete must stay unchanged; 0: their clusters are known to have stopped."""


class Pruning:
    """One pruning of an archive: `plan`, then `confirm`, then `delete`. Only the last step changes anything."""

    def __init__(
        self, bucket: Bucket, named: Collection[str] = (), *, force: bool = False, progress: Progress = no_progress
    ) -> None:
        """Prepare a pruning.

        Args:
            named: the IDs of the timelines to delete; none: those that a restorable timeline has superseded.
            force: whether the last restorable timeline may be deleted, or the successor of one that is kept.
            progress: called with the current stage, its processed bytes and its total bytes.
        """
        self._bucket = bucket
        self._named = named
        self._force = force
        self._progress = progress
        self._intact: dict[BaseBackup, bool] = {}
        """The result for each base backup that was read."""

    def plan(self) -> PrunePlan:
        """List the archive, and choose what to delete.

        Raises:
            ArchiveError: no named timeline exists, the deletion needs `force`, or the archive fails.
        """
        url, listing = self._bucket.url, self._bucket.list()
        if LABEL not in listing:
            raise ArchiveError(
                f"{url} is not an archive: check the URL, or repair its label with `raftctl backup init`"
            )
        catalog = Catalog(listing)
        timelines = [*catalog.timelines.values()]
        manifests = read_manifests(self._bucket, catalog.timelines)
        successors = {old.id: [new for new in timelines if _supersedes(new, old, manifests)] for old in timelines}
        chosen = self._named or [one for one, later in successors.items() if any(map(self._is_restorable, later))]
        deleted = [one for one in timelines if one.id in chosen]
        kept = [one for one in timelines if one.id not in chosen]
        # Some of the named timelines may be missing, because an interrupted run has deleted them.
        if chosen and not deleted:
            raise ArchiveError(
                f"{url} has no timeline {' or '.join(chosen)}: `raftctl backup list` shows those that it has"
            )
        # A cluster that has restarted on an empty volume has a restorable timeline too, which replaces no data.
        left = [one for one in kept if one.keys] if any(one.keys for one in deleted) else kept
        if not self._force and any(one.base_backups for one in deleted) and not any(map(self._is_restorable, left)):
            raise ArchiveError(
                f"nothing could be restored from {url} without timeline {' and '.join(one.id for one in deleted)}: "
                "wait until another timeline has keys and an intact base backup, or delete the last backup with --force"
            )
        if not self._force:
            _check_successors_stay({one.id for one in kept}, manifests)
        seconds = max((_watch_seconds(one, successors[one.id], manifests) for one in deleted), default=0.0)
        return PrunePlan(deleted, kept, catalog, manifests, seconds)

    def confirm(self, plan: PrunePlan, sleep: Callable[[float], object] = time.sleep) -> PrunePlan:
        """Watch the timelines to delete for `plan.watch_seconds`, and return the plan according to a new listing.

        Raises:
            ArchiveError: a cluster writes to one of them, the plan no longer holds, or the archive fails.
        """
        for _ in range(LISTINGS_PER_WATCH if plan.watch_seconds else 0):
            sleep(plan.watch_seconds / LISTINGS_PER_WATCH)
            for before in plan.deleted:
                self._require_unchanged(before, Catalog.read(self._bucket, before.id).timeline(before.id), plan)
        current = self.plan()
        if [one.id for one in current.deleted] != [one.id for one in plan.deleted]:
            raise ArchiveError(f"{self._bucket.url} has changed meanwhile, so nothing was deleted: try again")
        for before, now in zip(plan.deleted, current.deleted, strict=True):
            self._require_unchanged(before, now, plan)
        return current

    def delete(self, plan: PrunePlan) -> None:
        """Delete the timelines of a confirmed plan. The records of restores belong to no timeline, and stay.

        Raises:
            ArchiveError: the archive fails. Another pruning deletes the rest.
        """
        preserve_highest_revision(self._bucket, plan.catalog, [one.id for one in plan.deleted])
        done, total = 0, sum(sum(one.sizes.values()) for one in plan.deleted)
        for timeline in plan.deleted:
            for names in _deletion_order(timeline):
                for batch in batched(names, BATCH_OBJECTS):
                    self._bucket.delete(batch)
                    done += sum(timeline.sizes[name] for name in batch)
                    self._progress("deleting", done, total)

    def _require_unchanged(self, before: Timeline, now: Timeline, plan: PrunePlan) -> None:
        # An operator's verification also adds a verdict, so only the other objects prove that a cluster runs.
        if now.sizes.keys() - before.sizes.keys() - {one.name for one in now.verdicts}:
            raise ArchiveError(
                f"timeline {now.id} still grows, so nothing was deleted: stop "
                f"{describe_writer(plan.manifests.get(now.id))}, or give it another --backup-url"
            )

    def _is_restorable(self, timeline: Timeline) -> bool:
        """Return whether a timeline has a base backup with the right checksums, from which no replay has failed."""
        failed = {one.base for one in timeline.verdicts if not one.verified}
        bases = [base for base in timeline.intact().base_backups if base.point.index not in failed]
        return any(map(self._is_intact, reversed(bases)))

    def _is_intact(self, base: BaseBackup) -> bool:
        if base not in self._intact:
            try:
                for part, name in enumerate(base.names, 1):
                    checked_blocks(name, self._bucket.get(name))
                    self._progress("checking what is kept", base.size_bytes * part // base.parts, base.size_bytes)
                self._intact[base] = True
            except Damaged, ObjectMissing:
                self._intact[base] = False
        return self._intact[base]


def _check_successors_stay(kept: set[str], manifests: Manifests) -> None:
    """Raise ArchiveError if a timeline would be kept without its latest successor, whose cluster may only be down."""
    for old in sorted(kept):
        for new in replacements_of(old, manifests):
            if kept.isdisjoint([new, *replacements_of(new, manifests)]):
                raise ArchiveError(
                    f"timeline {new} has replaced {old}, so it may be the backup of the current cluster: check that "
                    "with `raftctl backup list`. If it is only left from a drill or a mistake, add --force"
                )


def _deletion_order(timeline: Timeline) -> list[list[str]]:
    """Return the names of a timeline's objects in groups, each of which must be gone before the next is deleted.

    Base backups go before the changes, oldest first, so that an interruption never leaves what looks like a complete
    history with an earlier end. The manifest goes last, because the next run needs it.
    """
    return [
        *(base.names for base in timeline.base_backups),
        *timeline.partial.values(),
        [one.name for one in timeline.changes],
        [one.name for one in timeline.verdicts] + [name for name in timeline.sizes if name.endswith(DAMAGED)],
        [*timeline.sizes.keys() & {ManifestName(timeline.id).name}],
    ]


def _supersedes(new: Timeline, old: Timeline, manifests: Manifests) -> bool:
    return new.id in manifests and old.end.index <= manifests[new.id].supersedes.get(old.id, -1)


def _watch_seconds(timeline: Timeline, successors: list[Timeline], manifests: Manifests) -> float:
    seconds = stopped_after_seconds(timeline.id, manifests)
    # The timeline has not grown since a successor began, whose base backups show how much time has elapsed since.
    for bases in (one.base_backups for one in successors):
        if bases and bases[-1].elapsed_ms - bases[0].elapsed_ms > seconds * 1000:
            return 0.0
    return seconds
