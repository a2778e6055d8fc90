"""Detection of a stalled disk: how long the writes of the log and of the store take.

Time is counted in ticks, not read from a clock. A suspended process or a busy event loop also delays the end of a
write, but it stops the ticks as well, and so is not taken for a stalled disk. An idle member writes nothing, so it
notices a stall only at its next write.
"""

import logging
from dataclasses import dataclass

from raftkv.raft import DiskStatus

logger = logging.getLogger(__name__)

FLUSH_SECONDS = 5.0
FLUSH_BYTES_PER_SECOND = 1 << 20
"""Time and speed that a flush is allowed before it counts as late. It competes with the event loop for the interpreter,
and no request waits for it."""
SETTLE_ELECTIONS = 2
"""Election timeouts for which the disk still counts as stalled after a late write, unless a prompt one follows."""
MEMORY_ELECTIONS = 60
"""Election timeouts for which a late write is remembered."""


class WriteTimer:
    """Times one kind of write, of which at most one is in progress."""

    def __init__(self) -> None:
        self.writing = False
        """Whether a write is in progress."""
        self._allowed = self._elapsed = 0
        self.last_ticks = 0
        """Ticks by which the last completed write was late."""
        self.ticks_since_last = 0

    def begin(self, allowed_ticks: int = 0) -> None:
        """Record the start of a write that is late after `allowed_ticks`."""
        self.writing, self._allowed, self._elapsed = True, allowed_ticks, 0

    def end(self) -> None:
        """Record the end of the write."""
        self.last_ticks, self.ticks_since_last = self.current_ticks, 0
        self.writing = False

    def tick(self) -> None:
        """Advance time by one tick."""
        self._elapsed += 1
        self.ticks_since_last += 1

    @property
    def current_ticks(self) -> int:
        """Ticks by which the write in progress is late; 0 if there is none."""
        return max(0, self._elapsed - self._allowed) if self.writing else 0

    def recent_ticks(self, within_ticks: int) -> int:
        """Return the longer delay of the write in progress and of the last one, if that ended `within_ticks` ago."""
        return max(self.current_ticks, self.last_ticks if self.ticks_since_last <= within_ticks else 0)


@dataclass(eq=False, repr=False)
class DiskMonitor:
    """Decides whether this member's disk is stalled, and logs when that changes.

    The disk is stalled when a write is late by an election timeout.
    """

    election_ticks: int
    tick_seconds: float
    max_index_bytes: int = 0
    """Limit of the index, which is only passed on to the leader; 0: none."""

    def __post_init__(self) -> None:
        self.log = WriteTimer()
        self.store = WriteTimer()
        self.problem = ""
        """Why the disk counts as stalled; empty if it does not."""
        self._remembered_ticks = 0
        """Ticks until the last stall is forgotten."""
        self.reported = DiskStatus()
        """The state of the storage at the last `report`, which `tick` completes."""
        self.shortage = ""
        """Why the disk has no room to catch up with the leader; empty if it has."""

    def report(self, status: DiskStatus, shortage: str) -> None:
        """Record the other problems of the storage."""
        self.reported, self.shortage = status, shortage

    def flush_began(self, size_bytes: int) -> None:
        """Record the start of a flush of the store."""
        self.store.begin(int((FLUSH_SECONDS + size_bytes / FLUSH_BYTES_PER_SECOND) / self.tick_seconds))

    @property
    def blocked_ticks(self) -> int:
        """Ticks by which the oldest write in progress is late."""
        return max(self.log.current_ticks, self.store.current_ticks)

    def tick(self) -> DiskStatus:
        """Advance time by one tick, and return the state of the disk."""
        self.log.tick()
        self.store.tick()
        problem = self._find_problem()
        if problem and not self.problem:
            logger.warning("%s; this member is not ready until the disk responds in time", problem)
        elif self.problem and not problem:
            logger.info("the disk is no longer stalled")
        self.problem = problem
        memory = MEMORY_ELECTIONS * self.election_ticks
        self._remembered_ticks = memory if problem else max(0, self._remembered_ticks - 1)
        ticks = max(self.log.recent_ticks(memory), self.store.recent_ticks(memory))
        stalled, recently, limit = bool(problem), self._remembered_ticks > 0, self.max_index_bytes
        return self.reported._replace(ticks=ticks, stalled=stalled, stalled_recently=recently, max_index_bytes=limit)

    def _find_problem(self) -> str:
        limit = self.election_ticks
        if (ticks := self.log.recent_ticks(SETTLE_ELECTIONS * limit)) >= limit:
            return f"the disk is stalled: a sync of the log has taken {ticks * self.tick_seconds:.1f} s"
        if (ticks := self.store.recent_ticks(SETTLE_ELECTIONS * limit)) >= limit:
            seconds = FLUSH_SECONDS + ticks * self.tick_seconds
            return f"the disk is stalled: a flush of the store has taken at least {seconds:.1f} s"
        return ""
