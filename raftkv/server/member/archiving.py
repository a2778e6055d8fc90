"""The archiver of a member with --backup-url: its settings and its threads."""

import asyncio
import contextlib
import logging
import os
import random
import time
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from pathlib import Path

from raftkv.backup.archive import ArchiveError, BlockEncoder, open_bucket
from raftkv.backup.archiver import ArchiveContext, ArchiveEnvironment, ArchiveOptions, Archiver
from raftkv.backup.archiver.verifier_process import VerifierProcess
from raftkv.replica.archive_source import ArchiveSource
from raftkv.replica.replica import Replica
from raftkv.replica.runtime.background import Blocking
from raftkv.server.config import Config, StartError
from raftkv.server.datadir.data_dir import VERIFICATION, member_directory
from raftkv.server.member.resource_scope import ResourceScope
from raftkv.server.monitoring.archiver_metrics import archiver_metrics
from raftkv.system import files
from raftkv.system.timeouts import CHILD_EXIT_SECONDS

logger = logging.getLogger(__name__)


class Archiving:
    """Runs an archiver beside each replica."""

    def __init__(self, config: Config, scope: ResourceScope) -> None:
        """Check the backup settings without contacting the archive, so that a member can start while it is down.

        Raises:
            StartError: a setting is invalid, or needs an extra that is not installed.
        """
        self._config = config
        self._scope = scope
        self._directory = member_directory(os.path.abspath(config.data_dir))
        self._options = ArchiveOptions(
            retention_seconds=config.backup_retention_seconds,
            upload_seconds=config.backup_interval_seconds,
            check_seconds=config.backup_check_interval_seconds,
        ).paced()
        flag = "--backup-url"
        try:
            self._bucket = open_bucket(config.backup_url)
            flag = "--backup-recipient"
            self._encoder = BlockEncoder(config.backup_recipient)
        except ArchiveError as error:
            raise StartError(f"{flag}: {error}") from error

    def attach(self, replica: Replica, thread: Callable[[str], Blocking]) -> Callable[[], Iterable[str]]:
        """Archive the changes of a replica that has not started, until the end of the resource scope.

        `thread` starts a worker thread with the given name. Return a function that yields the archiver's metrics.
        """
        source = replica.components.archive_source
        verifies = self._config.backup_verify and not self._encoder.recipients
        environment = ArchiveEnvironment(
            upload_thread=thread("backup-upload"),
            maintenance_thread=thread("backup-maintenance"),
            proof_thread=thread("backup-proof"),
            store_thread=thread("backup-store"),
            now_us=lambda: time.time_ns() // 1000,
            monotonic=time.monotonic,
            rng=random.SystemRandom(),
            memory=replica.api.memory,
            verify=self._verifier(source, self._bucket.url, thread("backup-verify")).verify if verifies else None,
        )
        # Errors are ignored here, because the archiver reports an archive that it cannot reach.
        environment.maintenance_thread(partial(_warn_if_local, self._bucket.url, self._directory), lambda _: None)
        options = replace(
            self._options, object_bytes=min(self._options.object_bytes, replica.api.memory.limits.window_bytes)
        )
        context = ArchiveContext(source, self._bucket, self._encoder, options, environment)
        archiver = Archiver(context)
        archiver.start()

        async def close() -> None:
            # Skip the final upload if the replica has failed, because its state may be wrong.
            await archiver.close(upload=not replica.fail_stop.failed.done())

        self._scope.closing.push_async_callback(close)
        return partial(archiver_metrics, archiver, context)

    def _verifier(self, source: ArchiveSource, url: str, thread: Blocking) -> VerifierProcess:
        directory = os.path.join(self._directory, VERIFICATION)
        verifier = VerifierProcess(source, url, directory, thread, self._options.check_bytes_per_second)

        async def close() -> None:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(verifier.wait_idle(), CHILD_EXIT_SECONDS)

        self._scope.closing.push_async_callback(close)
        return verifier


def _warn_if_local(url: str, data_directory: str) -> None:
    """Warn if an archive is, or would be created, on the file system of the data. Blocks while a mount hangs."""
    if url.startswith("file://"):
        path = Path(files.path_of_url(url))
        if (path if path.exists() else path.parent).stat().st_dev == os.stat(data_directory).st_dev:
            logger.warning(
                "the archive %s is on the same file system as this member's data, and would be lost with it: check "
                "that its storage is mounted",
                url,
            )
