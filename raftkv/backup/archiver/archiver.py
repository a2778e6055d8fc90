"""The archiver: every member keeps a backlog of applied changes, and the leader uploads it (docs/decisions/0031).

Safety does not depend on there being one uploader. Only committed entries are archived, so objects of one timeline can
overlap, but never disagree. Timeline markers in the log tell the other members how far to trim their backlogs.
"""

import asyncio
import contextlib
import logging
import math
from collections.abc import Coroutine, Sequence
from functools import partial
from typing import Any

from raftkv import errors
from raftkv.backup.archive.block_codec import BlockEncoder
from raftkv.backup.archive.blocks import Applied, encode_changes
from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.catalog import Catalog
from raftkv.backup.archive.errors import ArchiveError
from raftkv.backup.archive.names import CHANGES, MICROSECONDS, ArchiveSegment, RestorePoint, changes_from, new_timeline
from raftkv.backup.archiver.backlog import Backlog
from raftkv.backup.archiver.maintenance import ArchiveMaintenance
from raftkv.backup.archiver.options import ArchiveEnvironment, ArchiveOptions
from raftkv.backup.archiver.status import ArchiveStatus
from raftkv.pb import log_pb2
from raftkv.replica.archive_source import ArchiveSource, is_timeline_marker
from raftkv.replica.runtime.background import in_thread
from raftkv.replica.state.changes import EntryChanges, StateHash

logger = logging.getLogger(__name__)

CLOSE_SECONDS = 2.0
"""Longest wait for the last upload when the member stops."""
HELP_SECONDS = 1.0
"""Time that a new leader gives the followers to upload the changes that it lacks, before it looks for a gap."""
LATE_SECONDS, WARNING_SECONDS = 10.0, 60.0
"""Age of the backup at which the leader warns, and the pause between two warnings."""
HASH_PAUSE = 1000
"""Pause between two state hashes, as a multiple of the time to compute one. `verify` computes each of them again."""


class Archiver:
    """The continuous backup of one replica. Start it before the replica applies anything.

    Invariants:
    1. Nothing is uploaded to a timeline before a leader of this history has put it into a marker.
    2. The times of the backlog's entries increase.
    3. No entry of a term is uploaded before the first marker of that term. Its leader would take that for a rollback.
    """

    def __init__(
        self,
        source: ArchiveSource,
        bucket: Bucket,
        encoder: BlockEncoder,
        options: ArchiveOptions,
        environment: ArchiveEnvironment,
    ) -> None:
        """Create an archiver, which is idle until `start`.

        Args:
            source: the replica to back up.
            bucket: the storage of the archive.
            encoder: compresses and encrypts blocks.
            options: limits and intervals.
            environment: threads, clock and randomness.
        """
        self.status = ArchiveStatus()
        self._source = source
        self._bucket = bucket
        self._encoder = encoder
        self._options = options
        self._environment = environment
        self._loop = asyncio.get_running_loop()
        self._backlog = Backlog(source.index, options.backlog_bytes)
        self._uploaded = RestorePoint(0, 0, environment.now_us())
        """The last entry that is archived or lost, according to the markers and to this member's uploads."""
        self._time_us = 0
        self._term = 0
        """Term of the last applied entry."""
        self._timeline = ""
        """The timeline to which this member last archived as the leader."""
        self._maintenance: ArchiveMaintenance | None = None
        """The maintenance of the archive; None unless this member leads."""
        self._leading: asyncio.Task[None] | None = None
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._hashes: list[StateHash] = []
        """State hashes that have been computed, but not uploaded yet."""
        self._hashed = (-1, 0)
        """`_writes` and the number of base backups at the last hash."""
        self._hash_at = 0.0
        """Earliest loop time (seconds) at which writes cause another state hash."""
        self._writes = 0
        """Number of uploads with a write."""
        self._unmarked_bytes = 0
        """Bytes uploaded since the last timeline marker."""
        self._follow(source.marker)

    def start(self) -> None:
        """Begin to keep changes, and to archive them whenever this member leads."""
        self._source.subscribe(self._applied)
        self._spawn(self._warn())

    async def close(self, *, upload: bool = True) -> None:
        """Stop. A member that has led first tries to `upload` its backlog, so that a restart leaves no gap."""
        for task in self._tasks:
            task.cancel()
        if upload and self._timeline and self._timeline == self._source.marker.timeline:
            try:
                async with asyncio.timeout(CLOSE_SECONDS):
                    await self._upload()
            except (ArchiveError, TimeoutError) as error:
                logger.warning("the last changes were not archived: %s", str(error) or "the archive is too slow")

    @property
    def backlog_bytes(self) -> int:
        """Memory for the changes that this member keeps."""
        return self._backlog.size_bytes

    @property
    def age_seconds(self) -> float:
        """Age of the oldest write that this member does not know to be restorable; 0 if there is none."""
        uploaded, now_us = self._uploaded, self._environment.now_us()
        lost_us = uploaded.time_us if self._backlog.start > uploaded.index else now_us
        exposed_us = (self._maintenance or self._source.marker).exposed_since_us or now_us
        waiting = self._backlog.first_write(uploaded.index)
        waited = 0.0 if waiting is None else self._loop.time() - waiting.applied_at
        return max(waited, (now_us - min(lost_us, exposed_us)) / MICROSECONDS)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self._loop.create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    # On every member

    def _applied(self, changes: EntryChanges) -> None:
        self._time_us = max(self._environment.now_us(), self._time_us + 1)
        self._backlog.add(changes, self._time_us, self._loop.time())
        if changes.term != self._term:
            self._term = changes.term
            self._begin_term(changes.term, changes.applied_index)
        for table, key, value, _ in changes.journal.tables:
            if is_timeline_marker(table, key) and value is not None:
                marker = log_pb2.TimelineMarker.FromString(value)
                self._help(marker)
                self._follow(marker)

    def _begin_term(self, term: int, first: int) -> None:
        if self._leading is not None:
            self._leading.cancel()
        self._maintenance = None
        self._leading = self._spawn(self._lead(term, first)) if self._source.leads(term) else None

    def _follow(self, marker: log_pb2.TimelineMarker) -> None:
        self._time_us = max(self._time_us, marker.time_us)
        if marker.index > self._uploaded.index:
            self._uploaded = RestorePoint(marker.index, 0, marker.time_us)
        self._backlog.trim(marker.index)

    def _help(self, marker: log_pb2.TimelineMarker) -> None:
        """Upload the changes that a new leader lacks, because it has restarted or was sent a snapshot."""
        if marker.lacks_until > max(marker.index, self._backlog.start):
            entries = self._backlog.after(marker.index, self._options.backlog_bytes)
            wanted = [entry for entry in entries if entry.changes.applied_index <= marker.lacks_until]
            self._spawn(self._try_put(marker.timeline, wanted))

    async def _try_put(self, timeline: str, entries: Sequence[Applied]) -> None:
        # A failure can be ignored: the leader then finds the gap, and takes a base backup.
        with contextlib.suppress(ArchiveError):
            await self._put(timeline, entries, ())

    async def _put(self, timeline: str, entries: Sequence[Applied], hashes: Sequence[StateHash]) -> None:
        name = ArchiveSegment(timeline, CHANGES, entries[0].changes.applied_index, entries[-1].point).name
        blocks = encode_changes(timeline, entries, hashes, self._options.block_bytes)
        await in_thread(
            self._environment.upload_thread, lambda: self._bucket.put(name, b"".join(map(self._encoder.encode, blocks)))
        )

    async def _warn(self) -> None:
        while True:
            await asyncio.sleep(LATE_SECONDS / 2)
            if self._source.leads(self._term) and (age := self.age_seconds) >= LATE_SECONDS:
                cause = self.status.problem or "the archive is slow, or a base backup is in progress"
                logger.warning("the backup is %d s old: %s", age, cause)
                await asyncio.sleep(WARNING_SECONDS)

    # On the leader

    async def _lead(self, term: int, first: int) -> None:
        """Archive during a term, whose first entry has the index `first`."""
        marker = await self.status.persist(partial(self._choose_timeline, term, first))
        if marker is None:
            return
        await self.status.persist(partial(self._source.put_marker, marker))
        if self._source.marker != marker:
            return
        logger.info("archiving to %s, on timeline %s", self._bucket.url, marker.timeline)
        self._timeline, self._hashes = marker.timeline, []
        if marker.lacks_until > self._uploaded.index:
            self._uploaded = self._uploaded._replace(index=marker.lacks_until)
        maintenance = self._maintenance = ArchiveMaintenance(
            self._source,
            self._bucket,
            self._encoder,
            self._options,
            self._environment,
            self.status,
            uploaded=lambda: self._uploaded.index,
        )
        tasks = self._spawn(self._keep_uploading()), self._spawn(self._keep_proposing_markers(term, maintenance))
        try:
            await asyncio.sleep(HELP_SECONDS if marker.lacks_until else 0)
            await maintenance.run()
        finally:
            for task in tasks:
                task.cancel()

    async def _choose_timeline(self, term: int, first: int) -> log_pb2.TimelineMarker | None:
        """Return the first timeline marker to propose in a term; None if this member no longer leads."""
        marker = self._source.marker
        marker.term = term
        if marker.timeline:
            listing = await in_thread(
                self._environment.upload_thread, partial(self._bucket.list, changes_from(marker.timeline, first))
            )
            if not Catalog(listing).timeline(marker.timeline).changes:
                marker.lacks_until = self._backlog.start if self._backlog.start > marker.index else 0
                return marker
            # The archive already has entries from `first` on, which this member has not uploaded. Either a later leader
            # has, or, if this member still leads, they belong to another history.
            if not await self._source.confirm(term):
                return None
            logger.warning(
                "timeline %s of the backup has entries that this cluster lacks, so its data was rolled back or copied; "
                "beginning a new timeline",
                marker.timeline,
            )
        now_us = self._environment.now_us()
        timeline = new_timeline(now_us, self._environment.rng)
        return log_pb2.TimelineMarker(
            term=term, timeline=timeline, index=self._source.index, time_us=now_us, exposed_since_us=now_us
        )

    async def _keep_uploading(self) -> None:
        while True:
            started = self._loop.time()
            with contextlib.suppress(errors.Stopped):
                self._record_hash()
            await self.status.persist(self._upload)
            await asyncio.sleep(started + self._options.upload_seconds - self._loop.time())

    async def _upload(self) -> None:
        """Upload the entries that are applied now, as far as the backlog has them."""
        end = self._source.index
        while self._uploaded.index < end and (entries := self._next_upload()):
            before, hashes = self._uploaded, self._hashes[:]
            await self._put(self._timeline, entries, hashes)
            del self._hashes[: len(hashes)]
            self._uploaded = max(self._uploaded, entries[-1].point)
            self._writes += any(entry.is_write for entry in entries)
            self._unmarked_bytes += sum(entry.size_bytes for entry in entries)
            if self._maintenance is not None and entries[0].changes.applied_index > before.index + 1:
                self._maintenance.lost_changes(before.time_us)

    def _next_upload(self) -> list[Applied]:
        term = self._source.marker.term
        entries = self._backlog.after(self._uploaded.index, self._options.object_bytes)
        return [entry for entry in entries if entry.changes.term <= term]

    async def _keep_proposing_markers(self, term: int, maintenance: ArchiveMaintenance) -> None:
        options, marked_at, marked = self._options, self._loop.time(), (self._writes, maintenance.exposed_since_us)
        while True:
            await asyncio.sleep(options.upload_seconds)
            # Count a pending state hash as a change. It is uploaded with the next log entry, and timeline markers are
            # the only entries of an idle cluster.
            changed = bool(self._hashes) or marked != (self._writes, maintenance.exposed_since_us)
            due = self._loop.time() - marked_at >= (options.marker_seconds if changed else options.idle_seconds)
            if self._source.leads(term) and (due or self._unmarked_bytes > options.backlog_bytes // 8):
                marked_at, marked = self._loop.time(), (self._writes, maintenance.exposed_since_us)
                self._unmarked_bytes = 0
                marker = log_pb2.TimelineMarker(
                    term=term,
                    timeline=self._timeline,
                    index=self._uploaded.index,
                    time_us=self._uploaded.time_us,
                    exposed_since_us=maintenance.exposed_since_us,
                )
                await self.status.persist(partial(self._source.put_marker, marker))

    def _record_hash(self) -> None:
        """Hash the state after each base backup, and from time to time while there are writes.

        The last applied entry is flagged as `hashed`, so it must not have been uploaded yet. The hash itself is
        uploaded once it has been computed.
        """
        last, started = self._backlog.last, self._loop.time()
        writes, base_backups = self._hashed
        if last is None or last.hashed or last.changes.applied_index <= self._uploaded.index:
            return
        if base_backups == self.status.base_backups and (writes == self._writes or started < self._hash_at):
            return

        def done(hashing: asyncio.Future[StateHash]) -> None:
            self._hashes.append(hashing.result())
            self._hash_at = started + max(self._options.hash_seconds, HASH_PAUSE * (self._loop.time() - started))

        if (hashing := self._source.hash(self._environment.store_thread)) is not None:
            last.hashed, self._hashed, self._hash_at = True, (self._writes, self.status.base_backups), math.inf
            hashing.add_done_callback(done)
