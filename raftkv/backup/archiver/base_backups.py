"""Taking base backups: the store is packed as for another member, and uploaded in parts."""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from functools import partial

from raftkv.backup.archive.blocks import encode_chunks
from raftkv.backup.archive.catalog import Timeline
from raftkv.backup.archive.errors import ArchiveError
from raftkv.backup.archive.names import BaseBackup, RestorePoint
from raftkv.backup.archiver.access import ArchiveAccess
from raftkv.backup.archiver.context import ArchiveContext
from raftkv.backup.archiver.retention import Now
from raftkv.backup.archiver.status import Problem
from raftkv.replica.state.state_machine import applied_position
from raftkv.store.engine import Packer
from raftkv.store.mvcc.records import stored_revision

logger = logging.getLogger(__name__)

PART_ATTEMPTS, PART_PAUSE_SECONDS = 3, 0.5
"""Attempts to upload a part. Then the base backup is given up, because it keeps the store from freeing space."""


class BaseBackups:
    """Uploads the base backups of one leader."""

    def __init__(self, context: ArchiveContext, access: ArchiveAccess, now: Callable[[], Now]) -> None:
        self._context = context
        self._access = access
        self._now = now
        self._attempted: BaseBackup | None = None
        """The base backup in progress, or the last one if it has failed."""

    def leftovers(self, timeline: Timeline) -> list[str]:
        """Return the parts of a failed base backup, unless the listing shows that it is complete after all."""
        return [] if self._attempted is None else timeline.partial.get(self._attempted, [])

    async def take(self, timeline: str, give_way: Callable[[int], Awaitable[None]]) -> None:
        """Upload the current state to a timeline. Each part waits for `give_way`, which gets the index of that state.

        Raises:
            ArchiveError: a part cannot be uploaded.
            StatusError: the member has stopped, its store is damaged, or the upload has stalled on a full disk.
        """
        context, part_bytes, status = self._context, self._context.options.object_bytes, self._context.status
        # The bytes of a part cannot be counted as they leave, but a silent archive is reported.
        async with context.source.pack_store(lambda: Problem.UNREACHABLE not in status.problems) as (packer, reader):
            tables = await context.source.read(context.environment.store_thread, packer.meta)
            now, parts = self._now(), -(-packer.size_bytes // part_bytes)
            point = RestorePoint(applied_position(tables).index, stored_revision(tables), now.time_us)
            base = BaseBackup(timeline, point, parts, context.source.keys, now.elapsed_ms, context.encoder.fingerprint)
            self._attempted = base
            for number, name in enumerate(base.names):
                await give_way(point.index)
                await self._access.require()
                await self._upload_part(packer, base, name, number * part_bytes)
                reader.progressed()
        self._attempted = None
        status.base_backups += 1
        logger.info("archived a base backup of %s: %d bytes before compression", point, packer.size_bytes)

    async def _upload_part(self, packer: Packer, base: BaseBackup, name: str, offset: int) -> None:
        context, options = self._context, self._context.options
        data = await context.source.read(context.environment.store_thread, partial(packer.read, options.object_bytes))
        blocks = encode_chunks(base, offset, data, options.block_bytes)
        encoded = await context.for_maintenance(partial(context.encoder.encode_object, name, blocks))
        upload = partial(context.bucket.put, name, encoded)
        for _ in range(PART_ATTEMPTS - 1):
            with contextlib.suppress(ArchiveError):
                return await context.for_maintenance(upload)
            await asyncio.sleep(PART_PAUSE_SECONDS)
        return await context.for_maintenance(upload)
