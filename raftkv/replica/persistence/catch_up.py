"""Catching up from the log on disk: a member that was absent gets only the entries it lacks.

Raft keeps at most 32 MiB of applied entries in memory, and a snapshot would make a short absence cost as much as the
whole store. A longer log would cost memory at every start, and damage in its old part would cost the member its data.
So compaction retires segments by renaming them. They are a cache, which no start reads. Every member keeps those that
any other lacks, up to the size of the store, so a new leader has them too. Deleted values stay in these files
meanwhile.

A snapshot is sent instead if a segment is missing or damaged, if the follower is empty, or if the entries do not fit
twice on its disk. It is also sent if the follower has room for it, and it is smaller than the entries, which are sent
uncompressed. Its size is estimated by compressing up to 16 evenly spaced parts of the store. For a follower that has
just installed a snapshot, the store's plain size counts. Otherwise the writes during one installation could cause the
next snapshot, and the follower would never catch up. Writes that exceed the plain size still cause another snapshot.
The choice counts bytes only: on a fast link, very many small entries can take longer than a snapshot.

A --snapshot-catchup-entries below its default asks for early snapshots, as in etcd, and turns all this off.
"""

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from raftkv.load.memory import Holding
from raftkv.protocol.compression import compress
from raftkv.raft import Entry, EntryKind, Fetch, NodeId, RaftNode
from raftkv.replica.persistence.disk_space import DiskSpace
from raftkv.replica.runtime.background import BackgroundJobs, Blocking
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.store.engine.files import SegmentFile
from raftkv.store.mvcc import Store
from raftkv.store.wal import Cursor, EntriesUnavailable, Log
from raftkv.transport.peer.snapshot import CHUNK_BYTES

logger = logging.getLogger(__name__)

READ_MESSAGES = 3
"""Estimated memory of a read, in full appends: the result, the entry before it, and the records being decoded."""
SAMPLES = 16
"""Maximum number of parts that are compressed to estimate the size of a snapshot."""


def compression_ratio(files: Sequence[SegmentFile]) -> float:
    """Estimate the share of a store's size that a snapshot sends, from evenly spaced parts. Blocks."""
    sizes = [one.values_bytes + one.index_bytes for one in files]
    plain_bytes = sent_bytes = 0
    for offset in range(0, sum(sizes), max(CHUNK_BYTES, sum(sizes) // SAMPLES + 1)):
        sample, in_file = b"", offset
        for one, size in zip(files, sizes, strict=True):
            if (start := max(in_file, 0)) < (end := min(in_file + CHUNK_BYTES, size)):
                # Damage is left to the scrub, because the log can serve a follower without these files.
                with suppress(OSError):
                    sample += one.file.read(start, end - start)
            in_file -= size
        plain_bytes += len(sample)
        sent_bytes += min(len(sample), len(compress(sample)))
    return sent_bytes / plain_bytes if plain_bytes else 1.0


@dataclass(eq=False, repr=False)
class EntryFetcher:
    """Reads the compacted entries that the leader asks for, one append at a time for each follower."""

    node: RaftNode
    wal: Log
    store: Store
    just_installed: Callable[[NodeId], bool]
    """Returns whether a follower has just installed a snapshot. The plain size counts then."""
    jobs: BackgroundJobs
    thread: Blocking
    """Reads the log."""
    fail_stop: FailStop
    wake: Callable[[], None]
    memory: Holding
    """Counts the reads in progress. The transport counts their results."""

    def __post_init__(self) -> None:
        self._reading: set[NodeId] = set()
        self._cursors: dict[NodeId, Cursor] = {}
        """The cursors that are not in use by the thread."""

    def run(self) -> None:
        """Begin the reads that Raft asks for. It asks again after each, so requests during a read are dropped."""
        for fetch in self.node.take_fetches():
            if fetch.peer not in self._reading:
                self._begin(fetch)

    def tick(self) -> None:
        """Drop the cursors of members that have caught up, are silent, or no longer follow this one."""
        node = self.node
        for peer in list(self._cursors):
            progress = node.followers().get(peer)
            follows = progress is not None and progress.silent_ticks < node.config.election_ticks
            if not follows or node.match_indexes()[peer] >= node.log.snapshot_index:
                del self._cursors[peer]

    def _begin(self, fetch: Fetch) -> None:
        cursor = self._cursors.pop(fetch.peer, None)
        backend, max_bytes = self.store.backend, self.node.config.max_message_bytes
        # Dead values are sent as zeros, which compress to almost nothing.
        live_bytes = (store_bytes := backend.size_bytes) - backend.dead_bytes
        files = [segment.file for segment in backend.durable.segments if segment.file is not None]
        if self.just_installed(fetch.peer):
            # Installation time depends on the plain size, so the writes meanwhile may exceed the compressed one.
            live_bytes, files = store_bytes, []
        if (progress := self.node.followers().get(fetch.peer)) is not None:
            max_bytes = progress.append_bytes(max_bytes)
        entries: list[Entry] = []

        # Once compiled, a function that calls its sibling is a reference cycle, which would keep the files open.
        def read() -> None:
            nonlocal cursor
            try:
                if cursor is None or fetch.first < cursor.first:
                    cursor = self._open(fetch, store_bytes, live_bytes, files)
                found = cursor.read(fetch.first, fetch.last, max_bytes)
                entries.extend([Entry(term, index, EntryKind(kind), data) for term, index, kind, data in found])
            except (EntriesUnavailable, OSError) as error:
                logger.info("member %x needs a snapshot: %s", fetch.peer, error)
                cursor = None

        def done() -> None:
            self._reading.remove(fetch.peer)
            self._count_reads()
            if cursor is not None:
                self._cursors[fetch.peer] = cursor
            if not self.fail_stop.stopped:
                self.node.report_fetched(fetch, entries)
                self.wake()

        self._reading.add(fetch.peer)
        self._count_reads()
        self.jobs.run(self.thread, read, done)

    def _count_reads(self) -> None:
        self.memory.resize(len(self._reading) * READ_MESSAGES * self.node.config.max_message_bytes)

    def _open(self, fetch: Fetch, store_bytes: int, live_bytes: int, files: Sequence[SegmentFile]) -> Cursor:
        """Return a cursor, unless a snapshot serves the follower better. Blocks."""
        cursor, size = self.wal.open_cursor(fetch.first)
        # The follower writes a snapshot uncompressed, so it may have room only for the entries.
        if store_bytes <= fetch.room_bytes and size > (estimate := round(compression_ratio(files) * live_bytes)):
            raise EntriesUnavailable(f"it lacks {size} bytes of the log, but a snapshot costs about {estimate}")
        # Entries take space twice, in the log and in the store. A snapshot that does not fit is refused without harm.
        if 2 * size > fetch.room_bytes:
            raise EntriesUnavailable(f"its disk has no room for the {size} bytes of the log that it lacks")
        logger.info("sending member %x %d bytes of the log on disk, after entry %d", fetch.peer, size, fetch.first)
        return cursor


@dataclass(eq=False, repr=False)
class RetiredLog:
    """Decides which retired segments stay. Followers keep them too, because any voter may become the leader."""

    node: RaftNode
    wal: Log
    store: Store
    space: DiskSpace
    jobs: BackgroundJobs
    thread: Blocking
    """Deletes segments. That can take 100 ms each, so it is not the log's thread."""

    def __post_init__(self) -> None:
        self._deleting, self._retired_bytes = False, 0
        self._decided_by: tuple[int, bool] | None = None
        """The oldest needed entry at the last deletion, and whether any could stay; None: a deletion is due."""

    def grown(self) -> None:
        """Record that the log has retired segments."""
        self._decided_by = None
        self.tick()

    def tick(self) -> None:
        """Delete the segments that no member needs, that exceed the store's size, or whose space is needed."""
        if self._deleting or not (self._decided_by is None or self._retired_bytes):
            return
        store_bytes, needed = self.store.backend.size_bytes, self.node.log.replicated
        # Leave room for a second store: rewrites, repairs and the verification of backups need up to that much.
        keeps = self.node.config.fetches_entries and self.space.room_bytes > store_bytes
        if self._decided_by != (needed, keeps):
            self._decided_by = needed, keeps
            self._deleting = True
            self.jobs.run(self.thread, partial(self._delete, needed, store_bytes if keeps else 0), self._deleted)

    def _delete(self, keep_from: int, keep_bytes: int) -> None:
        """Delete segments in the thread. `tick` does not read `_retired_bytes` meanwhile."""
        try:
            self._retired_bytes = self.wal.trim(keep_from, keep_bytes)
        except OSError as error:
            logger.warning("cannot delete retired segments of the log: %s", error)

    def _deleted(self) -> None:
        self._deleting = False
