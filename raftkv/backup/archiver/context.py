"""What all parts of one archiver share."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from raftkv.backup.archive.block_codec import BlockEncoder
from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archiver.options import ArchiveEnvironment, ArchiveOptions
from raftkv.backup.archiver.status import ArchiveStatus
from raftkv.replica.archive_source import ArchiveSource
from raftkv.replica.runtime.background import in_thread


@dataclass(frozen=True, slots=True)
class ArchiveContext:
    """The replica to back up, the archive to write to, and the means for that."""

    source: ArchiveSource
    bucket: Bucket
    encoder: BlockEncoder
    options: ArchiveOptions
    environment: ArchiveEnvironment
    status: ArchiveStatus = field(default_factory=ArchiveStatus)

    def for_uploads[T](self, work: Callable[[], T]) -> asyncio.Future[T]:
        """Run short work on which new changes wait, in the upload thread."""
        return in_thread(self.environment.upload_thread, work)

    def for_proofs[T](self, work: Callable[[], T]) -> asyncio.Future[T]:
        """Run a call of the regular proof of access, in a thread that sends nothing large."""
        return in_thread(self.environment.proof_thread, work)

    def for_maintenance[T](self, work: Callable[[], T]) -> asyncio.Future[T]:
        """Run work in the maintenance thread: any other call of the archive, and any pass over a listing."""
        return in_thread(self.environment.maintenance_thread, work)
