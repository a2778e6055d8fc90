"""The inputs of an archiver: limits, intervals, threads, clock and randomness."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from raftkv.replica.runtime.background import Blocking


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveOptions:
    """Limits and intervals. Only the retention is a setting; tests and the simulation vary the others."""

    retention_seconds: float
    upload_seconds: float = 0.5
    """Interval between two uploads of changes. Writes that wait for it are lost if all members are lost."""
    marker_seconds: float = 2.0
    """Pause between two timeline markers while there are writes."""
    idle_seconds: float = 30.0
    """Pause between two timeline markers without writes. They tell an idle cluster from a backup that has stopped."""
    hash_seconds: float = 10.0
    """Shortest pause between two recorded hashes."""
    maintenance_seconds: float = 60.0
    """Pause between two listings of the archive."""
    base_backup_seconds: float = 24 * 3600.0
    """Longest time between two base backups. It is at most half of the retention."""
    base_backup_after_bytes: int = 256 << 20
    """Minimum size of the changes since the last base backup before their size makes another one due."""
    backlog_bytes: int = 64 << 20
    """Memory for changes that are not archived yet."""
    object_bytes: int = 16 << 20
    """Target size of an object in the archive."""
    block_bytes: int = 1 << 20
    """Target size of a block, before compression."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveEnvironment:
    """Threads, clock and randomness. A slow archive holds up only the first two threads."""

    upload_thread: Blocking
    """Uploads changes."""
    maintenance_thread: Blocking
    """Lists, merges, deletes, and uploads base backups."""
    store_thread: Blocking
    """Reads and hashes the store."""
    now_us: Callable[[], int]
    """Unix time in microseconds."""
    rng: Random
