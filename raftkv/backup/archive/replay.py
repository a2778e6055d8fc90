"""Rebuilding the state at a restore point from an archive: unpack a base backup, and replay the changes after it.

A replay is offline and has no clock, so no lease expires on the way. Compactions are replayed too, so it needs about as
much space as a member did. All functions block.
"""

import contextlib
import hashlib
import heapq
import struct
import time
from collections import deque
from collections.abc import Callable, Iterator
from typing import NamedTuple

from raftkv import errors
from raftkv.backup.archive.block_codec import BlockDecoder
from raftkv.backup.archive.blocks import decode_changes, decode_chunk
from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.catalog import Catalog, Span, Timeline
from raftkv.backup.archive.errors import ArchiveError, Damaged, ObjectMissing
from raftkv.backup.archive.names import ArchiveSegment, BaseBackup, RestorePoint
from raftkv.backup.archive.targets import Located, Target, locate, nearest, not_in_history
from raftkv.backup.snapshot.conversion import FLUSH_BYTES
from raftkv.pb import archive_pb2
from raftkv.protocol import cluster_version
from raftkv.replica.state.changes import HASH_VERSION, StateHash, hash_state
from raftkv.replica.state.state_machine import applied_position, set_applied_position
from raftkv.store.engine import META, StoreDamaged, Unpacker, UnsupportedFormat
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.importer import Importer
from raftkv.store.mvcc.records import COMPACTED, NUMBER
from raftkv.system.disk import Disk

type Progress = Callable[[str, int, int], None]
"""Called with the name of a stage, the bytes that it has processed so far, and their total."""
LISTINGS = 5
"""Maximum attempts of a replay, each with a new listing, because a running cluster may merge objects meanwhile."""
_NO_END = 1 << 63


def no_progress(stage: str, done: int, whole: int) -> None:
    """Ignore the progress."""


class Unusable(ArchiveError):
    """An object is missing, damaged, foreign, or encrypted for another key. Other objects may stand in for it."""

    @property
    def damaged(self) -> bool:
        """Whether the contents of the object are at fault."""
        return isinstance(self.__cause__, Damaged | StoreDamaged | ValueError)


class Replay:
    """A store in a scratch directory, which follows a timeline from one of its base backups."""

    def __init__(
        self,
        bucket: Bucket,
        decoder: BlockDecoder,
        base: BaseBackup,
        disk: Disk,
        directory: str,
        progress: Progress = no_progress,
    ) -> None:
        """Unpack a base backup into an empty directory.

        Args:
            progress: called with the current stage, its processed bytes and its total bytes.

        Raises:
            Unusable: a part cannot be used. The directory is empty again.
            ArchiveError, OSError: the archive or the disk fails, or the base backup is too new for this release.
        """
        self._bucket = bucket
        self._decoder = decoder
        self._progress = progress
        self.timeline = base.timeline
        self.base = base
        self.point = base.point
        """The restore point that the store has reached."""
        self.entries = self.objects = self.hashes = 0
        """Number of entries replayed, of objects read, and of recorded hashes that have matched."""
        self.matched: RestorePoint | None = None
        """The last restore point whose state has matched a recorded hash."""
        self.notes: list[str] = []
        """Remarks and warnings for the operator."""
        self.suspect = False
        """Whether the state may be wrong, because a verification has failed. One of the `notes` says so."""
        self.mismatch = ""
        """How a `suspect` state has differed from a recorded hash on its way; empty if it has not."""
        self.store = self._unpack(base, Unpacker(disk, directory, 1))
        self._importer = Importer(self.store.backend, self.store.index)
        self._term = applied_position(self.store.backend).term
        self._digests: dict[int, bytes] = {}
        """Digests of the entries that several objects hold, by index, to detect objects that disagree."""
        self._own_hashes: dict[int, tuple[RestorePoint, StateHash]] = {}

    def close(self) -> None:
        """Close the store's files."""
        self.store.backend.close()

    def _blocks(self, name: str) -> Iterator[bytes]:
        try:
            data = self._bucket.get(name)
        except (ObjectMissing, Damaged) as error:
            raise Unusable(str(error)) from error
        self.objects += 1
        return self._decoder.decode(name, data)

    def _unpack(self, base: BaseBackup, unpacker: Unpacker) -> Store:
        offset = 0
        try:
            for number, name in enumerate(base.names):
                self._progress("reading the base backup", base.size_bytes * number // base.parts, base.size_bytes)
                blocks = self._blocks(name)
                try:
                    for block in blocks:
                        data = decode_chunk(base, name, offset, block)
                        unpacker.write(data)
                        offset += len(data)
                except ArchiveError as error:
                    raise Unusable(str(error)) from error
            backend = unpacker.finish()
        except UnsupportedFormat as error:
            unpacker.discard()
            raise ArchiveError(f"the base backup {base.stem} is from another version: {error}") from error
        except (ValueError, StoreDamaged) as error:
            unpacker.discard()
            raise Unusable(f"the base backup {base.stem} cannot be used: {error}") from error
        except BaseException:
            unpacker.discard()
            raise
        backend.install()
        self._progress("reading the base backup", base.size_bytes, base.size_bytes)
        return Store(backend)

    def hash(self) -> StateHash:
        """Return the hash of the state, as a member would."""
        self.settle()
        return hash_state(self.store.view(), self.point.index)

    def settle(self) -> None:
        """Finish the compaction in progress, and store the position."""
        while self.store.compaction_step():
            pass
        set_applied_position(self.store, self.point.index, self._term)

    # Choosing objects

    def advance(self, timeline: Timeline, target: Target, end: int, *, strict: bool = False) -> None:
        """Replay changes up to `target` or `end`, whichever comes first.

        Args:
            timeline: the objects to choose from.
            target: the requested revision, if any. Once it is reached, the replay cannot advance further.
            end: the index of the last entry to replay.
            strict: whether to compare the recorded hashes too, and to let no object stand in for an unusable one.

        Raises:
            Unusable: an object is needed, and cannot be used. `point` is the last one before it.
            Damaged: two objects disagree, or a hash differs.
            ArchiveError: an entry is too new, or the archive fails.
            OSError: the disk fails.
        """
        for _ in range(LISTINGS):
            try:
                return self._advance(timeline, target, end, strict)
            except Unusable as error:
                problem = error
            changes = timeline.changes
            timeline = Catalog.read(self._bucket, self.timeline).timeline(self.timeline)
            if {*changes} <= {*timeline.changes}:
                break
        if target.revision != self.point.revision:
            raise problem
        return None

    def _advance(self, timeline: Timeline, target: Target, end: int, strict: bool) -> None:
        wanted = [one for one in timeline.changes if one.last.index > self.point.index and one.first <= end]
        waiting = deque(sorted(wanted, key=lambda one: one.first))
        beyond = next((one.last.index for one in wanted if target.offset(one.last) > 0), end)
        done, whole = 0, sum(one.size_bytes for one in wanted if one.first <= beyond)
        ready: list[tuple[int, ArchiveSegment]] = []
        problem: Unusable | None = None
        while True:
            while waiting and waiting[0].first <= self.point.index + 1:
                heapq.heappush(ready, (waiting[0].last.index, waiting.popleft()))
            if not ready:
                if self.point.index >= end:
                    break
                raise problem or Unusable(f"the changes after entry {self.point.index} are missing")
            _, changes = heapq.heappop(ready)
            shared_from = min([one.first for _, one in ready] + [waiting[0].first if waiting else _NO_END])
            self._progress("replaying changes", min(done, whole), whole)
            done += changes.size_bytes
            try:
                if self._read(changes, target, end, shared_from, strict):
                    break
            except Unusable as error:
                if strict:
                    raise
                problem = error
                self.notes.append(str(error))
        self._progress("replaying changes", whole, whole)

    def _read(self, changes: ArchiveSegment, target: Target, end: int, shared_from: int, strict: bool) -> bool:
        """Replay an object's new entries, and compare those that overlap. Return whether the target is reached."""
        blocks = decode_changes(changes, self._blocks(changes.name))
        while True:
            try:
                block = next(blocks, None)
            except ArchiveError as error:
                raise Unusable(str(error)) from error
            if block is None:
                self._digests = {index: one for index, one in self._digests.items() if index >= shared_from}
                return False
            for entry in block.entries:
                if entry.index >= shared_from or entry.index <= self.point.index:
                    self._compare(changes, entry)
                if not self.point.index < entry.index <= end:
                    continue
                if not self._repeat(entry, target):
                    return True
                if (strict or self.suspect) and entry.hashed:
                    self._own_hashes[entry.index] = self.point, self.hash()
            for recorded in block.hashes:
                self._check_hash(recorded, strict)

    def _compare(self, changes: ArchiveSegment, entry: archive_pb2.ArchivedEntry) -> None:
        # Leave out times and metadata, which can differ between the members that uploaded the entry.
        items = [item for item in entry.items if item.table != META]
        common = archive_pb2.ArchivedEntry(term=entry.term, kvs=entry.kvs, items=items)
        digest = hashlib.sha256(common.SerializeToString()).digest()
        if self._digests.setdefault(entry.index, digest) != digest:
            raise Damaged(
                f"{changes.name} contradicts another object about entry {entry.index}: two clusters have written to "
                f"this timeline; {nearest(self.base.point)}"
            )

    def _check_hash(self, recorded: archive_pb2.ArchivedHash, strict: bool) -> None:
        if recorded.index not in self._own_hashes or recorded.version != HASH_VERSION:
            return
        point, own = self._own_hashes.pop(recorded.index)
        if own.digest != recorded.digest:
            self.mismatch = self.mismatch or (
                f"the restored state after entry {recorded.index} differs from the hash that the cluster recorded; "
                + nearest(self.base.point)
            )
            if strict:
                raise Damaged(self.mismatch)
            return
        self.hashes += 1
        self.matched = max(point, self.matched or point)

    # Replaying an entry

    def _repeat(self, entry: archive_pb2.ArchivedEntry, target: Target) -> bool:
        """Replay an entry, or its part up to the target. Return whether the whole entry was replayed."""
        if problem := _too_new(entry):
            if target.revision == self.store.revision:
                return False
            raise ArchiveError(f"{problem}; with this release, {nearest(self.point)}")
        store, importer, items = self.store, self._importer, deque(entry.items)
        last = _NO_END if target.revision is None else target.revision
        writing = sub = 0
        for place, kv in enumerate(entry.kvs):
            revision = kv.mod_revision
            if not place or revision != writing:
                store.commit()
                writing, sub = revision, 0
                while items and items[0].place <= place:
                    self._change(entry, items.popleft())
                if revision > last:
                    if place:
                        self._reached(entry)
                    return False
                if revision != store.revision + 1:
                    raise Damaged(
                        f"entry {entry.index} has revision {revision} after {store.revision}: two clusters have "
                        f"written to this timeline; {nearest(self.base.point)}"
                    )
            if kv.version:
                importer.version(revision, sub, kv)
            else:
                importer.deletion(revision, sub, kv.key)
            sub += 1
        store.commit()
        for item in items:
            self._change(entry, item)
        self._reached(entry)
        return True

    def _change(self, entry: archive_pb2.ArchivedEntry, item: archive_pb2.ArchivedItem) -> None:
        try:
            if not item.HasField("value"):
                self.store.backend.delete(item.table, item.key)
            elif (item.table, item.key) == (META, COMPACTED):
                self.store.compact(NUMBER.unpack(item.value)[0])
            else:
                self.store.backend.put(item.table, item.key, item.value)
        except (KeyError, struct.error, errors.Compacted, errors.FutureRev) as error:
            # This error is not `Unusable`: a part of the entry is already stored, so no other object can stand in.
            raise Damaged(
                f"entry {entry.index} has an unknown table or an impossible compaction, so this cluster did not "
                f"write it; {nearest(self.base.point)}"
            ) from error

    def _reached(self, entry: archive_pb2.ArchivedEntry) -> None:
        self.point, self._term = RestorePoint(entry.index, self.store.revision, entry.time_us), entry.term
        self.entries += 1
        backend = self.store.backend
        if backend.pending_bytes >= FLUSH_BYTES:
            self.settle()
            self.store.flush()
            while (rewrite := backend.begin_rewrite()) is not None:
                rewrite.write()
                backend.end_rewrite(rewrite)


def _too_new(entry: archive_pb2.ArchivedEntry) -> str | None:
    """Return cause and remedy if an entry puts a cluster version into force that this release does not support."""
    for item in entry.items:
        if (item.table, item.key) == (META, cluster_version.META_KEY):
            return cluster_version.too_new(f"entry {entry.index} of the archive", cluster_version.decode(item.value))
    return None


def restore(
    bucket: Bucket,
    decoder: BlockDecoder,
    target: Target,
    disk: Disk,
    directory: str,
    progress: Progress = no_progress,
    *,
    catalog: Catalog | None = None,
    now_us: int | None = None,
) -> Replay:
    """Rebuild the state of a target in an empty directory. The caller closes the result, and removes the directory.

    Args:
        progress: called with the current stage, its processed bytes and its total bytes.
        catalog: a listing of the archive; None: list it now.
        now_us: the current time (Unix microseconds); None: read this machine's clock.

    Raises:
        ArchiveError: the target cannot be restored. The message names the nearest restore point.
        OSError: the disk fails.
    """
    asked = target
    catalog, (span, target, last_revision) = _locate(bucket, decoder, catalog, asked, now_us or time.time_ns() // 1000)
    timeline = catalog.timelines[span.timeline]
    named = span.timeline if len(catalog.timelines) > 1 else None
    problems: list[str] = []
    for base in _starting_points(timeline, span, target):
        try:
            replay = Replay(bucket, decoder, base, disk, directory, progress)
        except Unusable as error:
            problems.append(str(error))
            continue
        try:
            replay.notes += [f"an earlier base backup was used, because {problem}" for problem in problems]
            replay.suspect = _is_suspect(timeline, base)
            replay.advance(timeline, target, target.index or span.last.index)
            if replay.point.revision > last_revision:
                raise not_in_history(asked, span.timeline, last_revision)
            replay.settle()
            if replay.suspect:
                replay.notes.append(
                    "this state may be wrong, because a verification of the objects around it has failed: "
                    "`raftctl backup verify` shows why"
                )
        except BaseException as error:
            replay.close()
            if isinstance(error, Unusable):
                raise ArchiveError(f"{error}; {nearest(replay.point, named)}") from error
            raise
        return replay
    raise ArchiveError(f"{problems[0]}; {other_base_backup(bucket, decoder, timeline, span, target, named)}")


def _is_suspect(timeline: Timeline, base: BaseBackup) -> bool:
    """Return whether a verification has failed at a base backup, or at the next one, which its changes must match."""
    bases = [one.point.index for one in timeline.base_backups if one.point.index >= base.point.index][:2]
    return any(one.base in bases and not one.verified for one in timeline.verdicts)


def _starting_points(timeline: Timeline, span: Span, target: Target) -> list[BaseBackup]:
    """Return the base backups that lead to a target, in the order in which to try them.

    The newest comes first, unless a verification has reached the target without it. It was still being uploaded then,
    and a verified restore point must not depend on an object that nobody has compared.
    """
    proofs = [one for one in timeline.verdicts if one.verified and target.offset(one.point) >= 0]
    bases = [base for base in reversed(timeline.base_backups_of(span)) if target.offset(base.point) <= 0]
    return sorted(bases, key=lambda base: any(one.base < base.point.index for one in proofs[-1:]))


def _locate(
    bucket: Bucket, decoder: BlockDecoder, catalog: Catalog | None, target: Target, now_us: int
) -> tuple[Catalog, Located]:
    """Locate a target, with a new listing if a running cluster merges the log segment that resolves its time."""
    catalog = catalog or Catalog.read(bucket)
    for _ in range(LISTINGS - 1):
        with contextlib.suppress(ObjectMissing):
            return catalog, locate(bucket, decoder, catalog, target, now_us)
        catalog = Catalog.read(bucket)
    return catalog, locate(bucket, decoder, catalog, target, now_us)


class _Choice(NamedTuple):
    """A restore point, and the base backup from which it is reached."""

    point: RestorePoint
    base: BaseBackup


def other_base_backup(
    bucket: Bucket, decoder: BlockDecoder, timeline: Timeline, span: Span, target: Target, named: str | None = None
) -> str:
    """Return a suggestion to end an error message with, when a span has no usable base backup before a target.

    A base backup is read before it is suggested, because a wrong key, for example, decrypts none of them.

    Args:
        timeline: the timeline to search for another base backup.
        span: the span that holds the target.
        named: the ID to suggest as `--timeline`; None: omit that flag.
    """
    earlier = [one for one in timeline.spans() if one.last.index < span.first.index]
    choices = [_Choice(one.last, timeline.base_backups_of(one)[-1]) for one in earlier]
    choices += [_Choice(base.point, base) for base in timeline.base_backups if target.offset(base.point) > 0]
    for point, base in sorted(choices, key=lambda one: (abs(target.offset(one.point)), -one.point.index)):
        with contextlib.suppress(ArchiveError):
            for name in base.names:
                deque(decoder.decode(name, bucket.get(name)), maxlen=0)
            return f"with another base backup, {nearest(point, named)}"
    return "no other base backup of this timeline can be used instead"
