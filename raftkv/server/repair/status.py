"""What a member reports about its repairs. Unlike its other metrics, this outlives a replica."""

import asyncio
import contextlib

from raftkv.replica.persistence.disk_space import REPAIR, DiskSpace
from raftkv.server.datadir.quarantine import DAMAGED, DIFFERED, LOST, Quarantine
from raftkv.server.monitoring.metrics import counter, gauge, missing_space


class RepairStatus:
    """The repairs so far, and the files that they have quarantined."""

    def __init__(self) -> None:
        self.repairs = 0
        """Number of stores that this process has replaced."""
        self._space: DiskSpace | None = None
        self._quarantined: dict[str, int] = {}
        self._quarantine: Quarantine | None = None
        self._counting: asyncio.Future[None] | None = None

    def attempt(self, space: DiskSpace) -> None:
        """Record that an attempt to repair begins.

        The disk space that the previous attempt lacked is still reported, until this attempt is offered a store.
        """
        if self._space is not None:
            space.missing_bytes.update(self._space.missing_bytes)
        self._space = space

    def returned(self) -> None:
        """Record that the member has a replica again, which takes over the reporting of missing disk space."""
        self._space = None

    def repaired(self) -> None:
        """Record that the store was replaced."""
        self.repairs += 1

    def count(self, quarantine: Quarantine) -> None:
        """Count the directories with quarantined files. Blocks."""
        self._quarantined = {
            kind: len([*filter(quarantine.files, quarantine.directories(kind))]) for kind in (DAMAGED, DIFFERED, LOST)
        }
        self._quarantine = quarantine

    def _count_again(self, quarantine: Quarantine) -> None:
        with contextlib.suppress(OSError):
            self.count(quarantine)

    def render(self) -> bytes:
        """Return the metrics in Prometheus' text format 0.0.4."""
        # Count again, because an operator may have removed directories. A thread does it, so that a slow disk cannot
        # block this scrape; the next scrape shows the result.
        if self._quarantine and any(self._quarantined.values()) and (self._counting is None or self._counting.done()):
            self._counting = asyncio.get_running_loop().run_in_executor(None, self._count_again, self._quarantine)
        counts = (({"kind": kind}, number) for kind, number in self._quarantined.items())
        missing = "" if self._space is None else missing_space({REPAIR: self._space.missing_bytes[REPAIR]})
        own = (
            counter("raftkv_store_repairs_total", "Stores replaced with that of another member.", self.repairs),
            gauge("raftkv_quarantined_directories", "Directories with quarantined files.", counts),
        )
        return "".join((*own, missing)).encode()
