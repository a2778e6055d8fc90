"""The continuous backup of a simulated cluster: the production archiver on every member, with small limits."""

from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from raftkv.backup.archive import ArchiveError, BlockEncoder, Catalog
from raftkv.backup.archive.names import MICROSECONDS
from raftkv.backup.archiver import ArchiveContext, ArchiveEnvironment, ArchiveOptions, Archiver, Problem
from raftkv.backup.archiver.status import ArchiveStatus
from raftkv.replica.replica import Replica
from raftkv.replica.state.changes import EntryChanges
from raftkv.store.engine import StoreDamaged
from raftkv.tools.simulation.bucket import BucketThread, FaultyBucket
from raftkv.tools.simulation.machine import Process
from raftkv.tools.simulation.options import generator
from raftkv.tools.simulation.scheduler import SECOND, Scheduler
from raftkv.tools.simulation.threads import SimulatedThread

T = TypeVar("T")

EPOCH_US = 1_800_000_000 * MICROSECONDS
"""Unix time at which a run begins."""
AMPLE_BYTES = 64 << 20
"""A limit for the backlog that is so high that no run reaches it."""
CHOICES: dict[str, tuple[Any, ...]] = {
    "retention_seconds": (3.0, 8.0, 3600.0, 3600.0),
    "upload_seconds": (0.2, 0.5),
    "marker_seconds": (0.5, 2.0),
    "idle_seconds": (1.5, 4.0),
    "hash_seconds": (0.5, 3.0),
    "maintenance_seconds": (1.0, 4.0),
    "base_backup_seconds": (3.0, 3600.0),
    "base_backup_after_bytes": (1000, 1 << 20),
    "backlog_bytes": (8 << 10, 40 << 10, AMPLE_BYTES, AMPLE_BYTES, AMPLE_BYTES),
    "object_bytes": (4 << 10, 32 << 10, 1 << 20),
    "block_bytes": (300, 1 << 20),
}
"""The options of the archivers, and their equally probable values."""
SKEW_SECONDS = (0.0, 0.2, 2.0)
"""Choices for the largest error of a member's wall clock in a run."""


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
            seed: the seed of the run.
            scheduler: the source of virtual time.
            committed_at: the commit time (ns) of each entry, in a list that grows during the run.
            fail: ends the run with a violation.
        """
        self.options = ArchiveOptions(
            **{name: generator(seed, f"archive/{name}").choice(values) for name, values in CHOICES.items()}
        )
        self._rng = generator(seed, "archive")
        self._skew_seconds = self._rng.choice(SKEW_SECONDS)
        self.bucket = FaultyBucket(scheduler, self._rng, self._check_deletion)
        self.archivers: dict[Replica, Archiver] = {}
        """The archiver of each replica, including replicas that have stopped."""
        self.applied: dict[Replica, range] = {}
        """Indexes of the entries that each replica has applied since it started, or last installed a snapshot."""
        self._scheduler = scheduler
        self._committed_at = committed_at
        self._fail = fail
        self._closers: list[Callable[[], None]] = []
        self._stopped = False

    def attach(self, process: Process) -> None:
        """Start the archiver of a process whose replica has not applied anything yet. Runs in its event loop."""
        if self._stopped:
            return
        start_us = EPOCH_US + int(self._rng.uniform(-1, 1) * self._skew_seconds * MICROSECONDS)
        environment = ArchiveEnvironment(
            upload_thread=BucketThread(self.bucket, process.loop, self._rng).run,
            maintenance_thread=BucketThread(self.bucket, process.loop, self._rng).run,
            store_thread=SimulatedThread(process.machine, process.loop, "archive", lambda _: None).run,
            now_us=lambda: start_us + self._scheduler.now // 1000,
            monotonic=lambda: self._scheduler.now / SECOND,
            rng=self._rng,
        )
        replica, source = process.replica, process.replica.components.archive_source
        status = _ObservedStatus(self._fail)
        context = ArchiveContext(source, self.bucket, BlockEncoder(), self.options, environment, status)
        archiver = self.archivers[replica] = Archiver(context)
        archiver.start()
        source.subscribe(partial(self._note_entry, replica))
        self._closers.append(partial(process.loop.run_in, _close, process, archiver))
        replica.fail_stop.subscribe(partial(_close, process, archiver))

    def stop(self) -> None:
        """End the backup for good, so that it adds no more entries."""
        self._stopped = True
        for close in self._closers:
            close()

    def _note_entry(self, replica: Replica, changes: EntryChanges) -> None:
        index, before = changes.applied_index, self.applied.get(replica, range(0))
        self.applied[replica] = range(before.start if before.stop == index else index, index + 1)

    def _check_deletion(self, before: dict[str, int]) -> None:
        """Check that every state which can no longer be restored had ended before the retention period (I39)."""
        lost = restorable(before) - restorable(self.bucket.contents.list())
        # Allow for the skew twice: one member's clock dated the base backup, and another's judged its age.
        horizon = self._scheduler.now - (self.options.retention_seconds - 2 * self._skew_seconds) * SECOND
        if lost and (max(lost) >= len(self._committed_at) or self._committed_at[max(lost)] > horizon):
            self._fail(f"I39: after a deletion, entry {max(lost)} cannot be restored, although it has not expired")


def restorable(listing: dict[str, int]) -> set[int]:
    """Return the indexes of the entries after which the state can be restored."""
    return {index for span in Catalog(listing).spans for index in range(span.first.index, span.last.index + 1)}


def _close(process: Process, archiver: Archiver) -> None:
    process.loop.create_task(archiver.close(upload=False))
