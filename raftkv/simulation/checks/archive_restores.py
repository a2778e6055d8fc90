"""Restores from copies of the archive, each of which must give the state of the committed log (I38)."""

import contextlib
from collections import Counter
from collections.abc import Iterator
from itertools import pairwise
from typing import NamedTuple

from raftkv.backup.archive import ArchiveError, BlockDecoder, Catalog, Span, Target
from raftkv.backup.archive.catalog import Timeline
from raftkv.backup.archive.replay import Replay, restore
from raftkv.backup.archive.targets import locate
from raftkv.backup.archive.verifying import Verification
from raftkv.pb import rpc_pb2
from raftkv.simulation.checks.archive_reports import ROUNDING_US, VerifiedClaim
from raftkv.simulation.checks.replay import replay_steps
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.invariants.repairs import mark_of
from raftkv.simulation.options import generator
from raftkv.simulation.world.archivers import DIRECTORY, Archivers, ArchivingMember
from raftkv.simulation.world.bucket import MemoryBucket
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.store.auth import stored_auth
from raftkv.store.engine import StoreDamaged
from raftkv.store.lease import LeaseStore
from raftkv.testing.checkers.model import Model
from raftkv.testing.checkers.violation import Violation

REVISIONS, CUTS = 2, 3
"""Restores per archive: to any revision, and to revisions whose entry has further effects."""
TIMES = 12
"""Times that are resolved per archive. One of them is restored."""
STEP_US = 200_000
"""Largest step of a clock that a leader may overlook."""
AGREEMENT_US = 2_000_000
"""Largest difference between clocks that may seem to agree: a second, plus the round trip and overlooked steps."""


class ModelState(NamedTuple):
    """What the model holds besides keys, at some point during or after an entry."""

    entry: int
    revision: int
    compacted: int
    leases: dict[int, list[bytes]]
    roles: list[str]


class ArchiveRestores:
    """The restores at the end of a run. A check that fails raises `Violation`."""

    def __init__(self, cluster: SimulatedCluster, archivers: Archivers, counts: Counter[str]) -> None:
        """Build the model from the committed log. The checks add their statistics to `counts`."""
        self._cluster = cluster
        self._archivers = archivers
        self._counts = counts
        self._rng = generator(cluster.options.seed, "restores")
        self._model = Model()
        self._states = list(_states(cluster, self._model))

    def check_claim(self, claim: VerifiedClaim) -> None:
        """Check that a restore point that was reported as verified equals the model (I45). No fault excuses it."""
        point = claim.point
        try:
            with self._restore(claim.archive, Target(index=point.entry, timeline=claim.timeline)) as replay:
                problem = self._difference(replay, point.revision, point.entry)
                # A state that a majority may share is the cluster's, even if a fault has made it.
                if (mark := mark_of(replay.store.backend)) and not self._cluster.repair_checks.is_contested(mark):
                    problem = "has an item that no entry has written"
        except (ArchiveError, StoreDamaged) as error:
            problem = f"fails: {error}"
        if problem:
            raise Violation(f"I45: entry {point.entry} was reported as verified, but its restore {problem}")
        self._counts["verified_restores"] += 1

    def check_archive(self, bucket: MemoryBucket) -> None:
        """Restore some revisions and times of each timeline.

        A revision gives its state (I38), a time is exact or refused (I47), and other clusters stay apart (I48).
        """
        archivers, catalog = self._archivers, Catalog.read(bucket)
        own, strays = self._own_timelines(catalog), sorted({*catalog.foreign} - archivers.bucket.foreign)
        if strays or (len(own) > 1 and not archivers.has_copy):
            raise Violation(f"I38: one history has the timelines {[one.id for one in own]} and {strays}")
        for timeline in own:
            spans, named = timeline.spans(), timeline.id if len(catalog.timelines) > 1 else None
            for revision in self._revisions(spans):
                self._check_restore(bucket, Target(revision=revision, timeline=named), spans)
            for target in self._resolve_times(bucket, catalog, timeline)[:1]:
                self._check_restore(bucket, target, spans)
        # If the cluster has archived nothing, the other timeline is the only one that can be meant.
        if any(timeline.end.index for timeline in own):
            self._check_choice(bucket, catalog)

    def verify(self, bucket: MemoryBucket) -> None:
        """Verify that a whole archive can be restored (I38), unless a fault has left something to find."""
        if self._archivers.bucket.is_damaged or "differing-state" in self._cluster.options.faults:
            return
        for timeline in self._own_timelines(Catalog.read(bucket)):
            try:
                done = Verification(bucket, BlockDecoder(), timeline, FaultyDisk(), DIRECTORY).run(0, 0)
            except ArchiveError as error:
                raise Violation(f"I38: {error}") from error
            self._counts["archived_hashes"] += done.hashes

    def _own_timelines(self, catalog: Catalog) -> list[Timeline]:
        return [one for one in catalog.timelines.values() if one.id != self._archivers.unrelated.timeline]

    def _check_choice(self, bucket: MemoryBucket, catalog: Catalog) -> None:
        foreign = catalog.timeline(self._archivers.unrelated.timeline)
        for target in Target(), Target(revision=foreign.end.revision), Target(time_us=foreign.end.time_us):
            with contextlib.suppress(ArchiveError):
                found = locate(bucket, BlockDecoder(), catalog, target, self._archivers.clocks.true_us())
                if found.span.timeline == foreign.id:
                    raise Violation(f"I48: without a timeline, {target} is restored from another cluster")

    # States

    def _revisions(self, spans: list[Span]) -> list[int]:
        covered = {revision for span in spans for revision in range(span.first.revision, span.last.revision + 1)}
        cuts = {a.revision for a, b in pairwise(self._states) if a.entry == b.entry and a != b}
        revisions: set[int] = set()
        for choices, count in (covered, REVISIONS), (covered & cuts, CUTS):
            revisions.update(self._rng.sample(sorted(choices), min(count, len(choices))))
        return sorted(revisions)

    def _restore(self, bucket: MemoryBucket, target: Target) -> contextlib.closing[Replay]:
        now_us = self._archivers.clocks.true_us()
        return contextlib.closing(restore(bucket, BlockDecoder(), target, FaultyDisk(), DIRECTORY, now_us=now_us))

    def _check_restore(self, bucket: MemoryBucket, target: Target, spans: list[Span]) -> None:
        faulty = self._archivers.bucket
        try:
            with self._restore(bucket, target) as replay:
                # Only a verification can reveal a wrong entry with valid checksums.
                end = replay.point.index
                if not faulty.forged.isdisjoint(range(replay.base.point.index, end + 2)):
                    return
                # A revision lasts until the next one, unless a damaged object hides the entries in between.
                if target.revision is not None and not faulty.is_damaged:
                    end = min(span.last.index for span in spans if span.last.index >= end)
                if target.time_us is not None:
                    self._check_time(target.time_us, end)
                problem = self._difference(replay, target.revision, end)
                if problem and target.revision is not None and faulty.is_damaged:
                    # The revision may also have ended inside the next entry.
                    problem = self._difference(replay, target.revision, end + 1)
        except (ArchiveError, StoreDamaged) as error:
            if faulty.is_damaged:
                return
            raise Violation(f"I38: {error}") from error
        if problem:
            raise Violation(f"I38: the restore of {target} {problem}")
        self._counts["restores"] += 1

    def _difference(self, replay: Replay, revision: int | None, end: int) -> str:
        """Return how a restore differs from the model's last state up to the entry `end` that has `revision`."""
        matching = [state for state in self._states if state.entry <= end and revision in (None, state.revision)]
        if not matching:
            return f"has reached {replay.point}, which the log does not lead to"
        store, expected = replay.store, matching[-1]
        everything = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")
        kvs = rpc_pb2.RangeResponse.FromString(b"".join(store.range(everything))).kvs
        if list(kvs) != list(self._model.range_at(everything, expected.revision).kvs):
            return f"has other keys than revision {expected.revision}"
        leases = {lease.id: sorted(lease.keys) for lease in LeaseStore(store).leases.values()}
        roles = sorted(stored_auth(store.backend).roles)
        found = ModelState(expected.entry, store.revision, store.compacted_revision, leases, roles)
        return "" if found == expected else f"has {found}; the log says {expected}"

    # Times

    def _resolve_times(self, bucket: MemoryBucket, catalog: Catalog, timeline: Timeline) -> list[Target]:
        """Check some true times, and some that a leader's clock has shown. Return those that are not refused."""
        archivers, rng, resolved = self._archivers, self._rng, []
        indexes = range(min((one.first for one in timeline.changes), default=0), timeline.end.index)
        stamps = [one for member in archivers.members.values() for at, one in member.stamps.items() if at in indexes]
        for stamp in rng.sample(stamps, min(TIMES, len(stamps))):
            time_us = rng.choice(stamp) + rng.choice((0, 1, 20)) * rng.randint(-50_000, 50_000)
            target = Target(time_us=time_us, timeline=timeline.id)
            try:
                index = locate(bucket, BlockDecoder(), catalog, target, archivers.clocks.true_us()).target.index
            except ArchiveError:
                self._counts["refused_times"] += 1
                continue
            if index not in archivers.bucket.forged:
                self._check_time(time_us, index or 0)
                self._counts["exact_times"] += 1
                resolved.append(target)
        return resolved

    def _check_time(self, time_us: int, index: int) -> None:
        if not any(self._is_exact(member, time_us, index) for member in self._archivers.members.values()):
            raise Violation(f"I47: {Target(time_us=time_us)} is resolved to entry {index}, which was not the last then")

    def _is_exact(self, leader: ArchivingMember, time_us: int, index: int) -> bool:
        """Return whether an entry was a leader's last when its clock showed a time, and that clock can be trusted.

        It can if a majority has had about the same error. So it is near the true time if a majority's clocks are right.
        """
        if (stamp := leader.stamps.get(index)) is None:
            return False
        clocks, error_us = self._archivers.clocks, stamp.shown_us - stamp.true_us
        slack_us = STEP_US if len(clocks.errors_us(leader.number)) > 1 else ROUNDING_US
        until_us = leader.stamps.get(index + 1, stamp).true_us
        was_last = stamp.true_us - slack_us <= time_us - error_us <= until_us + slack_us
        return was_last and 2 * clocks.sharing(error_us, AGREEMENT_US) > min(leader.voters)


def _states(cluster: SimulatedCluster, model: Model) -> Iterator[ModelState]:
    """Apply the committed entries to a new model, and yield its state after each step."""
    roles: set[str] = set()
    for step in replay_steps(cluster, model):
        if step.HasField("role_add"):
            roles.add(step.role_add.name)
        roles.discard(step.role_delete.role)
        leases = {lease_id: sorted(lease.keys) for lease_id, lease in model.leases.items()}
        yield ModelState(model.index, model.revision, model.compacted, leases, sorted(roles))
