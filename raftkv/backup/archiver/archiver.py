"""Every member keeps a backlog of applied changes, and the leader uploads it (docs/design.md#the-archive).

Safety does not depend on there being one uploader. Only committed entries are archived, so objects of one timeline can
overlap, but never disagree. Timeline markers in the log tell the other members how far to trim their backlogs.
"""

import asyncio
import contextlib
import logging
from collections.abc import Coroutine, Sequence
from functools import partial
from itertools import groupby, takewhile
from typing import Any

from raftkv.backup.archive.blocks import Applied, encode_changes
from raftkv.backup.archive.errors import ArchiveError
from raftkv.backup.archive.names import ArchiveSegment, changes_from, new_timeline
from raftkv.backup.archiver.access import ArchiveAccess
from raftkv.backup.archiver.backlog import Backlog
from raftkv.backup.archiver.clock import ArchiveClock
from raftkv.backup.archiver.context import ArchiveContext
from raftkv.backup.archiver.maintenance import ArchiveMaintenance
from raftkv.backup.archiver.status import Problem
from raftkv.load.memory import Holding
from raftkv.pb.log_pb2 import TimelineMarker
from raftkv.pb.peer_pb2 import ArchiverDescription
from raftkv.protocol.status import StatusError
from raftkv.replica.archive_source import is_timeline_marker
from raftkv.replica.state.changes import EntryChanges, StateHash
from raftkv.replica.state.state_machine import ancestry_of_child

logger = logging.getLogger(__name__)

CLOSE_SECONDS = 2.0
"""Longest wait for the last upload when the member stops."""
HELP_SECONDS = 1.0
"""Time that a new leader gives the followers to upload the changes that it lacks, before it looks for a gap."""
LATE_SECONDS, WARNING_SECONDS = 10.0, 60.0
"""Delay of the uploads at which the leader warns, and the pause between two warnings."""
MAX_HASH_SECONDS = 3600.0
"""Longest pause between two state hashes while there are writes."""
SEGMENT_SECONDS = 10.0
"""Target duration of an upload. A restore takes a timeline that does not grow for one whose cluster has stopped."""
SEGMENT_RANGE = 16
"""Ratio of `object_bytes` to the smallest limit on a log segment, at which a request is still worth its round trip."""
SEGMENT_GROWTH = 4
"""Largest ratio of that limit to the last upload."""


class Archiver:
    """The continuous backup of one replica. Start it before the replica applies anything.

    Invariants:
    1. Nothing is uploaded to a timeline before a leader of this history has put it into a marker.
    2. Nothing is uploaded unless `ArchiveAccess` allows it.
    3. No entry of a term is uploaded before the first marker of that term. Its leader would take that for a rollback.
    4. The entries of one log segment belong to one clock epoch, or all to none.
    """

    def __init__(self, context: ArchiveContext) -> None:
        """Create an archiver, which is idle until `start`."""
        self.status = context.status
        self._context = context
        self._source = source = context.source
        self._options = context.options
        self._loop = asyncio.get_running_loop()
        self._access = ArchiveAccess(context)
        self._clock = ArchiveClock(context)
        self._backlog = Backlog(source.index, context.options.backlog_bytes, Holding(context.environment.memory))
        self._uploaded, self._uploaded_at = 0, self._loop.time()
        """The last entry that is archived or lost, and when this member learned that (loop time, seconds)."""
        self._exposed_at: float | None = None
        """`ArchiveMaintenance.exposed_at` of the leader, according to the markers."""
        self._term = 0
        """Term of the last applied entry."""
        self._timeline = ""
        """The timeline to which this member last archived as the leader."""
        self._maintenance: ArchiveMaintenance | None = None
        """The maintenance of the archive; None unless this member leads."""
        self._leading: asyncio.Task[None] | None = None
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._hashes: list[StateHash] = []
        """State hashes that a majority has agreed on, and that are not uploaded yet."""
        self._writes = 0
        """Number of uploads with a write."""
        self._waiting_bytes = self._unmarked_bytes = 0
        """Bytes applied since the last upload began, and bytes uploaded since the last timeline marker."""
        self._filling = asyncio.Event()
        """Set when the next upload must not wait for its interval, because the backlog would overflow."""
        self._segment_bytes = context.options.object_bytes // SEGMENT_RANGE
        """Limit on the next upload, by the rate of the last one."""
        self._is_behind = False
        """Whether more changes wait than the current upload carries."""
        self._follow(source.marker)

    def start(self) -> None:
        """Begin to keep changes, and to archive them whenever this member leads."""
        recipients = self._context.encoder.recipients
        self._source.describe_with(lambda: ArchiverDescription(time_us=self._clock.now_us(), recipients=recipients))
        self._source.subscribe(self._applied)
        self._spawn(self._access.run())
        self._spawn(self._warn())

    async def close(self, *, upload: bool = True) -> None:
        """Stop. A member that has led first tries to `upload` its backlog, so that a restart leaves no gap."""
        for task in self._tasks:
            task.cancel()
        if upload and self._timeline and self._timeline == self._source.marker.timeline:
            try:
                async with asyncio.timeout(CLOSE_SECONDS):
                    await self._upload(self._source.index)
            except (ArchiveError, TimeoutError) as error:
                logger.warning("the last changes were not archived: %s", str(error) or "the archive is too slow")

    @property
    def backlog_bytes(self) -> int:
        """Memory for the changes that this member keeps."""
        return self._backlog.size_bytes

    @property
    def age_seconds(self) -> float:
        """Age of the oldest write that this member does not know to be archived behind a base backup; 0: none.

        It is measured with the monotonic clock, so it may begin anew when the member restarts.
        """
        waiting, now = self._backlog.first_write(self._uploaded), self._loop.time()
        since = (
            None if waiting is None else waiting.applied_at,
            self._uploaded_at if self._backlog.start > self._uploaded else None,
            self._exposed_at if self._maintenance is None else self._maintenance.exposed_at,
        )
        return now - min((one for one in since if one is not None), default=now)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self._loop.create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    # On every member

    def _applied(self, changes: EntryChanges) -> None:
        if changes.term != self._term:
            self._term = changes.term
            self._begin_term(changes.term, changes.applied_index)
        stamp = self._clock.stamp() if self._source.leads(changes.term) else (self._clock.now_us(), 0)
        self._waiting_bytes += self._backlog.add(changes, stamp, self._loop.time()).size_bytes
        if self._waiting_bytes > self._backlog.capacity_bytes // 4:
            self._filling.set()
        for table, key, value, _ in changes.journal.tables:
            if is_timeline_marker(table, key) and value is not None:
                marker = TimelineMarker.FromString(value)
                self._access.follow(marker)
                self._help(marker)
                self._follow(marker)

    def _begin_term(self, term: int, first: int) -> None:
        if self._leading is not None:
            self._leading.cancel()
        if self._maintenance is not None:
            # The next leader uploads these entries too, but only this member has their exact times.
            self._spawn(self._try_put(self._timeline, self._backlog.after(self._uploaded, self._options.object_bytes)))
        self._maintenance = None
        self._clock.end_epoch()
        self.status.end_leadership()
        self._leading = self._spawn(self._lead(term, first)) if self._source.leads(term) else None

    def _follow(self, marker: TimelineMarker) -> None:
        self._exposed_at = self._loop.time() - marker.exposed_ms / 1000 if marker.HasField("exposed_ms") else None
        self._reach(marker.index)
        self._backlog.trim(marker.index)

    def _reach(self, index: int) -> None:
        if index > self._uploaded:
            self._uploaded, self._uploaded_at = index, self._loop.time()

    def _help(self, marker: TimelineMarker) -> None:
        """Upload the changes that a new leader lacks, because it has restarted or was sent a snapshot."""
        if marker.lacks_until > max(marker.index, self._backlog.start):
            entries = self._backlog.after(marker.index, self._options.backlog_bytes)
            wanted = [entry for entry in entries if entry.changes.applied_index <= marker.lacks_until]
            self._spawn(self._try_put(marker.timeline, wanted))

    async def _try_put(self, timeline: str, entries: Sequence[Applied]) -> None:
        # A failure can be ignored: if it leaves a gap, the leader takes a base backup.
        with contextlib.suppress(ArchiveError):
            await self._put(timeline, entries, ())

    async def _put(self, timeline: str, entries: Sequence[Applied], hashes: Sequence[StateHash]) -> None:
        """Upload consecutive entries, as one log segment for each clock epoch. Skip those that are too large."""
        context = self._context

        def put(segment: ArchiveSegment, run: list[Applied]) -> None:
            blocks = encode_changes(timeline, run, hashes, self._options.block_bytes)
            context.bucket.put(segment.name, context.encoder.encode_object(segment.name, blocks))

        await self._access.require()
        runs = groupby(entries, lambda entry: None if entry.too_large else self._confirmed_epoch(entry))
        for epoch_us, run in [(epoch_us, [*run]) for epoch_us, run in runs if epoch_us is not None]:
            segment = ArchiveSegment(timeline, run[0].changes.applied_index, run[-1].point, self._source.keys, epoch_us)
            await context.for_uploads(partial(put, segment, run))

    def _confirmed_epoch(self, entry: Applied) -> int:
        return entry.epoch_us if self._clock.is_confirmed(entry.epoch_us) else 0

    async def _warn(self) -> None:
        late_seconds = self._options.upload_seconds + LATE_SECONDS
        while True:
            await asyncio.sleep(LATE_SECONDS / 2)
            if self._source.leads(self._term) and (age := self.age_seconds) >= late_seconds:
                causes = (self.status.problems[kind] for kind in Problem if kind in self.status.problems)
                cause = next(causes, "the archive is slow, or a base backup is in progress")
                logger.warning("the backup is %d s old: %s", age, cause)
                await asyncio.sleep(WARNING_SECONDS)

    # On the leader

    async def _lead(self, term: int, first: int) -> None:
        """Archive during a term, whose first entry has the index `first`."""
        revision = self._source.revision
        marker = await self.status.persist(Problem.UPLOAD, partial(self._choose_timeline, term, first, revision))
        while marker is not None:
            await self.status.persist(Problem.UPLOAD, partial(self._source.put_marker, marker))
            if self._source.marker != marker:
                return
            await self._archive(marker)
            self._maintenance = None
            self.status.end_leadership()
            marker = self._new_timeline(term, revision)

    async def _choose_timeline(self, term: int, first: int, revision: int) -> TimelineMarker | None:
        """Return the first timeline marker to propose in a term; None if this member no longer leads."""
        await self._access.claim()
        bucket, marker = self._context.bucket, self._source.marker
        if marker.timeline:
            if not await self._context.for_uploads(partial(bucket.list, *changes_from(marker.timeline, first))):
                if marker.url != bucket.url:
                    logger.warning("the backup moves from %s to this member's --backup-url %s", marker.url, bucket.url)
                marker.term, marker.url = term, bucket.url
                marker.lacks_until = self._backlog.start if self._backlog.start > marker.index else 0
                return marker
            # The archive already has entries from `first` on, which this member has not uploaded. Either a later leader
            # has, or, if this member still leads, they belong to another history.
            if not await self._source.confirm(term):
                return None
        return self._new_timeline(term, revision)

    def _new_timeline(self, term: int, revision: int) -> TimelineMarker:
        """Return the first marker of a new timeline. If there is a current one, it is shared up to `revision`."""
        last = self._source.marker
        ancestry = last.ancestry if last.HasField("ancestry") else None
        if last.timeline:
            ancestry = ancestry_of_child(last, revision, restored=False)
            logger.warning(
                "timeline %s of the backup has entries that this cluster lacks, so its data was rolled back or copied; "
                "beginning a new timeline",
                last.timeline,
            )
        return TimelineMarker(
            term=term,
            timeline=new_timeline(self._clock.now_us(), self._context.environment.rng),
            index=self._source.index,
            exposed_ms=0,
            url=self._context.bucket.url,
            ancestry=ancestry,
        )

    async def _archive(self, marker: TimelineMarker) -> None:
        """Archive to the timeline of the current marker. Return only if another history writes to it too."""
        logger.info("archiving to %s, on timeline %s", marker.url, marker.timeline)
        self._timeline, self._hashes = marker.timeline, []
        self._reach(marker.lacks_until)
        maintenance = self._maintenance = ArchiveMaintenance(
            self._context,
            self._access,
            self._clock,
            uploaded=lambda: self._uploaded,
            is_behind=lambda: self._is_behind,
            exposed_at=self._exposed_at,
        )
        work = self._keep_uploading(), self._keep_hashing(marker.term), self._keep_marking(marker, maintenance)
        tasks = [self._spawn(one) for one in work]
        try:
            await asyncio.sleep(HELP_SECONDS if marker.lacks_until else 0)
            await maintenance.run()
        finally:
            for task in tasks:
                task.cancel()

    async def _keep_uploading(self) -> None:
        async def upload() -> None:
            if (end := self._source.index) > self._uploaded:
                await self._clock.compare()
                try:
                    await self._upload(end)
                except BaseException:
                    self._is_behind = False
                    raise

        while True:
            due = self._loop.time() + self._options.upload_seconds
            self._waiting_bytes = 0
            self._filling.clear()
            await self.status.persist(Problem.UPLOAD, upload)
            if self._is_behind and self._next_upload():
                continue
            self._is_behind = False
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(due):
                    await self._filling.wait()

    async def _upload(self, end: int) -> None:
        """Upload the entries up to the index `end` at least, as far as the backlog has them."""
        while self._uploaded < end and (entries := self._next_upload()):
            before, before_at, last = self._uploaded, self._uploaded_at, entries[-1].changes.applied_index
            hashes = [one for one in self._hashes if one.applied_index <= last]
            size_bytes, started = sum(entry.size_bytes for entry in entries), self._loop.time()
            self._is_behind = size_bytes >= self._segment_bytes and last < self._source.index
            await self._put(self._timeline, entries, hashes)
            self._fit_segments(size_bytes, self._loop.time() - started)
            # On a slow link, the rest of the backlog may take many minutes.
            self.status.report(Problem.UPLOAD, None)
            del self._hashes[: len(hashes)]
            self._reach(last)
            self._writes += any(entry.is_write for entry in entries)
            self._unmarked_bytes += size_bytes
            skipped = last if any(entry.too_large for entry in entries) else entries[0].changes.applied_index - 1
            if self._maintenance is not None and skipped > before:
                self._maintenance.lost_changes(before_at, skipped)

    def _fit_segments(self, size_bytes: int, seconds: float) -> None:
        most = self._options.object_bytes
        # A small upload may fit into a buffer on the way, so it says little about the rate.
        fitting = int(size_bytes * SEGMENT_SECONDS / max(seconds, SEGMENT_SECONDS / SEGMENT_GROWTH))
        self._segment_bytes = min(max(fitting, most // SEGMENT_RANGE), most)

    def _next_upload(self) -> list[Applied]:
        term = self._source.marker.term
        entries = self._backlog.after(self._uploaded, self._segment_bytes)
        return [*takewhile(lambda entry: entry.changes.term <= term, entries)]

    async def _keep_marking(self, first: TimelineMarker, maintenance: ArchiveMaintenance) -> None:
        options, marked_at = self._options, self._loop.time()
        # The first marker comes early even without writes, so that short terms count towards the retention too.
        marked: tuple[int, float | None] | None = None
        while True:
            await asyncio.sleep(options.marker_seconds / 4)
            # A state hash is uploaded with the next log entry, and markers are the only entries of an idle cluster.
            stranded = bool(self._hashes) and self._uploaded == self._source.index
            changed = stranded or marked != (self._writes, maintenance.exposed_at)
            due = self._loop.time() - marked_at >= (options.marker_seconds if changed else options.idle_seconds)
            if self._source.leads(first.term) and (due or self._unmarked_bytes > self._backlog.capacity_bytes // 8):
                exposed_at = maintenance.exposed_at
                marked_at, marked, self._unmarked_bytes = self._loop.time(), (self._writes, exposed_at), 0
                marker = TimelineMarker(
                    term=first.term,
                    timeline=first.timeline,
                    index=self._uploaded,
                    elapsed_ms=maintenance.elapsed_ms(),
                    exposed_ms=None if exposed_at is None else max(0, int((marked_at - exposed_at) * 1000)),
                    url=first.url,
                    ancestry=first.ancestry if first.HasField("ancestry") else None,
                )
                try:
                    await self._source.put_marker(marker)
                except StatusError:
                    marked = None

    async def _keep_hashing(self, term: int) -> None:
        """Record a state hash after each base backup, and from time to time while there are writes."""
        options, hashed, due = self._options, (-1, -1), 0.0

        def is_due() -> bool:
            writes, base_backups = hashed
            return self.status.base_backups != base_backups or (self._writes != writes and self._loop.time() >= due)

        while True:
            await self._source.until(lambda: self._source.leads(term) and is_due(), lazy=True)
            started, state = self._loop.time(), (self._writes, self.status.base_backups)
            found = None
            with contextlib.suppress(StatusError):
                found = await self._source.agreed_hash()
            if found is None:
                await asyncio.sleep(options.hash_seconds)
                continue
            self._hashes.append(found)
            pause = min(options.hash_pause * (self._loop.time() - started), MAX_HASH_SECONDS, options.check_seconds)
            hashed, due = state, started + max(options.hash_seconds, pause)
