"""The continuous backup of a member: its settings, its threads and its metrics."""

import random
import time
from collections.abc import Callable

from raftkv.backup.archive import ArchiveError, BlockEncoder, open_bucket
from raftkv.backup.archive.names import MICROSECONDS
from raftkv.backup.archiver import ArchiveContext, ArchiveEnvironment, ArchiveOptions, Archiver
from raftkv.replica.replica import Replica
from raftkv.replica.runtime.background import Blocking
from raftkv.server.config import Config, StartError
from raftkv.server.gateway.metrics import counter, gauge
from raftkv.server.member.resource_scope import ResourceScope


class Backup:
    """Runs an archiver beside each replica, if --backup-url is set."""

    def __init__(self, config: Config, scope: ResourceScope) -> None:
        """Check the backup settings without contacting the archive, so that a member can start while it is down.

        Raises:
            StartError: a setting is invalid, or needs an extra that is not installed.
        """
        self._scope = scope
        self._options = ArchiveOptions(
            retention_seconds=config.backup_retention_seconds,
            upload_seconds=config.backup_interval_seconds,
            check_seconds=config.backup_check_interval_seconds,
        ).paced()
        self._archiver: Archiver | None = None
        flag = "--backup-url"
        try:
            self._bucket = open_bucket(config.backup_url) if config.backup_url else None
            flag = "--backup-recipient"
            self._encoder = BlockEncoder(config.backup_recipient)
        except ArchiveError as error:
            raise StartError(f"{flag}: {error}") from error

    def attach(self, replica: Replica, thread: Callable[[str], Blocking]) -> None:
        """Archive the changes of a replica that has not started, until the end of the resource scope.

        `thread` starts a worker thread with the given name.
        """
        if self._bucket is None:
            return
        environment = ArchiveEnvironment(
            upload_thread=thread("backup-upload"),
            maintenance_thread=thread("backup-maintenance"),
            store_thread=thread("backup-store"),
            now_us=lambda: time.time_ns() // 1000,
            monotonic=time.monotonic,
            rng=random.SystemRandom(),
        )
        archiver = self._archiver = Archiver(
            ArchiveContext(replica.components.archive_source, self._bucket, self._encoder, self._options, environment)
        )
        archiver.start()

        async def close() -> None:
            self._archiver = None
            # Skip the final upload if the replica has failed, because its state may be wrong.
            await archiver.close(upload=not replica.fail_stop.failed.done())

        self._scope.closing.push_async_callback(close)

    def render(self) -> bytes:
        """Return the metrics in Prometheus' text format 0.0.4; none without an archiver."""
        if (archiver := self._archiver) is None:
            return b""
        status = archiver.status
        verified = status.verified.time_us / MICROSECONDS if status.verified else 0
        own = (
            gauge("raftkv_backup_age_seconds", "Age of the oldest write that is not archived.", archiver.age_seconds),
            gauge(
                "raftkv_backup_backlog_bytes", "Memory for changes that may not be archived.", archiver.backlog_bytes
            ),
            counter("raftkv_backup_failures_total", "Failed attempts to use the archive.", status.failures),
            counter("raftkv_backup_gaps_total", "Gaps in the archive that have required a base backup.", status.gaps),
            counter(
                "raftkv_backup_base_backups_total", "Base backups that this member has archived.", status.base_backups
            ),
            gauge(
                "raftkv_backup_verified_timestamp_seconds", "When the archive was last verified; 0: unknown.", verified
            ),
        )
        return "".join(own).encode()
