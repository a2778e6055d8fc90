"""Checks that the archive catches up (I40), has no needless gap (I41), and restores what the log says (I38)."""

import contextlib
from collections.abc import Iterator
from itertools import pairwise
from typing import NamedTuple

from raftkv.backup.archive import ArchiveError, BlockDecoder, Catalog, Span, Target
from raftkv.backup.archive.replay import Replay, restore
from raftkv.backup.archive.verifying import Verification
from raftkv.pb import rpc_pb2
from raftkv.store.auth import stored_auth
from raftkv.store.lease import LeaseStore
from raftkv.testing.checkers.model import Model
from raftkv.testing.checkers.violation import Violation
from raftkv.tools.simulation.archivers import AMPLE_BYTES, Archivers, restorable
from raftkv.tools.simulation.bucket import MemoryBucket
from raftkv.tools.simulation.cluster import SimulatedCluster
from raftkv.tools.simulation.disk import FaultyDisk
from raftkv.tools.simulation.options import generator
from raftkv.tools.simulation.replay import replay_steps

CATCH_UP_SECONDS = 60.0
REVISIONS, CUTS, TIMES = 3, 4, 0
"""Restores per archive: to any revision, to revisions whose entry has further effects, and to any time."""
DIRECTORY = "/simulation/restored"


class ModelState(NamedTuple):
    """What the model holds besides keys, at some point during or after an entry."""

    entry: int
    revision: int
    compacted: int
    leases: dict[int, list[bytes]]
    roles: list[str]


class ArchiveChecks:
    """The checks of a run's continuous backup, which compare restores from its archive with the committed log."""

    def __init__(self, cluster: SimulatedCluster, archivers: Archivers) -> None:
        self._restores = self._hashes = 0
        self._cluster = cluster
        self._archivers = archivers
        self._rng = generator(cluster.options.seed, "restores")
        self._kept: list[MemoryBucket] = []
        self._model = Model()
        self._states: list[ModelState] = []

    def statistics(self) -> dict[str, int]:
        """Return the backup's statistics. `archived_hashes` counts the state hashes that a replay has verified."""
        statuses = [archiver.status for archiver in self._archivers.archivers.values()]
        return {
            "restores": self._restores,
            "archived_hashes": self._hashes,
            "base_backups": sum(status.base_backups for status in statuses),
            "archive_gaps": sum(status.gaps for status in statuses),
            "archive_failures": sum(status.failures for status in statuses),
        }

    def keep(self) -> None:
        """Save a copy of the archive for `check_restores`. It is what would remain if all members were lost now."""
        self._kept.append(MemoryBucket(dict(self._archivers.bucket.contents.objects)))

    def run(self) -> None:
        """Check that the backup of a cluster that has recovered catches up (I40, I41), and then `check_restores`.

        Raises:
            Violation: a check fails.
        """
        cluster = self._cluster
        index = len(cluster.invariants.committed)
        if not cluster.run_until(lambda: self._has_caught_up(index), CATCH_UP_SECONDS, step=0.3):
            raise Violation(f"I40: the backup has not caught up with entry {index} after {CATCH_UP_SECONDS} s")
        if not cluster.run_until(lambda: not self._needless_gap(index), CATCH_UP_SECONDS, step=0.3):
            raise Violation(f"I41: entries {self._needless_gap(index)} were never archived, although a member had them")
        self.check_restores()

    def check_restores(self) -> None:
        """End the backup, and check the restores from its archive and from the copies that `keep` saved (I38).

        Raises:
            Violation: a check fails.
        """
        self.keep()
        self._archivers.stop()
        self._states = list(_states(self._cluster, self._model))
        for bucket in self._kept:
            try:
                self._check_archive(bucket)
            except ArchiveError as error:
                raise Violation(f"I38: {error}") from error

    def _has_caught_up(self, index: int) -> bool:
        """Whether entry `index` or a later one can be restored, and all members report an up-to-date backup."""
        archivers = self._archivers
        if any(archivers.archivers[process.replica].age_seconds for process in self._cluster.serving()):
            return False
        return max(restorable(archivers.bucket.contents.list()), default=0) >= index

    def _needless_gap(self, end: int) -> list[int]:
        """Return the entries up to `end` that were never uploaded, although a running member had them."""
        archivers = self._archivers
        if archivers.bucket.has_failed or archivers.options.backlog_bytes < AMPLE_BYTES:
            return []
        applied = [archivers.applied.get(process.replica, range(0)) for process in self._cluster.serving()]
        kept_from = min((indexes.start for indexes in applied if end in indexes), default=end + 1)
        missing: set[int] = set()
        for timeline in Catalog(dict.fromkeys(archivers.bucket.stored, 0)).timelines.values():
            missing.update(range(max(kept_from, timeline.base_backups[0].point.index + 1), end + 1))
            for changes in timeline.changes:
                missing.difference_update(range(changes.first, changes.last.index + 1))
        return sorted(missing)

    def _check_archive(self, bucket: MemoryBucket) -> None:
        catalog = Catalog.read(bucket)
        if len(catalog.timelines) > 1 or catalog.foreign:
            raise Violation(f"I38: one history has the timelines {list(catalog.timelines)} and {catalog.foreign}")
        spans = catalog.spans
        for target in self._targets(spans):
            with contextlib.closing(restore(bucket, BlockDecoder(), target, FaultyDisk(), DIRECTORY)) as replay:
                self._compare(replay, target, spans)
            self._restores += 1
        # Skip the verification if a fault may have changed a leader's state. Such a leader archives the wrong state,
        # which it would rightly report.
        if "differing-state" not in self._cluster.options.faults:
            for timeline in catalog.timelines.values():
                self._hashes += Verification(bucket, BlockDecoder(), timeline, FaultyDisk(), DIRECTORY).run(0, 0).hashes

    def _targets(self, spans: list[Span]) -> list[Target]:
        rng = self._rng
        covered = {revision for span in spans for revision in range(span.first.revision, span.last.revision + 1)}
        cuts = {a.revision for a, b in pairwise(self._states) if a.entry == b.entry and a != b}
        revisions: set[int] = set()
        for choices, count in (covered, REVISIONS), (covered & cuts, CUTS):
            revisions.update(rng.sample(sorted(choices), min(count, len(choices))))
        timed = rng.sample(spans, min(TIMES, len(spans)))
        times = [Target(time_us=rng.randint(span.first.time_us, span.last.time_us)) for span in timed]
        return [*(Target(revision=revision) for revision in sorted(revisions)), *times]

    def _compare(self, replay: Replay, target: Target, spans: list[Span]) -> None:
        store, point = replay.store, replay.point
        if target.revision is None:
            matching = [state for state in self._states if state.entry == point.index]
        else:
            end = min(span.last.index for span in spans if span.last.index >= point.index)
            matching = [state for state in self._states if state.revision == target.revision and state.entry <= end]
        if not matching:
            raise Violation(f"I38: the restore of {target} has reached {point}, which the log does not lead to")
        expected = matching[-1]
        if target.offset(point) > 0:
            raise Violation(f"I38: the restore of {target} has reached {point}")
        everything = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")
        kvs = rpc_pb2.RangeResponse.FromString(b"".join(store.range(everything))).kvs
        if list(kvs) != list(self._model.range_at(everything, expected.revision).kvs):
            raise Violation(f"I38: the restore of {target} has other keys than revision {expected.revision}")
        leases = {lease.id: sorted(lease.keys or ()) for lease in LeaseStore(store).leases.values()}
        roles = sorted(stored_auth(store.backend).roles)
        found = ModelState(expected.entry, store.revision, store.compacted_revision, leases, roles)
        if found != expected:
            raise Violation(f"I38: the restore of {target} has {found}; the log says {expected}")


def _states(cluster: SimulatedCluster, model: Model) -> Iterator[ModelState]:
    """Apply the committed entries to a new model, and yield its state after each step."""
    roles: set[str] = set()
    for step in replay_steps(cluster, model):
        if step.HasField("role_add"):
            roles.add(step.role_add.name)
        roles.discard(step.role_delete.role)
        leases = {lease_id: sorted(lease.keys) for lease_id, lease in model.leases.items()}
        yield ModelState(model.index, model.revision, model.compacted, leases, sorted(roles))
