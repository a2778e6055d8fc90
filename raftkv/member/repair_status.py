"""What a member reports about its repairs. Unlike its other metrics, this outlives a replica."""

import asyncio
import contextlib

from raftkv.gateway.metrics import counter, gauge
from raftkv.member.kept import DAMAGED, DIFFERED, LOST, Kept


class RepairStatus:
    """Whether a member has left for a repair, and the repairs so far."""

    def __init__(self) -> None:
        self.problem = ""
        """Why the member has left; empty if it has not."""
        self._rejoining = False
        self._repairs = 0
        self._kept: dict[str, int] = {}
        self._directories: Kept | None = None
        self._counting: asyncio.Future[None] | None = None

    def left(self, problem: str, *, rejoining: bool = False) -> None:
        """Record that the member has left, unless it has not returned since an earlier problem."""
        self.problem = self.problem or problem
        self._rejoining |= rejoining

    def repaired(self) -> None:
        """Record that the store was replaced."""
        self._repairs += 1

    def returned(self) -> None:
        """Record that the member has a replica again."""
        self.problem, self._rejoining = "", False

    def count(self, kept: Kept) -> None:
        """Count the directories with files that are kept for inspection. Blocks."""
        self._kept = {kind: len(kept.directories(kind)) for kind in (DAMAGED, DIFFERED, LOST)}
        self._directories = kept

    def _count_again(self, kept: Kept) -> None:
        with contextlib.suppress(OSError):
            self.count(kept)

    def absence(self) -> str:
        """Return why the member has no replica."""
        doing = "rejoining" if self._rejoining else "being repaired"
        return f"this member is {doing}: {self.problem}" if self.problem else "this member has not started yet"

    def render(self) -> bytes:
        """Return the metrics in Prometheus' text format 0.0.4."""
        # An operator may remove the directories. The next scrape shows that, because a disk must not block this one.
        if self._directories and any(self._kept.values()) and (self._counting is None or self._counting.done()):
            self._counting = asyncio.get_running_loop().run_in_executor(None, self._count_again, self._directories)
        kept = (({"kind": kind}, number) for kind, number in self._kept.items())
        own = (
            gauge("raftkv_repair_in_progress", "1 while this member has left for a repair.", bool(self.problem)),
            counter("raftkv_store_repairs_total", "Stores replaced with that of another member.", self._repairs),
            gauge("raftkv_kept_directories", "Directories with files that are kept for inspection.", kept),
        )
        return "".join(own).encode()
