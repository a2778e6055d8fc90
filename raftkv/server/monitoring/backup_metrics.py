"""The metrics of the continuous backup that need no archiver. `archiver_metrics` has the others."""

import re
from collections.abc import Iterator

from raftkv.replica.archive_source import ArchiveSource
from raftkv.server.monitoring.metrics import gauge


def stopped_metrics(source: ArchiveSource) -> Iterator[str]:
    """Yield the metrics of a member without --backup-url: none, unless its data has been archived before."""
    if source.marker.url:
        yield stopped_gauge(source, stopped=True)


def stopped_gauge(source: ArchiveSource, *, stopped: bool) -> str:
    """Return the metric that says whether data that has had an archive is no longer archived."""
    marker = source.marker
    samples = [({"url": marker.url, "timeline": marker.timeline}, stopped)]
    return gauge("raftkv_backup_stopped", "1 if the data has had an archive, but --backup-url is not set.", samples)


def without_archive_url(page: bytes) -> bytes:
    """Return a page of metrics with empty labels `url`, for the metrics port, which often requires no certificate."""
    return re.sub(rb'(\nraftkv_backup_.*?[{,]url=")(?:[^"\\]|\\.)*', rb"\1", page)
