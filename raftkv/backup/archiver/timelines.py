"""The leader's timeline among the others of an archive: its manifest, and the report of other writers."""

import math
from collections import Counter

from raftkv.backup.archive.catalog import Catalog, Timeline
from raftkv.backup.archive.errors import ArchiveError
from raftkv.backup.archive.manifests import read_manifests, replacements_of, root_of, write_message
from raftkv.backup.archive.names import ManifestName
from raftkv.backup.archive.targets import describe_timeline
from raftkv.backup.archiver.context import ArchiveContext
from raftkv.backup.archiver.status import Problem
from raftkv.pb.archive_pb2 import TimelineManifest
from raftkv.system import quoting

PAGE_OBJECTS, ROUNDS_PER_SURVEY = 1000, 10
"""S3 lists 1,000 objects in one request. If other timelines have more, only every tenth round lists them too."""
READ_ATTEMPTS = 4
"""Failed reads after which the manifest of another timeline counts as lost."""
SILENCES = 3
"""Number of its longest pauses for which another writer must be silent, before it is no longer reported."""


class TimelineSurvey:
    """Lists the archive for the rounds of one leader. Its methods block, and belong in the maintenance thread."""

    def __init__(self, context: ArchiveContext) -> None:
        self._context = context
        self._marker = context.source.marker
        self._manifests: dict[str, TimelineManifest] = {}
        self._failed_reads: Counter[str] = Counter()
        self._others: dict[str, Timeline] = {}
        self._ends: dict[str, int] | None = None
        """The highest index that was seen of each other timeline; None before the first listing."""
        self._grew_at: dict[str, float] = {}
        """When each other timeline was last seen to grow (monotonic seconds)."""
        self._surveyed_at = 0.0
        self._rounds = 0

    def read(self, members: list[str]) -> Timeline:
        """Return the objects of the leader's timeline, and bring its manifest up to date with the names `members`.

        Raises:
            ArchiveError: the archive fails.
        """
        bucket, own = self._context.bucket, self._marker.timeline
        small = sum(len(one.sizes) for one in self._others.values()) < PAGE_OBJECTS
        whole = small or self._rounds % ROUNDS_PER_SURVEY == 0
        catalog = Catalog.read(bucket, "" if whole else own)
        if whole:
            self._survey({one.id: one for one in catalog.timelines.values() if one.id != own and one.end.index})
        self._update_manifest(members, is_new=not catalog.timeline(own).base_backups)
        self._rounds += 1
        return catalog.timeline(own)

    def _survey(self, others: dict[str, Timeline]) -> None:
        for timeline in others:
            if timeline not in self._manifests:
                self._read_other_manifest(timeline)
        self._others, self._surveyed_at = others, self._context.environment.monotonic()
        if self._ends is None:
            self._ends = {one.id: one.end.index for one in others.values()}
        for one in others.values():
            if one.end.index > self._ends.get(one.id, 0):
                self._ends[one.id], self._grew_at[one.id] = one.end.index, self._surveyed_at

    def _read_other_manifest(self, timeline: str) -> None:
        try:
            self._manifests |= read_manifests(self._context.bucket, [timeline])
        except ArchiveError:
            # The other cluster's files may never be readable for this one, which must still take base backups.
            self._failed_reads[timeline] += 1
            if self._failed_reads[timeline] < READ_ATTEMPTS:
                raise

    def _update_manifest(self, members: list[str], *, is_new: bool) -> None:
        context, own, ancestry = self._context, self._marker.timeline, self._marker.ancestry
        stored = read_manifests(context.bucket, [own]).get(own)
        known = self._manifests.get(own) if stored is None else stored
        supersedes = self._superseded(is_new=is_new) if known is None else dict(known.supersedes)
        manifest = self._manifests[own] = TimelineManifest(
            cluster_id=context.source.cluster_id,
            members=members,
            ancestry=ancestry if ancestry.parent else None,
            supersedes=supersedes,
            silence_ms=math.ceil(context.options.silence_seconds * 1000),
        )
        if manifest != stored:
            write_message(context.bucket, ManifestName(own).name, manifest)

    def _superseded(self, *, is_new: bool) -> dict[str, int]:
        """Return the field `supersedes` for a timeline without a manifest. `is_new`: it has no base backup either."""
        ancestry, manifests = self._marker.ancestry, self._manifests
        # Forcing the remains of a replaced cluster to start is no decision against its successor.
        takes_over = ancestry.restored and not (ancestry.forced and replacements_of(ancestry.parent, manifests))
        ends = {ancestry.parent: 0} if takes_over and ancestry.parent else {}
        # If the manifest was lost, others may have grown since. A replaced timeline looks new once it has been pruned.
        if takes_over and is_new and not replacements_of(self._marker.timeline, manifests):
            for one in self._others.values():
                if root_of(one.id, manifests) == ancestry.root:
                    ends[one.id] = one.end.index
                elif not ancestry.parent:
                    # A snapshot file may come from any timeline.
                    ends[one.id] = 0
        # Include what those have replaced, because their manifests may be pruned before an old site returns.
        earlier = [old for one in (ancestry.parent, *ends) if one in manifests for old in manifests[one].supersedes]
        return dict.fromkeys(earlier, 0) | ends

    def problems(self) -> dict[Problem, str | None]:
        """Return the message for each problem with other timelines, or None if the last listing has shown none."""
        url, supersedes = self._context.bucket.url, self._manifests[self._marker.timeline].supersedes
        growing = [one for one in self._others.values() if self._grows(one.id)]
        rivals = [one for one in self._others.values() if one.end.index > supersedes.get(one.id, 0)]
        replacements = replacements_of(self._marker.timeline, self._manifests)
        found: dict[Problem, str | None] = dict.fromkeys((Problem.REPLACED, Problem.SECOND_WRITER, Problem.UNRELATED))
        if successors := [one for one in self._others.values() if one.id in replacements]:
            found[Problem.REPLACED] = (
                "critical: this cluster was replaced. A restore or a forced start has begun "
                f"{self._describe(successors)} in {url}, and writes to this cluster do not reach it. Move the clients "
                "there, stop these members, and keep their data. If this cluster is meant to run, give it another "
                "--backup-url"
            )
        elif growing:
            found[Problem.SECOND_WRITER] = (
                f"another cluster writes to {url}: {self._describe(growing)}. Give each cluster its own --backup-url"
            )
        elif rivals:
            message = (
                f"{url} has a history that this cluster does not continue: {self._describe(rivals)}. If this cluster "
                "has lost that data, restore it with --restore-from"
            )
            # A timeline without a manifest may be that of a successor.
            if known := [one.id for one in rivals if one.id in self._manifests]:
                prune = quoting.command("raftctl", "backup", "prune", url, "--timeline", known[0])
                message += f". If nobody needs it, delete it with `{prune}`"
            found[Problem.UNRELATED] = message
        return found

    def _grows(self, timeline: str) -> bool:
        silence_seconds = self._manifests.get(timeline, TimelineManifest()).silence_ms / 1000
        return self._surveyed_at - self._grew_at.get(timeline, -math.inf) <= SILENCES * silence_seconds

    def _describe(self, timelines: list[Timeline]) -> str:
        return " and ".join(f"timeline {one.id} ({describe_timeline(one, self._manifests)})" for one in timelines)
