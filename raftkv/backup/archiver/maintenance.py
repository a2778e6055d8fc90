"""Archive maintenance on the leader: base backups, merging and retention.

Each round works from a fresh listing of the archive, and takes a base backup if none leads to the newest changes. That
covers the first start, a backlog that has overflowed, a new URL, and objects that somebody has deleted.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import TypeVar

from raftkv import errors
from raftkv.backup.archive.block_codec import BlockEncoder, check_blocks
from raftkv.backup.archive.blocks import encode_chunks
from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.catalog import Catalog, Span, Timeline
from raftkv.backup.archive.errors import ArchiveError, ObjectMissing
from raftkv.backup.archive.names import CHANGES, ArchiveSegment, BaseBackup, RestorePoint
from raftkv.backup.archiver import retention
from raftkv.backup.archiver.options import ArchiveEnvironment, ArchiveOptions
from raftkv.backup.archiver.status import ArchiveStatus
from raftkv.replica.archive_source import ArchiveSource
from raftkv.replica.runtime.background import in_thread
from raftkv.replica.state.state_machine import applied_position
from raftkv.store.engine import Packer
from raftkv.store.mvcc.records import stored_revision

logger = logging.getLogger(__name__)

T = TypeVar("T")
PART_ATTEMPTS = 3
"""Attempts to upload a part. Then the base backup is given up, because it keeps the store from freeing space."""
MERGES_PER_ROUND = 16
"""Maximum number of merges in one round, which bounds the time for which merging delays a base backup."""


class ArchiveMaintenance:
    """Takes base backups, merges log segments and deletes expired objects, for one timeline during one term."""

    def __init__(
        self,
        source: ArchiveSource,
        bucket: Bucket,
        encoder: BlockEncoder,
        options: ArchiveOptions,
        environment: ArchiveEnvironment,
        status: ArchiveStatus,
        *,
        uploaded: Callable[[], int],
    ) -> None:
        """Take the timeline and the term from the current marker of `source`.

        Args:
            source: the replica to back up.
            bucket: the storage of the archive.
            encoder: compresses and encrypts blocks.
            options: limits and intervals.
            environment: threads, clock and randomness.
            status: counts events, and retries failed work.
            uploaded: returns the index of the newest change in the archive.
        """
        self._source = source
        self._bucket = bucket
        self._encoder = encoder
        self._options = options
        self._environment = environment
        self._status = status
        self._uploaded = uploaded
        marker = source.marker
        self._timeline, self._term = marker.timeline, marker.term
        self.exposed_since_us = marker.exposed_since_us
        """Time since which even uploaded changes cannot be restored, because no base backup leads to them (Unix
        microseconds); 0: there is no such gap."""
        self._wanted = asyncio.Event()
        self._attempted: BaseBackup | None = None
        """The base backup in progress, or one that has failed."""

    def lost_changes(self, since_us: int) -> None:
        """Record a gap in the uploads from `since_us` (Unix microseconds), and start the next round early."""
        self._expose(since_us)
        self._wanted.set()

    def _expose(self, since_us: int) -> None:
        if not self.exposed_since_us:
            self.exposed_since_us = since_us
            self._status.gaps += 1
            logger.warning("the backup has a gap; taking a new base backup")

    async def run(self) -> None:
        """Work until cancelled."""
        options, base_backups = self._options, 0
        interval = min(options.maintenance_seconds, options.retention_seconds / 4)
        while True:
            self._wanted.clear()
            if await self._status.persist(self._round):
                # Back off between consecutive base backups. An archive that cannot keep up with the writes would
                # otherwise be sent one after another.
                await asyncio.sleep(min(options.upload_seconds * (2 ** min(base_backups, 10) - 1), interval))
                base_backups += 1
                continue
            base_backups = 0
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(interval):
                    await self._wanted.wait()

    async def _round(self) -> bool:
        """Take a base backup if one is needed, or else merge. Return whether one was taken."""
        # A former leader's state may be stale, and a base backup would present it as the state at the current time.
        if not self._source.leads(self._term):
            raise errors.NotLeader
        uploaded = self._uploaded()
        timeline, spans, leftovers = await self._call(self._survey)
        self._status.verified_us = max((one.last.time_us for one in timeline.verified), default=0)
        now_us = self._environment.now_us()
        covered = bool(spans) and spans[-1].last.index >= uploaded
        if not covered:
            self._expose(spans[-1].last.time_us if spans else now_us)
        elif not self._wanted.is_set():
            self.exposed_since_us = 0
        needs_base_backup = not covered or retention.base_backup_is_due(timeline, now_us, self._options)
        # Delete before uploading, because the archive may be full.
        obsolete = retention.expired(timeline, now_us, self._options) + leftovers
        # Delete the parts of a failed base backup, unless the listing shows that it is complete after all.
        if self._attempted is not None and all(one.stem != self._attempted.stem for one in timeline.base_backups):
            obsolete += self._attempted.names
        try:
            await self._call(partial(self._bucket.delete, obsolete))
            self._attempted = None
        except ArchiveError:
            # Credentials that may not delete must not prevent a base backup.
            if not needs_base_backup:
                raise
        if needs_base_backup:
            await self._take_base_backup()
        else:
            await self._merge(timeline, {*obsolete})
        return needs_base_backup

    def _survey(self) -> tuple[Timeline, list[Span], list[str]]:
        """Return the timeline, its spans, and the leftovers of merges. Blocks, and sorts thousands of objects."""
        timeline = Catalog.read(self._bucket).timeline(self._timeline)
        return timeline, timeline.spans(), retention.merged(timeline)

    def _call(self, work: Callable[[], T]) -> asyncio.Future[T]:
        return in_thread(self._environment.maintenance_thread, work)

    # Base backups

    async def _take_base_backup(self) -> None:
        packer = await self._source.pack_store()
        tables = await self._source.read(self._environment.store_thread, packer.tables)
        point = RestorePoint(applied_position(tables)[0], stored_revision(tables), self._environment.now_us())
        base = self._attempted = BaseBackup(self._timeline, point, -(-packer.size_bytes // self._options.object_bytes))
        for number, name in enumerate(base.names):
            await self._upload_part(packer, base, name, number * self._options.object_bytes)
        self._attempted = None
        self._status.base_backups += 1
        logger.info("archived a base backup of %s: %d bytes before compression", point, packer.size_bytes)

    async def _upload_part(self, packer: Packer, base: BaseBackup, name: str, offset: int) -> None:
        options = self._options
        data = await self._source.read(self._environment.store_thread, partial(packer.read, options.object_bytes))
        blocks = encode_chunks(base, offset, data, options.block_bytes)
        upload = partial(self._bucket.put, name, await self._call(lambda: b"".join(map(self._encoder.encode, blocks))))
        for _ in range(PART_ATTEMPTS - 1):
            with contextlib.suppress(ArchiveError):
                return await self._call(upload)
            await asyncio.sleep(options.upload_seconds)
        return await self._call(upload)

    # Merging

    async def _merge(self, timeline: Timeline, deleted: set[str]) -> None:
        timeline.changes = [one for one in timeline.changes if one.name not in deleted]
        for run in islice(retention.merges(timeline, self._options), MERGES_PER_ROUND):
            await self._call(partial(merge, self._bucket, run))


def merge(bucket: Bucket, run: list[ArchiveSegment]) -> None:
    """Replace adjacent objects with their concatenation, which needs no key. Blocks.

    Nothing changes if one of them is gone, as after a stale listing, or damaged, which `verify` then reports.

    Raises:
        ArchiveError: the archive fails.
    """
    try:
        parts = [bucket.get(one.name) for one in run]
    except ObjectMissing:
        return
    try:
        for one, data in zip(run, parts, strict=True):
            check_blocks(one.name, data)
    except ArchiveError as error:
        logger.error(
            "%s. If the object is damaged and you have no intact copy, move the object out of the archive, and the "
            "leader takes a new base backup. Then check the backup with `raftctl backup verify`",
            error,
        )
        return
    bucket.put(ArchiveSegment(run[0].timeline, CHANGES, run[0].first, run[-1].last).name, b"".join(parts))
    bucket.delete([one.name for one in run])
