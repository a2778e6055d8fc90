"""The archiver.

Writing, in every member, through `raftkv.replica.archive_source`:
    archiver     keeps applied changes, and uploads them while this member leads
    backlog      those changes, within a limit
    maintenance  takes base backups, merges and deletes; `retention` is its policy
    status       counters, and retries
    options      limits, threads and the clock
"""

from raftkv.backup.archiver.archiver import Archiver
from raftkv.backup.archiver.options import ArchiveEnvironment, ArchiveOptions

__all__ = ["ArchiveEnvironment", "ArchiveOptions", "Archiver"]
