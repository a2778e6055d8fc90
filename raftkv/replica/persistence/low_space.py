"""What a running member does about a lack of disk space, other than raising NOSPACE (docs/decisions/0033).

It deletes quarantined files before the disk is full, tells the leader when it is, and reports the space that it lacks.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from raftkv.raft import RaftNode
from raftkv.replica.persistence.quota import CLEAR_MARGIN, Quota
from raftkv.replica.persistence.space_check import HEADROOM, SpaceCheck, shortage_text
from raftkv.replica.runtime.background import Blocking
from raftkv.replica.runtime.disk_monitor import DiskMonitor
from raftkv.replica.runtime.protocols import Volume
from raftkv.store.mvcc import Store

logger = logging.getLogger(__name__)

LEAVING_HEADROOM = HEADROOM + CLEAR_MARGIN
"""`HEADROOM` before a member leaves for a repair. The store must still fit if the log takes another segment first."""
RELIEF_SECONDS = 1.0
"""Interval at which a member that is low on space looks for quarantined files."""
ALARM_DELAY_SECONDS = 2.0
"""Longest time for which NOSPACE waits for a deletion of quarantined files, from when the space became low."""


class LowSpaceHandler:
    """Frees and reports the space that this member lacks for a snapshot, a repair, or a learner's entries."""

    def __init__(
        self,
        node: RaftNode,
        store: Store,
        quota: Quota,
        disk: DiskMonitor,
        *,
        volume: Volume | None,
        confirm: Callable[[], Awaitable[bool]],
        thread: Blocking,
    ) -> None:
        """Create the space checks for snapshots and for repairs.

        Args:
            node: the Raft node, which is only read.
            store: shows damage and the size of unflushed records.
            quota: provides the last measurement of the free space.
            disk: passes the state of the disk on to the leader.
            volume: the file system that holds the data; None: everything fits.
            confirm: returns whether a healthy majority holds every committed entry, so that quarantined files may be
                deleted.
            thread: measures the free space, and deletes quarantined files.
        """
        self._node = node
        self._store = store
        self._quota = quota
        self._disk = disk
        self._reserve_bytes = 0 if volume is None else volume.reserve_bytes
        self._margin_bytes = int(CLEAR_MARGIN * self._reserve_bytes)
        """Free space beyond the reserve below which this member is low on space."""
        self._loop = asyncio.get_running_loop()
        self.for_snapshot = SpaceCheck("a snapshot", volume, confirm=confirm, thread=thread)
        self.for_repair = SpaceCheck("a repair", volume, confirm=confirm, thread=thread, headroom=LEAVING_HEADROOM)
        self._last_index = node.log.last_index
        self._full_bytes = 0
        """Space that must be freed before the disk no longer counts as full."""
        self._relief: asyncio.Task[None] | None = None
        self._relieved_at = float("-inf")
        self._fitted_at = self._loop.time()
        """When the space was last taken to be enough. An attempt to delete files sets -inf, which ends the delay."""
        self._quarantined = True
        """Whether there may be quarantined files to delete. They are only created while no replica runs."""

    @property
    def delays_alarm(self) -> bool:
        """Whether space has become low so recently that NOSPACE must wait for the deletion of quarantined files."""
        recent = self._loop.time() - self._fitted_at < ALARM_DELAY_SECONDS
        return recent and self._quarantined and not self._quota.fits(self._margin_bytes)

    def missing_bytes(self) -> dict[str, int]:
        """Return the space that is lacking, by purpose. A voter that lacks room for entries raises NOSPACE instead."""
        return {
            "snapshot": self.for_snapshot.missing_bytes,
            "repair": self.for_repair.missing_bytes,
            "entries": 0 if self._node.id in self._node.conf_state.voters else self._full_bytes,
        }

    @property
    def problem(self) -> str:
        """Why this member cannot catch up with the leader, and the remedy; empty if space is not the reason."""
        missing = self.missing_bytes()["entries"]
        return self.for_snapshot.problem or (shortage_text("more entries", missing) if missing else "")

    def tick(self) -> None:
        """Act on the last measurement of the disk."""
        self.report()
        self._relieve()

    def report(self) -> None:
        """Pass the last measurement of the disk on to the disk monitor."""
        quota, damaged = self._quota, self._store.backend.damage is not None
        if self._last_index != self._node.log.last_index:
            self._last_index = self._node.log.last_index
            self.for_snapshot.forget()
        if not damaged:
            self.for_repair.forget()
        was_full = self._full_bytes > 0
        if was_full or quota.disk_full:
            self._full_bytes = quota.missing_bytes(int(HEADROOM * self._reserve_bytes))
        if not was_full and self.missing_bytes()["entries"]:
            logger.error("%s. Until then, this learner receives no data, and is not promoted", self.problem)
        full = self._full_bytes > 0
        self._disk.report(
            full=full, damaged=damaged, shortage=self.problem, has_capacity=not (full or quota.index_full)
        )

    def _relieve(self) -> None:
        """Delete quarantined files once the free space is below the threshold for clearing NOSPACE.

        The alarm is only raised at a lower threshold, so the files are usually deleted before they can cause it. The
        first call also finds out whether there are any.
        """
        now = self._loop.time()
        if self._quota.fits(self._margin_bytes):
            self._fitted_at = now
            if self._relief is None:
                self._relief = self._loop.create_task(self._delete(0))
        elif (self._relief is None or self._relief.done()) and now - self._relieved_at >= RELIEF_SECONDS:
            self._relieved_at = now
            wanted = self._reserve_bytes + self._margin_bytes + self._store.backend.pending_bytes + 1
            self._relief = self._loop.create_task(self._delete(wanted))

    async def _delete(self, wanted_bytes: int) -> None:
        self._quarantined = await self.for_snapshot.relieve(wanted_bytes)
        if wanted_bytes:
            self._fitted_at = float("-inf")

    def close(self) -> None:
        """Begin no further deletion."""
        if self._relief is not None:
            self._relief.cancel()
