"""The space quota: maximum size of the store and minimum free disk space, beyond which a member raises NOSPACE."""

import asyncio
import contextlib
from typing import TYPE_CHECKING

from raftkv import errors
from raftkv.replica.alarms import NOSPACE

if TYPE_CHECKING:
    from raftkv.replica.replica import Replica

DEFAULT_BYTES = 2 << 30
RESERVE_BYTES = 64 << 20
"""Free disk space that writes may not use. It is needed for a flush, for the log of requests that free space, and for
other programs."""
MEASURE_SECONDS = 0.5
"""Interval at which the free disk space is measured."""


class Quota:
    """The space quota of one member, with etcd's rules and costs.

    The size is that of the file, which only shrinks through defragmentation, or of the data in use and not yet flushed
    if that is larger. A nearly full disk counts as an exceeded quota.
    """

    def __init__(self, replica: "Replica") -> None:
        self._replica = replica
        self._store = replica.store
        self._free_bytes: int | None = None
        """Result of the last measurement, which any thread may replace."""
        self._measured_at = float("-inf")
        self._measuring = False
        self._alarm: asyncio.Future[list[bytes]] | None = None
        self.bytes = replica.options.quota_bytes or DEFAULT_BYTES
        """Maximum size of the store; less than 0: no limit."""

    def tick(self, now: float) -> None:
        """Measure the free disk space periodically, and raise the alarm if the disk is nearly full.

        The log's thread measures it. On a stalled network file system the query blocks, and it then delays the next
        write of the log instead of the event loop.
        """
        replica = self._replica
        if replica.ports.free_bytes is not None and not self._measuring and now - self._measured_at >= MEASURE_SECONDS:
            self._measuring, self._measured_at = True, now
            replica.jobs.run(replica.ports.wal_thread, self._measure, self._measured)

    def _measured(self) -> None:
        self._measuring = False
        if self.disk_full and not self._replica.stopped:
            self.raise_alarm()

    def _measure(self) -> None:
        if self._replica.ports.free_bytes is not None:
            self._free_bytes = self._replica.ports.free_bytes()

    @property
    def disk_full(self) -> bool:
        """Whether the disk is nearly full."""
        return not self._fits(0)

    @property
    def used_up(self) -> bool:
        """Whether the store has reached its maximum size."""
        return 0 <= self.bytes <= self._store.backend.quota_bytes

    def admits(self, cost_bytes: int) -> bool:
        """Whether a request of this cost fits. A cost of 0 always fits."""
        if not cost_bytes:
            return True
        if not (self.bytes < 0 or self._store.backend.quota_bytes + cost_bytes < self.bytes):
            return False
        if self._fits(cost_bytes):
            return True
        # Space may have been freed since the last measurement.
        self._measure()
        return self._fits(cost_bytes)

    def _fits(self, cost_bytes: int) -> bool:
        free = self._free_bytes
        return free is None or free - self._store.backend.pending_bytes - cost_bytes > RESERVE_BYTES

    def raise_alarm(self) -> None:
        """Raise NOSPACE for this member unless it is active: the other members accept puts that must also be stored
        here."""
        replica = self._replica
        if replica.alarms.is_on(NOSPACE, replica.node.id) or not replica.node.leader:
            return
        if self._alarm is None or self._alarm.done():
            # Refused while too many proposals are waiting: the next put or measurement tries again.
            with contextlib.suppress(errors.RequestTooManyRequests):
                self._alarm = replica.raise_alarm(NOSPACE, replica.node.id)
                # Ignore its outcome.
                self._alarm.add_done_callback(lambda alarm: alarm.cancelled() or alarm.exception())
