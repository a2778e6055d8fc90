"""Checks of what the members report about their backup, which is read as a monitoring system would read it.

Objects that are reported as intact must be so (I46), and reported problems must exist (I49). Both are judged at once.
A verified restore point must equal the model (I45). It is kept with a copy of the archive, because the model is built
at the end of the run.
"""

from typing import NamedTuple

from raftkv.backup.archive.names import DAMAGED, BaseBackup, parse
from raftkv.backup.archiver.status import Checked, Problem
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.world.archivers import Archivers, ArchivingMember, restorable
from raftkv.simulation.world.bucket import MemoryBucket
from raftkv.simulation.world.wall_clocks import EPOCH_US

SCRAPE_SECONDS = 0.1
ROUNDING_US = 1000
"""Allowance for the rounding of times."""


class VerifiedClaim(NamedTuple):
    """A restore point that a member has reported as verified, and the archive at that time."""

    point: Checked
    timeline: str
    archive: MemoryBucket


class ArchiveReports:
    """Reads the status of every running archiver, until the backup is stopped."""

    def __init__(self, cluster: SimulatedCluster, archivers: Archivers) -> None:
        self._cluster = cluster
        self._archivers = archivers
        self.verified: dict[tuple[int, tuple[str, ...]], VerifiedClaim] = {}
        """The claims to check, by their entry and the base backups from which a restore could start."""
        self.intact: set[Checked] = set()
        """The claims that have been checked."""
        self.problems: set[Problem] = set()
        """The problems that any member has reported."""
        self._seen: set[tuple[Checked, int]] = set()
        self._keep_reading()

    def _keep_reading(self) -> None:
        if not self._archivers.stopped:
            self.read()
            self._cluster.scheduler.after(SCRAPE_SECONDS, self._keep_reading)

    def read(self) -> None:
        """Read all reports now. A false one ends the run with a violation."""
        for process in self._cluster.processes():
            member = self._archivers.members[process.replica]
            status = member.archiver.status
            if status.verified is not None:
                self._keep_verified(status.verified)
            if status.intact is not None and status.intact not in self.intact:
                self.intact.add(status.intact)
                self._check_intact(member, status.intact)
            for kind, message in status.problems.items():
                if kind not in self.problems and not self._has_cause(kind):
                    self._cluster.fail(f"I49: member {process.number} reports what no fault has caused: {message}")
                self.problems.add(kind)

    def _keep_verified(self, point: Checked) -> None:
        archivers, bucket = self._archivers, self._archivers.bucket
        if (point, len(bucket.stored)) in self._seen:
            return
        self._seen.add((point, len(bucket.stored)))
        if (proof := archivers.proofs.get(point)) is None:
            self._cluster.fail(f"I45: entry {point.entry} is reported as verified, but no verification has reached it")
            return
        # A paused leader, or one with a stale listing, still reports a point that a later one has let expire.
        superseded = any(other != point and other.entry >= point.entry for other in archivers.proofs)
        if bucket.damaged_at >= proof.listed_at or (superseded and archivers.expired_at >= proof.listed_at):
            return
        parts = {name: parse(name, 0) for name in bucket.contents.list(f"{proof.timeline}-base-")}
        bases = tuple(
            name for name, one in parts.items() if isinstance(one, BaseBackup) and one.point.index <= point.entry
        )
        # Keep the last archive for which the claim was made. It has been through the most merges and deletions.
        self.verified[point.entry, bases[-1:]] = VerifiedClaim(point, proof.timeline, bucket.copy())

    def _check_intact(self, member: ArchivingMember, point: Checked) -> None:
        """Check that the member has read undamaged objects that lead to the point, no earlier than it says."""
        since_us = point.time_us - max(self._archivers.clocks.errors_us(member.number)) - EPOCH_US - ROUNDING_US
        read = [name for name, at in member.bucket.read_at.items() if at >= since_us * 1000]
        if point.entry not in restorable(read):
            self._cluster.fail(
                f"I46: member {member.number} reports entry {point.entry} as intact, but has not read undamaged "
                "objects that lead to it"
            )

    def _has_cause(self, kind: Problem) -> bool:
        """Return whether a fault so far can explain a problem."""
        archivers, bucket = self._archivers, self._archivers.bucket
        if kind is Problem.DAMAGED and not any(name.endswith(DAMAGED) for name in bucket.stored):
            # A former leader may still let objects expire that its successor, by its own clocks, expects to stay.
            return bucket.is_damaged or (archivers.expirations > 0 and self._cluster.invariants.elections > 1)
        if kind in (Problem.DAMAGED, Problem.MISSING):
            return bucket.is_damaged
        if kind is Problem.MISMATCH:
            return bucket.is_damaged or "differing-state" in self._cluster.options.faults
        if kind in (Problem.SECOND_WRITER, Problem.UNRELATED):
            return archivers.has_copy or bool(bucket.foreign)
        if kind in (Problem.CLOCK, Problem.FUTURE):
            return archivers.clocks.have_stepped()
        return kind not in (Problem.URL, Problem.RECIPIENTS)
