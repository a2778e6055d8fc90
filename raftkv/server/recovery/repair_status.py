"""What a member reports about its repairs. Unlike its other metrics, this outlives a replica."""

import asyncio
import contextlib

from raftkv.replica.persistence.space_check import Room
from raftkv.server.datadir.quarantine import DAMAGED, DIFFERED, LOST, Kept
from raftkv.server.gateway.metrics import counter, gauge, missing_space


class RepairStatus:
    """The repairs so far, and the files that they have kept."""

    def __init__(self) -> None:
        self.repairs = 0
        """Number of stores that this process has replaced."""
        self._room: Room | None = None
        self._kept: dict[str, int] = {}
        self._directories: Kept | None = None
        self._counting: asyncio.Future[None] | None = None

    def attempt(self, room: Room) -> None:
        """Record that an attempt to repair begins. It lacks what the last one lacked, until it is offered a store."""
        if self._room is not None:
            room.assume_as(self._room)
        self._room = room

    def returned(self) -> None:
        """Record that the member has a replica again, which reports the space that it lacks."""
        self._room = None

    def repaired(self) -> None:
        """Record that the store was replaced."""
        self.repairs += 1

    def count(self, kept: Kept) -> None:
        """Count the directories with files that are kept for inspection. Blocks."""
        self._kept = {kind: len([*filter(kept.files, kept.directories(kind))]) for kind in (DAMAGED, DIFFERED, LOST)}
        self._directories = kept

    def _count_again(self, kept: Kept) -> None:
        with contextlib.suppress(OSError):
            self.count(kept)

    def render(self) -> bytes:
        """Return the metrics in Prometheus' text format 0.0.4."""
        # An operator may remove the directories. The next scrape shows that, because a disk must not block this one.
        if self._directories and any(self._kept.values()) and (self._counting is None or self._counting.done()):
            self._counting = asyncio.get_running_loop().run_in_executor(None, self._count_again, self._directories)
        kept = (({"kind": kind}, number) for kind, number in self._kept.items())
        missing = "" if self._room is None else missing_space({"repair": self._room.missing_bytes})
        own = (
            counter("raftkv_store_repairs_total", "Stores replaced with that of another member.", self.repairs),
            gauge("raftkv_kept_directories", "Directories with files that are kept for inspection.", kept),
        )
        return "".join((*own, missing)).encode()
