"""The checks of a run's continuous backup, after the faults.

It resumes by itself (I40), has no gap from an election or a restart (I41), can be restored by time (I47), and reports
exactly the damage and the other writers that exist (I49).
"""

import contextlib
import math
from collections import Counter
from collections.abc import Callable

from raftkv.backup.archive import ArchiveError, BlockDecoder, Catalog, Target
from raftkv.backup.archive.manifests import read_manifests
from raftkv.backup.archive.targets import locate
from raftkv.backup.archiver import ArchiveStatus, Problem
from raftkv.simulation.checks.archive_reports import ArchiveReports
from raftkv.simulation.checks.archive_restores import ArchiveRestores
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import generator
from raftkv.simulation.world.archivers import AMPLE_BYTES, Archivers, restorable
from raftkv.simulation.world.bucket import MemoryBucket
from raftkv.testing.checkers.violation import Violation

CATCH_UP_SECONDS = 60.0
"""Time for each step of the backup's recovery. It is doubled after damage or a wrong clock."""
PATIENT = 0.125
"""Share of those runs that wait until times are resolved again. That may take longer than all the rest of the run."""
COUNTS = ("restores", "verified_restores", "exact_times", "refused_times", "archived_hashes")
"""Statistics of the restores. `archived_hashes` counts the state hashes that the final verification has matched."""
type Goal = Callable[[ArchiveStatus, str], bool]
"""A condition on the status and the timeline of the leader."""


class ArchiveChecks:
    """The checks of a run's continuous backup. They watch the members' reports from their creation on."""

    def __init__(self, cluster: SimulatedCluster, archivers: Archivers) -> None:
        self._cluster = cluster
        self._archivers = archivers
        self._reports = ArchiveReports(cluster, archivers)
        self._counts = Counter(dict.fromkeys(COUNTS, 0))
        self._kept: list[MemoryBucket] = []
        self._index = 0
        """Index of the last entry that was committed when the cluster had recovered."""

    def statistics(self) -> dict[str, int]:
        """Return the backup's statistics. Those that end in `_found` count the runs in which a member reported that."""
        statuses = [member.archiver.status for member in self._archivers.members.values()]
        findings = Problem.DAMAGED, Problem.MISMATCH, Problem.SECOND_WRITER, Problem.CLOCK
        return {
            **self._counts,
            "intact_claims": len(self._reports.intact),
            "base_backups": sum(status.base_backups for status in statuses),
            "archive_expirations": self._archivers.expirations,
            "archive_gaps": sum(status.gaps for status in statuses),
            "archive_failures": sum(status.failures for status in statuses),
            **{f"archive_{kind}_found": int(kind in self._reports.problems) for kind in findings},
        }

    def keep(self) -> None:
        """Save a copy of the archive for `check_restores`."""
        self._kept.append(self._archivers.bucket.copy())

    def run(self) -> None:
        """Check that the backup of a cluster that has recovered does so too, and then `check_restores`.

        Raises:
            Violation: a check fails.
        """
        cluster = self._cluster
        index = self._index = len(cluster.invariants.committed)
        self._await(self._has_caught_up, f"I40: the backup has not caught up with entry {index}")
        if not cluster.run_until(lambda: not self._needless_gap(index), CATCH_UP_SECONDS, step=0.3):
            raise Violation(f"I41: entries {self._needless_gap(index)} were never archived, although a member had them")
        self._await(self._reports_damage, "I49: a damaged object is neither replaced nor reported")
        self._await(self._reports_other_writer, "I49: another cluster's timeline is not reported")
        self._await(self._is_intact, "I40: the backup is not reported as intact")
        self._await(self._is_verified, "I40: the backup is not verified")
        if not self._has_misled() or generator(cluster.options.seed, "patience").random() < PATIENT:
            self._await(self._resolves_times, "I47: all clocks are right, but recent times are still refused")
        self.check_restores()

    def check_restores(self) -> None:
        """End the backup, and restore from its archive, from the copies of `keep`, and what was reported as verified.

        Raises:
            Violation: a check fails.
        """
        self.keep()
        self._reports.read()
        self._archivers.stop()
        self._cluster.run_for(0.0)
        restores = ArchiveRestores(self._cluster, self._archivers, self._counts)
        for bucket in self._kept:
            restores.check_archive(bucket)
        restores.verify(self._kept[-1])
        for claim in self._reports.verified.values():
            restores.check_claim(claim)

    def _has_misled(self) -> bool:
        """Whether a fault has changed an object or set a clock. The backup then takes longer to trust them again."""
        return self._archivers.bucket.is_damaged or self._archivers.clocks.have_stepped()

    def _await(self, goal: Goal, violation: str) -> None:
        cluster, members = self._cluster, self._archivers.members

        def reached() -> bool:
            if (leader := cluster.leader()) is None:
                return False
            timeline = leader.replica.components.archive_source.marker.timeline
            return goal(members[leader.replica].archiver.status, timeline)

        seconds = CATCH_UP_SECONDS * (2 if self._has_misled() else 1)
        if not cluster.run_until(reached, seconds, step=0.3):
            statuses = [f"  member {one.number}: {members[one.replica].archiver.status}" for one in cluster.serving()]
            raise Violation("\n".join([f"{violation} after {seconds} s", *statuses]))

    def _has_caught_up(self, status: ArchiveStatus, timeline: str) -> bool:
        """Whether undamaged objects lead to a recent entry, and all members report an up-to-date backup."""
        archivers = self._archivers
        if any(archivers.members[process.replica].archiver.age_seconds for process in self._cluster.serving()):
            return False
        names = [name for name in archivers.bucket.sound() if name.startswith(timeline)]
        return max(restorable(names), default=0) >= self._index

    def _reports_damage(self, status: ArchiveStatus, timeline: str) -> bool:
        """Whether the manifest is whole, and every damaged base backup and log segment is recorded and reported."""
        bucket = self._archivers.bucket
        objects = Catalog.read(bucket.contents, timeline).timeline(timeline)
        names = {name for base in objects.base_backups for name in base.names} | {one.name for one in objects.changes}
        damaged = names - bucket.sound()
        reported = not damaged or (damaged <= objects.damaged and Problem.DAMAGED in status.problems)
        return reported and bool(read_manifests(bucket.contents, [timeline]))

    def _reports_other_writer(self, status: ArchiveStatus, timeline: str) -> bool:
        other = self._archivers.unrelated
        if Problem.SECOND_WRITER in status.problems:
            return True
        exists = Catalog.read(self._archivers.bucket.contents, other.timeline).timeline(other.timeline).end.index
        return other.until < math.inf and (not exists or Problem.UNRELATED in status.problems)

    def _is_intact(self, status: ArchiveStatus, timeline: str) -> bool:
        return status.intact is not None and status.intact.entry > self._archivers.calm_index

    def _is_verified(self, status: ArchiveStatus, timeline: str) -> bool:
        archivers = self._archivers
        return not archivers.verifies or (status.verified is not None and status.verified.entry > archivers.calm_index)

    def _resolves_times(self, status: ArchiveStatus, timeline: str) -> bool:
        """Whether the moment before the last archived entry can be restored, unless a clock is still wrong."""
        bucket, clocks = self._archivers.bucket.contents, self._archivers.clocks
        catalog = Catalog.read(bucket, timeline)
        for newest in catalog.timeline(timeline).changes[-1:]:
            with contextlib.suppress(ArchiveError):
                locate(bucket, BlockDecoder(), catalog, Target(time_us=newest.last.time_us - 1), clocks.true_us())
                return True
        return not clocks.are_right()

    def _needless_gap(self, end: int) -> list[int]:
        """Return the entries up to `end` that were never uploaded, although a running member had them."""
        archivers = self._archivers
        if archivers.bucket.has_failed or archivers.bucket.is_damaged or archivers.options.backlog_bytes < AMPLE_BYTES:
            return []
        applied = [archivers.members[process.replica].applied for process in self._cluster.serving()]
        kept_from = min((indexes.start for indexes in applied if end in indexes), default=end + 1)
        missing: set[int] = set()
        for timeline in Catalog(dict.fromkeys(archivers.bucket.stored, 0)).timelines.values():
            missing.update(range(max(kept_from, timeline.base_backups[0].point.index + 1), end + 1))
            for changes in timeline.changes:
                missing.difference_update(range(changes.first, changes.last.index + 1))
        return sorted(missing)
