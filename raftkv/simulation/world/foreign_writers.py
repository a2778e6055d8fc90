"""Other clusters that write to the archive. They are not simulated: only their objects are, in the real formats."""

import random

from raftkv.backup.archive import BlockEncoder, RestorePoint
from raftkv.backup.archive.blocks import encode_chunks
from raftkv.backup.archive.manifests import write_label, write_message
from raftkv.backup.archive.names import LABEL, ArchiveSegment, BaseBackup, ManifestName, new_timeline
from raftkv.pb import archive_pb2
from raftkv.replica.state.state_machine import set_applied_position
from raftkv.simulation.world.bucket import FaultyBucket, MemoryBucket
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.simulation.world.scheduler import SECOND, Scheduler
from raftkv.simulation.world.wall_clocks import WallClocks
from raftkv.store.engine import Backend, Packer
from raftkv.store.mvcc import Store

UPLOAD_SECONDS = 2.0
"""Pause between two uploads of an unrelated cluster."""


class UnrelatedCluster:
    """A cluster that was founded with the same flags, and so has the same ID, member names and revisions."""

    def __init__(self, bucket: FaultyBucket, scheduler: Scheduler, clocks: WallClocks, rng: random.Random) -> None:
        """Create a cluster that has written nothing yet.

        Args:
            bucket: the archive that it shares with the simulated cluster.
            clocks: the source of the true Unix time.
            rng: draws the ID of its timeline, and its writes.
        """
        self._bucket = bucket
        self._scheduler = scheduler
        self._clocks = clocks
        self._rng = rng
        # Its timeline sorts before or after that of the simulated cluster.
        self.timeline = new_timeline(clocks.true_us() + rng.choice((-1, 1)) * 10**9, rng)
        self.until = 0.0
        """Time (ns) until which it uploads."""
        self._uploading = False
        self._end = RestorePoint(index=1, revision=1, time_us=0)
        self._epoch_us = 0

    def write(self, seconds: float, cluster_id: int, members: list[str]) -> None:
        """Upload for at least `seconds` from now. The first call creates the timeline."""
        self.until = max(self.until, self._scheduler.now + seconds * SECOND)
        if not self._epoch_us:
            self._epoch_us = self._clocks.true_us()
            self._begin(cluster_id, members)
        if not self._uploading:
            self._upload()

    def _begin(self, cluster_id: int, members: list[str]) -> None:
        if LABEL not in self._bucket.contents.objects:
            write_label(self._bucket.contents, BlockEncoder())
        own, silence_ms = MemoryBucket({"notes.txt": b"not written by raftkv"}), int(UPLOAD_SECONDS * 1000)
        manifest = archive_pb2.TimelineManifest(cluster_id=cluster_id, members=members, silence_ms=silence_ms)
        write_message(own, ManifestName(self.timeline).name, manifest)
        base, data = BaseBackup(self.timeline, self._end._replace(time_us=self._epoch_us), parts=1), _empty_store()
        own.put(base.names[0], BlockEncoder().encode_object(base.names[0], encode_chunks(base, 0, data, len(data))))
        self._store(own.objects)

    def _upload(self) -> None:
        self._uploading = self._scheduler.now <= self.until
        if self._uploading:
            count, now_us = self._rng.choice((1, 10, 40)), self._clocks.true_us()
            segment, data = foreign_segment(self.timeline, self._end._replace(time_us=now_us), count, self._epoch_us)
            self._end = segment.last
            self._store({segment.name: data})
            self._scheduler.after(UPLOAD_SECONDS, self._upload)

    def _store(self, objects: dict[str, bytes]) -> None:
        self._bucket.foreign.update(objects)
        self._bucket.contents.objects.update(objects)


def foreign_segment(timeline: str, after: RestorePoint, count: int, epoch_us: int) -> tuple[ArchiveSegment, bytes]:
    """Return a log segment and its contents, with puts that the simulated cluster has never made.

    Args:
        after: the index and the revision before the first entry, and the time of all entries.
        count: the number of entries, each with one put.
        epoch_us: the start of their clock epoch (Unix microseconds); 0: they have none.
    """
    block = archive_pb2.ArchivedChanges(timeline=timeline)
    for step in range(1, count + 1):
        entry = block.entries.add(index=after.index + step, term=1, time_us=after.time_us)
        revision = after.revision + step
        entry.kvs.add(key=b"foreign/%d" % revision, create_revision=revision, mod_revision=revision, version=1)
    last = RestorePoint(after.index + count, after.revision + count, after.time_us)
    segment = ArchiveSegment(timeline, after.index + 1, last, last.revision - 1, epoch_us)
    return segment, BlockEncoder().encode_object(segment.name, [block.SerializeToString()])


def _empty_store() -> bytes:
    """Return a packed store that has applied one entry, and has no keys."""
    disk = FaultyDisk()
    disk.make_directory("/foreign")
    store = Store(Backend("/foreign", disk))
    store.backend.tidy()
    set_applied_position(store, 1, 1)
    store.flush()
    packer = Packer(store.backend)
    return packer.read(packer.size_bytes)
