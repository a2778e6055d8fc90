"""The continuous backup of a member: its settings, its threads and its metrics."""

import random
import time
from collections.abc import Callable, Iterable
from functools import partial

from raftkv.backup.archive import ArchiveError, BlockEncoder, open_bucket
from raftkv.backup.archiver import ArchiveContext, ArchiveEnvironment, ArchiveOptions, Archiver
from raftkv.replica.replica import Replica
from raftkv.replica.runtime.background import Blocking
from raftkv.server.config import Config, StartError
from raftkv.server.gateway.backup_metrics import archiver_metrics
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
        self._metrics: Callable[[], Iterable[str]] = tuple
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
        context = ArchiveContext(
            replica.components.archive_source, self._bucket, self._encoder, self._options, environment
        )
        archiver = Archiver(context)
        self._metrics = partial(archiver_metrics, archiver, context)
        archiver.start()

        async def close() -> None:
            self._metrics = tuple
            # Skip the final upload if the replica has failed, because its state may be wrong.
            await archiver.close(upload=not replica.fail_stop.failed.done())

        self._scope.closing.push_async_callback(close)

    def render(self) -> bytes:
        """Return the metrics in Prometheus' text format 0.0.4; none without an archiver."""
        return "".join(self._metrics()).encode()
