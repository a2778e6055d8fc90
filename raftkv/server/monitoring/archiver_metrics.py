"""The metrics of the continuous backup. They say only what has been checked, and when."""

from collections.abc import Iterator

from raftkv.backup.archive.names import MICROSECONDS
from raftkv.backup.archiver import ArchiveContext, Archiver, Problem
from raftkv.server.monitoring.backup_metrics import stopped_gauge
from raftkv.server.monitoring.metrics import counter, gauge


def archiver_metrics(archiver: Archiver, context: ArchiveContext) -> Iterator[str]:
    """Yield the metrics of a member with --backup-url. The results of checks are 0 unless it leads."""
    status, options = context.status, context.options
    settings = {
        "url": context.bucket.url,
        "recipients": ",".join(context.encoder.recipients),
        "timeline": context.source.marker.timeline,
    }
    yield gauge("raftkv_backup_info", "Always 1.", [(settings, 1)])
    yield gauge("raftkv_backup_interval_seconds", "The value of --backup-interval.", options.upload_seconds)
    yield gauge("raftkv_backup_check_interval_seconds", "The value of --backup-check-interval.", options.check_seconds)
    verifies = context.environment.verify is not None
    yield gauge("raftkv_backup_verifies", "1 if this member verifies the archive while it leads.", verifies)
    yield stopped_gauge(context.source, stopped=False)
    problems = (({"kind": kind.value}, kind in status.problems) for kind in Problem)
    yield gauge("raftkv_backup_problem", "1 while the backup has this problem.", problems)
    yield gauge("raftkv_backup_age_seconds", "Age of the oldest write that is not archived.", archiver.age_seconds)
    yield gauge("raftkv_backup_backlog_bytes", "Memory for changes that may not be archived.", archiver.backlog_bytes)
    yield counter("raftkv_backup_failures_total", "Failed attempts to use the archive.", status.failures)
    yield counter("raftkv_backup_gaps_total", "Gaps in the archive that have required a base backup.", status.gaps)
    yield counter("raftkv_backup_base_backups_total", "Base backups archived by this member.", status.base_backups)
    yield gauge("raftkv_backup_oldest_revision", "Revision from which no gap is known.", status.oldest_revision)
    for name, result, checked in (
        ("intact", "has intact checksums", status.intact),
        ("verified", "was replayed and has matched", status.verified),
    ):
        revision, seconds = (0, 0.0) if checked is None else (checked.revision, checked.time_us / MICROSECONDS)
        yield gauge(f"raftkv_backup_{name}_revision", f"Newest revision that {result}; 0: none.", revision)
        yield gauge(f"raftkv_backup_{name}_timestamp_seconds", "When that revision was checked.", seconds)
    now = context.environment.monotonic()
    waits = (
        ({"check": name}, 0.0 if since is None else now - since)
        for name, since in (("intact", status.unchecked_since), ("verified", status.unverified_since))
    )
    yield gauge("raftkv_backup_unchecked_seconds", "Running time since the archive last passed a check.", waits)
