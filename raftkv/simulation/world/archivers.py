"""The continuous backup of a simulated cluster: the production archiver on every member, with small limits."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

from raftkv.backup.archive import ArchiveError, BlockDecoder, BlockEncoder, Catalog
from raftkv.backup.archive.catalog import Timeline
from raftkv.backup.archive.names import PROBE
from raftkv.backup.archive.verifying import Verification
from raftkv.backup.archiver import ArchiveContext, ArchiveEnvironment, ArchiveOptions, Archiver, Problem
from raftkv.backup.archiver.status import ArchiveStatus, Checked
from raftkv.load.memory import unlimited_budget
from raftkv.replica.replica import Replica
from raftkv.replica.runtime.background import in_thread
from raftkv.replica.state.changes import EntryChanges
from raftkv.simulation.options import generator
from raftkv.simulation.world.bucket import FAST_CALL_SECONDS, BucketThread, FaultyBucket, MemberBucket
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.simulation.world.foreign_writers import UnrelatedCluster
from raftkv.simulation.world.machine import Process
from raftkv.simulation.world.scheduler import SECOND, Scheduler
from raftkv.simulation.world.threads import SimulatedThread
from raftkv.simulation.world.wall_clocks import WallClocks
from raftkv.store.engine import StoreDamaged

DIRECTORY = "/simulation/restored"
AMPLE_BYTES = 64 << 20
"""A limit for the backlog that is so high that no run reaches it."""
CHOICES: dict[str, tuple[Any, ...]] = {
    "retention_seconds": (6.0, 6.0, 10.0, 3600.0),
    "upload_seconds": (0.2, 0.5),
    "check_seconds": (3.0, 8.0),
    "check_bytes_per_second": (32 << 20,),
    "access_seconds": (2.0, 15.0),
    "marker_seconds": (0.5, 1.0),
    "idle_seconds": (1.5, 4.0),
    "hash_seconds": (0.5, 3.0),
    "hash_pause": (10.0, 1000.0),
    "maintenance_seconds": (1.0, 4.0),
    "base_backup_seconds": (3.0, 3600.0),
    "base_backup_after_bytes": (1000, 1 << 20),
    "backlog_bytes": (8 << 10, 40 << 10, AMPLE_BYTES, AMPLE_BYTES, AMPLE_BYTES),
    "object_bytes": (4 << 10, 32 << 10, 1 << 20),
    "block_bytes": (300, 1 << 20),
}
"""The options of the archivers, and their equally probable values."""
VERIFYING = 0.8
"""Share of the runs whose leaders verify the archive. The others only have checksums, as with an encrypted archive."""


class Proof(NamedTuple):
    """A verification that has matched a hash."""

    timeline: str
    listed_at: int
    """Time (ns) of the listing from which it has worked."""


class Stamp(NamedTuple):
    """When a leader applied an entry (Unix microseconds)."""

    true_us: int
    shown_us: int
    """The time on the leader's wall clock."""


@dataclass(slots=True)
class ArchivingMember:
    """The archiver of one replica, and what the simulation has observed of it."""

    number: int
    archiver: Archiver
    bucket: MemberBucket
    applied: range = range(0)
    """Indexes of the entries that it has applied since it started, or last installed a snapshot."""
    stamps: dict[int, Stamp] = field(default_factory=dict)
    """The entries that it has applied as the leader, by index."""
    voters: set[int] = field(default_factory=set)
    """The numbers of voters that it has led."""


class _ObservedStatus(ArchiveStatus):
    """An `ArchiveStatus` that fails the run on errors that no fault can cause.

    A real archiver would only log such errors and retry, which would hide the bug.
    """

    def __init__(self, fail: Callable[[str], None]) -> None:
        super().__init__()
        self._fail = fail

    def fail(self, kind: Problem, error: Exception) -> None:
        if not isinstance(error, (ArchiveError, StoreDamaged, OSError)):
            self._fail(f"I40: an archiver has raised {error!r}")
        super().fail(kind, error)


class Archivers:
    """One archive, and the archivers that write to it."""

    def __init__(self, seed: int, scheduler: Scheduler, committed_at: list[int], fail: Callable[[str], None]) -> None:
        """Draw the options of the archivers, and create an empty archive.

        Args:
            committed_at: the commit time (ns) of each entry, in a list that grows during the run.
            fail: ends the run with a violation.
        """
        self.options = ArchiveOptions(
            **{name: generator(seed, f"archive/{name}").choice(values) for name, values in CHOICES.items()}
        )
        self._rng = generator(seed, "archive")
        self.verifies = self._rng.random() < VERIFYING
        self.clocks = WallClocks(seed, scheduler)
        self.bucket = FaultyBucket(scheduler, self._rng, self._check_deletion)
        self.unrelated = UnrelatedCluster(self.bucket, scheduler, self.clocks, generator(seed, "unrelated-cluster"))
        self.has_copy = False
        """Whether a copy of the cluster has written to its timeline."""
        self.members: dict[Replica, ArchivingMember] = {}
        """The archiver of each replica, including replicas that have stopped."""
        self.proofs: dict[Checked, Proof] = {}
        """The successful verifications, by the restore point that a member may then report."""
        self.expired_at = -1
        """Time (ns) at which a base backup or a restore point last expired; -1: never."""
        self.expirations = 0
        self.calm_index = 0
        """Index of the last entry that was committed when the faults ended."""
        self._scheduler = scheduler
        self._committed_at = committed_at
        self._fail = fail
        self._closers: list[Callable[[], None]] = []
        self.stopped = False

    def attach(self, process: Process) -> None:
        """Start the archiver of a process whose replica has not applied anything yet. Runs in its event loop."""
        if self.stopped:
            return
        # The monotonic clock does not take the rate of the event loop's. A real one is slewed with the wall clock.
        booted = self._rng.uniform(-1e5, 0)
        verify = partial(self._verify, process.number, BucketThread(self.bucket, process.loop, self._rng))
        environment = ArchiveEnvironment(
            upload_thread=BucketThread(self.bucket, process.loop, self._rng).run,
            maintenance_thread=BucketThread(self.bucket, process.loop, self._rng).run,
            proof_thread=BucketThread(self.bucket, process.loop, self._rng).run,
            store_thread=SimulatedThread(process.machine, process.loop, "archive", lambda _: None).run,
            now_us=partial(self.clocks.now_us, process.number),
            monotonic=lambda: self._scheduler.now / SECOND - booted,
            verify=verify if self.verifies else None,
            rng=self._rng,
            # Only `backlog_bytes` bounds the backlog, so that the checks know when a gap is excused.
            memory=unlimited_budget(),
        )
        replica, source = process.replica, process.replica.components.archive_source
        bucket, status = MemberBucket(self.bucket, self._scheduler, self._fail), _ObservedStatus(self._fail)
        archiver = Archiver(ArchiveContext(source, bucket, BlockEncoder(), self.options, environment, status))
        self.members[replica] = ArchivingMember(process.number, archiver, bucket)
        archiver.start()
        source.subscribe(partial(self._note_entry, replica))
        self._closers.append(partial(process.loop.run_in, close_archiver, process, archiver))
        replica.fail_stop.subscribe(partial(close_archiver, process, archiver))

    def calm(self) -> None:
        """End the faults of the archive. Damaged objects, wrong clocks and other writers stay."""
        self.bucket.calm(FAST_CALL_SECONDS)
        self.calm_index = len(self._committed_at)

    def stop(self) -> None:
        """End the backup for good, so that it adds no more entries."""
        self.stopped, self.unrelated.until = True, 0.0
        for close in self._closers:
            close()

    async def _verify(self, number: int, thread: BucketThread, timeline: str, since: int) -> None:
        """Verify a timeline in two jobs, so that the leader may merge and delete objects after they were listed."""

        def read() -> tuple[Timeline, int]:
            return Catalog.read(self.bucket, timeline).timeline(timeline), self.bucket.listed_at

        def replay(objects: Timeline, listed_at: int) -> None:
            now_us = self.clocks.now_us(number)
            point = Verification(self.bucket, BlockDecoder(), objects, FaultyDisk(), DIRECTORY).run(since, now_us).point
            if point is not None:
                self.proofs[Checked(point.index, point.revision, now_us)] = Proof(timeline, listed_at)

        await in_thread(thread.run, partial(replay, *await in_thread(thread.run, read)))

    def _note_entry(self, replica: Replica, changes: EntryChanges) -> None:
        member, index = self.members[replica], changes.applied_index
        member.applied = range(member.applied.start if member.applied.stop == index else index, index + 1)
        if replica.components.archive_source.leads(changes.term):
            member.stamps[index] = Stamp(self.clocks.true_us(), self.clocks.now_us(member.number))
            member.voters.update(len(one.conf_state.voters) for one in (replica.node, replica.state.membership))

    def _check_deletion(self, names: list[str]) -> None:
        """Check that a deletion leaves a checked base backup, and every state of the retention period (I39)."""
        if names == [PROBE]:
            return
        bucket, sound = self.bucket, self.bucket.sound()
        # A member may discard an upload that seemed to fail. It may also rely on an object that it has checked, even if
        # that was damaged afterwards, until it has seen the damage.
        before, after = sound - (bucket.unacknowledged - bucket.checked), (sound | bucket.checked).difference(names)
        lost = max(restorable(before) - restorable(after), default=0)
        horizon = self._scheduler.now - (self.options.retention_seconds - 0.002) * SECOND
        if lost and (lost >= len(self._committed_at) or self._committed_at[lost] > horizon):
            self._fail(f"I39: after a deletion, entry {lost} cannot be restored, although it has not expired")
        if lost or any("-base-" in name for name in names):
            self.expired_at = self._scheduler.now
            self.expirations += bool(lost)
            if restorable(bucket.checked) and not restorable(bucket.checked.difference(names)):
                self._fail("I39: the last base backup that was checked is deleted")


def restorable(names: Iterable[str]) -> set[int]:
    """Return the indexes of the entries after which the state can be restored from the objects with these names."""
    spans = Catalog(dict.fromkeys(names, 1)).spans
    return {index for span in spans for index in range(span.first.index, span.last.index + 1)}


def close_archiver(process: Process, archiver: Archiver) -> None:
    """Begin to close the archiver of a process, without a last upload."""
    process.loop.create_task(archiver.close(upload=False))
