"""Faults of the continuous backup: a failing archive, wrong clocks, other writers and damaged objects."""

import math
import random
from collections import defaultdict

from raftkv.backup.archive import BlockDecoder, BlockEncoder, Catalog
from raftkv.backup.archive.manifests import write_label
from raftkv.backup.archive.names import LABEL, MICROSECONDS, ArchiveSegment, BaseBackup, parse
from raftkv.pb import archive_pb2
from raftkv.simulation.faults.group import FaultGroup, fault
from raftkv.simulation.invariants.repairs import MARK
from raftkv.simulation.world.archivers import Archivers
from raftkv.simulation.world.bucket import FaultyBucket
from raftkv.simulation.world.foreign_writers import foreign_segment
from raftkv.store.engine import META

STEP_SECONDS = (0.1, 0.7, 3.0, 10.0, 3600.0, 8 * 86400.0, 365 * 86400.0)
"""Typical sizes of a clock's step."""


class ArchiveFaults(FaultGroup):
    """The faults that need a backup."""

    @property
    def _archivers(self) -> Archivers:
        assert self._cluster.archivers is not None
        return self._cluster.archivers

    def heal(self) -> None:
        super().heal()
        if self._cluster.archivers is not None:
            self._archivers.calm()

    @fault
    def failing_archive(self, rng: random.Random, seconds: float) -> int:
        """Let the archive fail, be slow, or return stale listings."""
        bucket = self._archivers.bucket
        bucket.disturb(rng)
        self._later(seconds * rng.choice((1, 3)), bucket.calm)
        return -1

    @fault
    def wrong_clock(self, rng: random.Random, seconds: float) -> int:
        """Set the wall clock of one member or of all forward or back, by a fraction of a second up to a year. The step
        may be brief or last for good, and sometimes the members restart with it, so that no process sees it."""
        cluster, clocks = self._cluster, self._archivers.clocks
        numbers = list(cluster.in_service) if rng.random() < 0.4 else [self._any(rng)]
        by_us = int(rng.choice((-1, 1)) * rng.choice(STEP_SECONDS) * rng.uniform(0.5, 1.5) * MICROSECONDS)
        restarts = rng.random() < 0.25

        def step(by_us: int) -> None:
            clocks.step(numbers, by_us)
            for process in cluster.processes():
                if restarts and process.number in numbers:
                    self._later(0.0, self._restart, process, False)

        step(by_us)
        if rng.random() < 0.85:
            cluster.scheduler.after(seconds * rng.choice((0.1, 1, 3)), step, -by_us)
        return numbers[0] if len(numbers) == 1 else -1

    @fault
    def foreign_writer(self, rng: random.Random, seconds: float) -> int:
        """Let an unrelated cluster with the same ID and revisions write to the archive, sometimes for good."""
        for process in self._cluster.processes()[:1]:
            source = process.replica.components.archive_source
            self._archivers.unrelated.write(rng.choice((seconds, math.inf)), source.cluster_id, source.member_names)
        return -1

    @fault
    def copied_writer(self, rng: random.Random, seconds: float) -> int:
        """Let a copy of the cluster, such as a cloned virtual machine, add other entries to the cluster's timeline."""
        archivers, leader = self._archivers, self._cluster.leader()
        timeline = "" if leader is None else leader.replica.components.archive_source.marker.timeline
        if changes := Catalog.read(archivers.bucket.contents).timeline(timeline).changes:
            after = rng.choice(changes[-3:]).last._replace(time_us=archivers.clocks.true_us())
            segment, data = foreign_segment(timeline, after, rng.choice((1, 5, 60)), rng.choice((0, after.time_us)))
            archivers.bucket.forge(segment.name, data, range(segment.first, segment.last.index + 1))
            archivers.has_copy = True
        return -1

    @fault
    def damaged_object(self, rng: random.Random, seconds: float) -> int:
        """Flip a bit in an object of the archive, truncate, empty or delete it, swap it with another, or give it wrong
        contents with valid checksums. An operator repairs only the label, as the members advise."""
        bucket = self._archivers.bucket
        objects = bucket.contents.objects
        if not objects:
            return -1
        name, other = _any_object(rng, bucket), _any_object(rng, bucket)
        data, label, which = objects[name], objects.get(LABEL), rng.random()
        has_blocks = isinstance(parse(name, 0), ArchiveSegment | BaseBackup) and bucket.is_sound(name)
        if has_blocks and which < 0.3:
            _forge(rng, bucket, name)
        elif has_blocks and which < 0.45:
            blocks = [*map(BlockEncoder().encode, BlockDecoder().decode(name, data))]
            bucket.damage(name, b"".join(blocks[: rng.randint(1, len(blocks))]))
        elif which < 0.85:
            bucket.damage(name, rng.choice((None, b"", data[: rng.randint(0, len(data))], _flipped(rng, data))))
        else:
            bucket.damage(name, objects[other])
            bucket.damage(other, data)
        if objects.get(LABEL) != label:
            self._cluster.scheduler.after(seconds, write_label, bucket.contents, BlockEncoder())
        return -1


def _any_object(rng: random.Random, bucket: FaultyBucket) -> str:
    """Draw the name of an object. Rare kinds get their share, and so do new objects, which no check has read yet."""
    by_kind: defaultdict[type, list[str]] = defaultdict(list)
    for name in bucket.contents.objects:
        by_kind[type(parse(name, 0))].append(name)
    weights = [4 if kind in (ArchiveSegment, BaseBackup) else 1 for kind in by_kind]
    (names,) = rng.choices([*by_kind.values()], weights)
    return rng.choice((names[-1], rng.choice(names)))


def _flipped(rng: random.Random, data: bytes) -> bytes:
    flipped = bytearray(data or b"\0")
    flipped[rng.randrange(len(flipped))] ^= 1 << rng.randrange(8)
    return bytes(flipped)


def _forge(rng: random.Random, bucket: FaultyBucket, name: str) -> None:
    """Change a log segment or a base backup before its checksums are computed, as bad memory would."""
    blocks = [*BlockDecoder().decode(name, bucket.contents.get(name))]
    place, indexes = rng.randrange(len(blocks)), []
    if isinstance(parse(name, 0), BaseBackup):
        chunk = archive_pb2.ArchivedChunk.FromString(blocks[place])
        chunk.data = _flipped(rng, chunk.data)
        blocks[place] = chunk.SerializeToString()
    else:
        changes = archive_pb2.ArchivedChanges.FromString(blocks[place])
        entry = rng.choice(changes.entries)
        if puts := [kv for kv in entry.kvs if kv.version]:
            rng.choice(puts).value += b"forged"
        else:
            entry.items.add(table=META, key=MARK, value=b"forged", place=len(entry.kvs))
        blocks[place], indexes = changes.SerializeToString(), [entry.index]
    bucket.forge(name, BlockEncoder().encode_object(name, blocks), indexes)
