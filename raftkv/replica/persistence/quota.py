"""The space quota: limits on the store, its index and the free disk space, beyond which a member raises NOSPACE.

The member clears its alarm at lower thresholds than those that raise it, so that the alarm does not flap.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable

from raftkv import errors
from raftkv.protocol.overload import Overloaded
from raftkv.replica.runtime.background import BackgroundJobs, Blocking
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.protocols import Proposer, RaftView, Volume
from raftkv.replica.state.alarms import NOSPACE, Alarms, clear_alarm, raise_alarm
from raftkv.store.mvcc import Store
from raftkv.system.resources import UNLIMITED

logger = logging.getLogger(__name__)

DEFAULT_BYTES = 2 << 30
RESERVE_BYTES = 64 << 20
"""Free disk space that writes may not use. It is needed for a flush, for the log of requests that free space, and for
other programs."""
CLEAR_PERCENT = 90
"""Percentage of the quota below which a member clears its alarm."""
CLEAR_MARGIN = 1.5
"""Free disk space beyond the reserve that a member needs to clear its alarm, as a multiple of the reserve. It exceeds a
segment of the log (64 MiB), because free space changes by that much whenever a segment is created or deleted."""
MEASURE_SECONDS = 0.5
"""Interval at which the free disk space is measured."""
LEASE_BYTES = 600
"""Memory of a lease with one key, and of its timer on the leader."""

_FULL_VOTER = (
    "puts are refused: delete keys or revoke leases, compact to the current revision (`raftctl compaction --physical "
    "REVISION`), and defragment this member (`raftctl defrag`). If that is not enough, raise the memory limit or "
    "--max-index-bytes"
)
# A learner refuses to defragment.
_FULL_LEARNER = "this learner is not promoted: raise the memory limit or --max-index-bytes"


def index_bytes(store: Store) -> int:
    """Return the estimated memory of a store's keys, versions and leases."""
    return store.history.index_bytes() + LEASE_BYTES * len(store.leases)


class Quota:
    """The space quota of one member, with etcd's rules and costs.

    The size is that of the data in use, flushed or not, so it falls with each compaction. A nearly full disk counts
    as an exceeded quota, and so does an index that fills its share of the memory.
    """

    def __init__(
        self,
        node: RaftView,
        store: Store,
        alarms: Alarms,
        *,
        propose: Proposer,
        may_raise: Callable[[], bool],
        max_bytes: int,
        volume: Volume | None,
        jobs: BackgroundJobs,
        thread: Blocking,
        fail_stop: FailStop,
        max_index_bytes: int = UNLIMITED,
    ) -> None:
        """Create a quota. The disk counts as free until `measure` has run.

        Args:
            node: the Raft node.
            store: the store whose size is limited.
            alarms: the active alarms, which are only read.
            propose: replicates an operation through the log.
            may_raise: returns whether this member may raise NOSPACE. If not, it only refuses its own clients.
            max_bytes: the maximum size of the store; 0: etcd's default, below 0: no limit.
            volume: the file system that holds the data; None: its free space is not watched.
            jobs: tracks work in threads, so that shutdown can wait for it.
            thread: the log's thread, which measures `volume`.
            fail_stop: shows whether the member has stopped.
            max_index_bytes: the maximum memory of the keys, versions and leases.
        """
        self._node = node
        self._store = store
        self._alarms = alarms
        self._propose = propose
        self._may_raise = may_raise
        self._volume = volume
        self._reserve_bytes = RESERVE_BYTES if volume is None else volume.reserve_bytes
        self._jobs = jobs
        self._fail_stop = fail_stop
        self._wal_thread = thread
        self._loop = asyncio.get_running_loop()
        self._measured_bytes: int | None = None
        """Result of the last measurement, which any thread may replace."""
        self._admitted_bytes = 0
        """Cost of the requests that were admitted since the last measurement."""
        self._measured_at = float("-inf")
        self._measuring = False
        self._alarm: asyncio.Future[list[bytes]] | None = None
        """The last proposal to raise or clear the alarm that no request waits for."""
        self.bytes = max_bytes or DEFAULT_BYTES
        """Maximum size of the store; less than 0: no limit."""
        self.max_index_bytes = max_index_bytes
        self.index_bytes = 0
        """Estimated memory of the keys, versions and leases at the last tick."""
        self.index_full = False
        """Whether `index_bytes` has reached `max_index_bytes`."""
        self._measure_index()

    def tick(self) -> None:
        """Measure the free disk space periodically. Raise the alarm if the disk is nearly full, or clear it.

        The log's thread measures it. On a stalled network file system the query blocks, and it then delays the next
        write of the log instead of the event loop.
        """
        now = self._loop.time()
        self._measure_index()
        if self._volume is not None and not self._measuring and now - self._measured_at >= MEASURE_SECONDS:
            self._measuring, self._measured_at = True, now
            self._jobs.run(self._wal_thread, self.measure, self._measured)
        # Keep the alarm until the free space has been measured: after a restart, the disk may still be full.
        disk_known = self._volume is None or self._measured_bytes is not None
        if self._alarms.is_automatic(self._node.id) and disk_known and self._has_room():
            self._propose_once(lambda: clear_alarm(self._propose, self._node.id, "has space again"))

    def _measure_index(self) -> None:
        self.index_bytes = index_bytes(self._store)
        was_full, self.index_full = self.index_full, self.index_bytes >= self.max_index_bytes
        if self.index_full and not was_full:
            is_learner = self._node.id in self._node.conf_state.learners
            logger.warning(
                "the index has reached its limit of %d MiB of memory, so %s",
                self.max_index_bytes >> 20,
                _FULL_LEARNER if is_learner else _FULL_VOTER,
            )

    def _measured(self) -> None:
        self._measuring = False
        if self.disk_full and not self._fail_stop.stopped:
            self.raise_alarm()

    def measure(self) -> None:
        """Measure the free disk space. Blocks."""
        if self._volume is not None:
            self._admitted_bytes = 0
            self._measured_bytes = self._volume.free_bytes()

    @property
    def disk_full(self) -> bool:
        """Whether the disk is nearly full."""
        return not self.fits(0)

    @property
    def used_up(self) -> bool:
        """Whether the store or its index has reached its maximum size."""
        return self.index_full or 0 <= self.bytes <= self._store.backend.size_in_use_bytes

    def admits(self, cost_bytes: int) -> bool:
        """Whether a request of this cost fits. A cost of 0 always fits."""
        if not cost_bytes:
            return True
        if self.index_full or not (self.bytes < 0 or self._store.backend.size_in_use_bytes + cost_bytes < self.bytes):
            return False
        # Fast clients can write more than the reserve between two measurements, so measure again if the admitted
        # requests may have filled the disk. Each counts twice: once for the log and once for the store.
        if not self.fits(cost_bytes + 2 * self._admitted_bytes):
            self.measure()
            if not self.fits(cost_bytes):
                return False
        self._admitted_bytes += cost_bytes
        return True

    async def admit(self, cost_bytes: int) -> None:
        """Check that a request fits, and otherwise wait until the NOSPACE alarm is active.

        A request that is too large although the member has room is refused without an alarm. The member would clear
        that alarm at once, and each retry would interrupt the writes of all clients again.

        Raises:
            NoSpace: the store, its index or the disk is full.
        """
        if not self.admits(cost_bytes):
            if not self._alarms.is_on(NOSPACE, self._node.id) and not self._has_room() and self._may_raise():
                await raise_alarm(self._propose, NOSPACE, self._node.id)
            raise errors.NoSpace

    def _has_room(self) -> bool:
        """Whether the store, its index and the disk are within the thresholds for clearing the alarm."""
        below = self.bytes < 0 or self._store.backend.size_in_use_bytes * 100 < self.bytes * CLEAR_PERCENT
        below = below and self.index_bytes * 100 < self.max_index_bytes * CLEAR_PERCENT
        return below and self.fits(int(CLEAR_MARGIN * self._reserve_bytes))

    def fits(self, cost_bytes: int) -> bool:
        """Whether the disk can take this much more, by its last measurement, and still keep its reserve."""
        free = self._measured_bytes
        return free is None or free - self._store.backend.pending_bytes - cost_bytes > self._reserve_bytes

    def missing_bytes(self, cost_bytes: int) -> int:
        """Return the space that must be freed before this much `fits`."""
        needed = self._store.backend.pending_bytes + cost_bytes + self._reserve_bytes + 1
        return 0 if self._measured_bytes is None else max(0, needed - self._measured_bytes)

    def raise_alarm(self) -> None:
        """Propose NOSPACE for this member, unless the alarm is active or this member may not raise it.

        Refusing its own clients is not enough: the other members accept puts that must also be stored here.
        """
        if not self._alarms.is_on(NOSPACE, self._node.id) and self._may_raise():
            self._propose_once(lambda: raise_alarm(self._propose, NOSPACE, self._node.id))

    def _propose_once(self, propose: Callable[[], asyncio.Future[list[bytes]]]) -> None:
        """Call `propose` if there is a leader and the previous proposal has ended."""
        if self._node.leader and (self._alarm is None or self._alarm.done()):
            # Refused while too many proposals are waiting: the next put or tick tries again.
            with contextlib.suppress(Overloaded):
                self._alarm = propose()
                # Retrieve any error, so that asyncio does not log it.
                self._alarm.add_done_callback(lambda alarm: alarm.cancelled() or alarm.exception())
