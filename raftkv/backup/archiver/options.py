"""The inputs of an archiver: limits, intervals, threads, clock and randomness."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from random import Random

from raftkv.load.memory import MemoryBudget
from raftkv.replica.runtime.background import Blocking


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveOptions:
    """Limits and intervals. Only the first three are settings; tests and the simulation vary the others."""

    retention_seconds: float
    upload_seconds: float = 0.5
    """Interval between two uploads of changes. Writes that wait for it are lost if all members are lost."""
    check_seconds: float = 24 * 3600.0
    """Time after which an object is read again, and the archive is replayed again. New objects do not wait for it."""
    check_bytes_per_second: float = 8 << 20
    """Maximum rate at which checks read the archive."""
    access_seconds: float = 15.0
    """Pause between two reads of the label, and between two comparisons of the members' clocks."""
    marker_seconds: float = 2.0
    """Pause between two timeline markers while there are writes."""
    idle_seconds: float = 30.0
    """Pause between two timeline markers without writes. They tell an idle cluster from a backup that has stopped."""
    hash_seconds: float = 10.0
    """Shortest pause between two recorded hashes."""
    hash_pause: float = 1000.0
    """Pause between two hashes, as a multiple of the time for one. A verification computes each of them again."""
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

    def paced(self) -> ArchiveOptions:
        """Return these options with no pause of a periodic check longer than `check_seconds`."""
        return replace(
            self,
            access_seconds=min(self.access_seconds, self.check_seconds),
            idle_seconds=min(self.idle_seconds, self.check_seconds),
            hash_seconds=min(self.hash_seconds, self.check_seconds),
        )

    @property
    def round_seconds(self) -> float:
        """Interval between two rounds of maintenance."""
        return min(self.maintenance_seconds, self.retention_seconds / 4, self.check_seconds)

    @property
    def base_interval_seconds(self) -> float:
        """Age of the newest base backup at which the next is due."""
        return min(self.base_backup_seconds, self.retention_seconds / 2)

    @property
    def silence_seconds(self) -> float:
        """Longest pause between two uploads of a healthy cluster, even if it is idle."""
        return self.idle_seconds + self.marker_seconds + self.upload_seconds


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiveEnvironment:
    """Threads, clock and randomness. A slow archive holds up only the first three threads."""

    upload_thread: Blocking
    """Uploads changes."""
    maintenance_thread: Blocking
    """Lists, merges, deletes, and uploads base backups."""
    proof_thread: Blocking
    """Proves the access regularly. Behind an upload on a slow link, the archive would seem to hang."""
    store_thread: Blocking
    """Reads and hashes the store."""
    now_us: Callable[[], int]
    """Unix time in microseconds."""
    monotonic: Callable[[], float]
    """Seconds on a clock that nobody sets. Unlike `loop.time()`, it is not cached."""
    rng: Random
    memory: MemoryBudget
    """Counts the backlog."""
    verify: Callable[[str, int], Awaitable[None]] | None = None
    """Runs a `Verification` of a timeline from the base backup at an index, without slowing the member down. It raises
    `Damaged` after a failed verdict, and another `ArchiveError` without a verdict. None: the operator verifies."""
