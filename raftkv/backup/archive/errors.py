"""The errors of archives."""

from raftkv.backup.snapshot.snapshot_file import OfflineError


class ArchiveError(OfflineError):
    """An archive cannot be read or written. The message is one line with a remedy, and never contains credentials."""


class ObjectMissing(ArchiveError):
    """The archive has no object with this name."""


class Damaged(ArchiveError):
    """The contents of the archive are wrong. Unlike an outage or a missing key, this calls for a new base backup."""


def missing_extra(purpose: str, extra: str) -> ArchiveError:
    """Return the error for an optional dependency that is not installed."""
    return ArchiveError(
        f"{purpose} needs raftkv's extra {extra}, which is not installed. In a clone of raftkv, run: "
        f"pip install '.[{extra}]'"
    )
