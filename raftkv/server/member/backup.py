"""The continuous backup of a member, or the warning that it has stopped."""

import logging
from collections.abc import Callable, Iterable
from functools import partial

from raftkv.replica.archive_source import ArchiveSource
from raftkv.replica.replica import Replica
from raftkv.replica.runtime.background import Blocking
from raftkv.replica.runtime.protocols import Until
from raftkv.server.config import Config
from raftkv.server.member.resource_scope import ResourceScope
from raftkv.server.monitoring.backup_metrics import stopped_metrics
lazy from raftkv.server.member.archiving import Archiving

logger = logging.getLogger(__name__)


class Backup:
    """Runs an archiver beside each replica, if --backup-url is set."""

    def __init__(self, config: Config, scope: ResourceScope) -> None:
        """Check the backup settings without contacting the archive, so that a member can start while it is down.

        Raises:
            StartError: a setting is invalid, or needs an extra that is not installed.
        """
        self._config = config
        self._scope = scope
        self._metrics: Callable[[], Iterable[str]] = tuple
        self._archiving = None
        if config.backup_url not in ("", "none"):
            self._archiving = Archiving(config, scope)

    def attach(self, replica: Replica, thread: Callable[[str], Blocking]) -> None:
        """Archive the changes of a replica that has not started, until the end of the resource scope.

        `thread` starts a worker thread with the given name.
        """
        source = replica.components.archive_source
        self._scope.closing.callback(self._forget_metrics)
        if self._archiving is not None:
            self._metrics = self._archiving.attach(replica, thread)
        elif not self._config.backup_url:
            self._metrics = partial(stopped_metrics, source)
            self._scope.task(_warn_if_stopped(source, replica.until))

    def render(self) -> bytes:
        """Return the metrics in Prometheus' text format 0.0.4; none if there has never been a backup."""
        return "".join(self._metrics()).encode()

    def _forget_metrics(self) -> None:
        self._metrics = tuple


async def _warn_if_stopped(source: ArchiveSource, until: Until) -> None:
    """Warn once the state shows that the cluster has had an archive."""
    # A subscription would make every write of a cluster without a backup record its changes.
    await until(lambda: source.marker.url, lazy=True)
    logger.warning(
        "this cluster's data has been archived to %s, but this member has no --backup-url, so it archives nothing. Set "
        "that flag, or confirm that no backup is wanted with --backup-url none",
        source.marker.url,
    )
