"""The space quota: limits on the store, its index and the free disk space, beyond which a member raises NOSPACE.

The member clears its alarm at lower thresholds than those that raise it, so that the alarm does not flap.

The alarm stops the puts of the whole cluster until its member has applied and cleared it. So only a voter that follows
the log raises one, and the leader clears it if that member falls behind (docs/design.md#full-disks).
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

from raftkv import errors
from raftkv.load.memory import Holding, MemoryBudget
from raftkv.protocol.drain import DRAIN_MESSAGE
from raftkv.protocol.overload import Overloaded
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import DiskStatus, NodeId, RaftNode
from raftkv.raft.progress import Progress
from raftkv.replica.persistence.disk_space import ENTRIES, FLUSH, REPAIR, SNAPSHOT, DiskSpace
from raftkv.replica.runtime.background import BackgroundJobs, Blocking
from raftkv.replica.runtime.disk_monitor import DiskMonitor
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.protocols import Proposer
from raftkv.replica.state.alarms import NOSPACE, Alarms, clear_alarm, raise_alarm
from raftkv.store.mvcc import Store

logger = logging.getLogger(__name__)

DEFAULT_BYTES = 2 << 30
CLEAR_PERCENT = 90
"""Percentage of the quota below which a member clears its alarm."""
RECLAIM_PERCENT = 75
"""Percentage of the index's limit from which compacted versions are reclaimed, even if that copies many values."""
GRACE_PERCENT = 110
"""Percentage of its limit at which the index is full although compacted versions are being reclaimed."""
MEASURE_SECONDS = 0.5
"""Interval at which the free disk space is measured."""
ABSENT_ELECTIONS = 10
"""Election timeouts after which a member that is silent, or waits for its disk, loses its alarm."""
LEASE_BYTES = 850
"""Memory of a lease with one key, of its timers on the leader, and of its copies in the store's table and deltas."""

_FULL_VOTER = (
    "puts are refused: delete keys or revoke leases, and compact to the current revision (`raftctl compaction "
    "--physical REVISION`). If that is not enough, raise the memory limit"
)
_FULL_LEARNER = "this learner is not promoted if it has less memory than the leader: raise the memory limit"


def index_bytes(store: Store) -> int:
    """Return the estimated memory of a store's keys, versions and leases."""
    return store.index_bytes() + LEASE_BYTES * len(store.leases)


@dataclass(eq=False, repr=False)
class Quota:
    """The space quota of one member, with etcd's rules and costs.

    The size is that of the data in use, flushed or not, so it falls with each compaction. A nearly full disk counts
    as an exceeded quota, and so does an index that has reached its limit. Memory that clients hold does not count.
    """

    node: RaftNode
    store: Store
    alarms: Alarms
    space: DiskSpace
    disk: DiskMonitor
    propose: Proposer
    linearizable: Callable[[], Awaitable[object]]
    max_bytes: int
    """Maximum size of the store; 0: etcd's default, below 0: no limit."""
    jobs: BackgroundJobs
    thread: Blocking
    """The log's thread, which measures `space`."""
    fail_stop: FailStop
    memory: MemoryBudget
    """Counts and limits the keys, versions and leases."""
    reclaim: Callable[[], bool] = lambda: False
    """Begins to free the memory of compacted versions, and returns whether there are any."""

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._absent_ticks = ABSENT_ELECTIONS * self.node.config.election_ticks
        self._last_index = self.node.log.last_index
        self._doubted_at = self.node.log.last_index, self.node.log.last_term
        """Index and term of the last entry when this member last had a reason to think that it needs a snapshot."""
        self._measured_at = float("-inf")
        self._measuring = False
        self._alarm: asyncio.Future[list[bytes]] | None = None
        """The last proposal to raise or clear an alarm that no request waits for."""
        self.bytes = self.max_bytes or DEFAULT_BYTES
        """Maximum size of the store; less than 0: no limit."""
        self._index = Holding(self.memory)
        self.index_bytes = 0
        """Estimated memory of the keys, versions and leases at the last tick."""
        self.index_full = False
        """Whether `index_bytes` has reached `max_index_bytes`."""
        self._measure_index(reclaiming=False)

    @property
    def max_index_bytes(self) -> int:
        """Size at which the index is full."""
        return self.memory.limits.max_index_bytes

    def tick(self) -> None:
        """Measure the free disk space periodically. Raise the alarm if the disk is nearly full, or clear it.

        The log's thread measures it. On a stalled network file system the query blocks, and it then delays the next
        write of the log instead of the event loop.
        """
        now = self._loop.time()
        if not self.node.leader:
            self.doubt()
        is_short = self._index.was_short() or self.index_bytes * 100 >= self.max_index_bytes * RECLAIM_PERCENT
        self._measure_index(reclaiming=is_short and self.reclaim())
        if self.space.volume is not None and not self._measuring and now - self._measured_at >= MEASURE_SECONDS:
            self._measuring, self._measured_at = True, now
            self.jobs.run(self.thread, self.space.measure, self._measured)
        if self.space.is_full and not self.fail_stop.stopped:
            self._raise_alarm()
        # Keep the alarm until the free space has been measured: after a restart, the disk may still be full.
        if self.alarms.is_automatic(self.node.id) and self.space.is_known and self._has_room():
            self._propose_once(lambda: clear_alarm(self.propose, self.node.id, "has space again"))
        for member, progress in self.node.followers().items():
            if self.alarms.is_automatic(member) and (reason := self._obstacle(member, progress)):
                self._propose_once(partial(clear_alarm, self.propose, member, reason))
        self.report()

    def report(self) -> None:
        """Pass the last measurements on to the disk monitor, and the alarm to `DiskSpace`."""
        node, space, damaged = self.node, self.space, self.store.backend.damage is not None
        if self._last_index != node.log.last_index:
            self._last_index = node.log.last_index
            space.missing_bytes[SNAPSHOT] = 0
        if not damaged:
            space.missing_bytes[REPAIR] = 0
        space.is_alarmed = self.alarms.is_on(NOSPACE, node.id)
        full = not space.check_entries(is_voter=node.id in node.conf_state.voters)
        status = DiskStatus(full=full, damaged=damaged, has_capacity=not full, room_bytes=space.room_bytes)
        self.disk.report(status, shortage=space.problem(SNAPSHOT) or space.problem(ENTRIES))

    def _measure_index(self, *, reclaiming: bool) -> None:
        self.index_bytes = self.memory.index_bytes = index_bytes(self.store)
        self._index.resize(self.index_bytes)
        percent = GRACE_PERCENT if reclaiming and not self.index_full else 100
        was_full, self.index_full = self.index_full, self.index_bytes * 100 >= self.max_index_bytes * percent
        if self.index_full and not was_full:
            is_learner = self.node.id in self.node.conf_state.learners
            logger.warning(
                "the index has reached its limit of %d MiB of memory, so %s",
                self.max_index_bytes >> 20,
                _FULL_LEARNER if is_learner else _FULL_VOTER,
            )

    def _measured(self) -> None:
        self._measuring = False

    @property
    def flush_problem(self) -> str:
        """What the disk lacks while a flush fails: "bytes", "inodes" or "quota". Otherwise empty."""
        return self.space.scarcest if self.space.missing_bytes[FLUSH] else ""

    @property
    def used_up(self) -> bool:
        """Whether the store or its index has reached its maximum size, or the disk is full."""
        return self.index_full or self.space.is_full or 0 <= self.bytes <= self.store.used_bytes

    def admits(self, cost_bytes: int) -> bool:
        """Whether a request of this cost may be proposed without `admit`. A cost of 0 always may."""
        return not cost_bytes or (not self.alarms.refuses_puts and self._fits(cost_bytes))

    def _fits(self, cost_bytes: int) -> bool:
        if self.index_full or not (self.bytes < 0 or self.store.used_bytes + cost_bytes < self.bytes):
            return False
        return self.space.admits(cost_bytes)

    async def admit(self, cost_bytes: int) -> None:
        """Check that a request fits, and otherwise wait until the NOSPACE alarm is active.

        A request that is too large although the member has room is refused without an alarm. The member would clear
        that alarm at once, and each retry would interrupt the writes of all clients again.

        Raises:
            NoSpace: the store, its index or the disk is full, or the alarm of any member is active.
            StatusError: UNAVAILABLE if only this member has no room to catch up.
        """
        if cost_bytes and not self._fits(cost_bytes) and not await self._fits_after_relief(cost_bytes):
            if not self.alarms.is_on(NOSPACE, self.node.id) and not self._has_room() and self._may_raise():
                await raise_alarm(self.propose, NOSPACE, self.node.id)
            if self.disk.shortage and not self.alarms.is_on(NOSPACE, self.node.id):
                # Clients take NoSpace as final, but the other members still accept writes.
                raise StatusError(Code.UNAVAILABLE, f"{DRAIN_MESSAGE}, because {self.disk.shortage}")
            raise errors.NoSpace
        if cost_bytes and self.alarms.refuses_puts:
            # A put that is only refused when it is applied takes the reserve of every log, and clients retry. Catch up
            # first, because the alarm may have just been cleared through another member.
            await self.linearizable()
            if self.alarms.refuses_puts:
                raise errors.NoSpace

    async def _fits_after_relief(self, cost_bytes: int) -> bool:
        # Clients take NoSpace as final, so hold the request while expendable files are being deleted.
        await self.space.wait_for_relief()
        return self._fits(cost_bytes)

    def can_spare_leases(self, count: int) -> bool:
        """Whether all leases, with `count` more, take at most a quarter of the limits, and no alarm comes near."""
        limit = self.max_index_bytes if self.bytes < 0 else min(self.max_index_bytes, self.bytes)
        if 4 * LEASE_BYTES * (len(self.store.leases) + count) > limit or not self._has_room():
            return False
        return (index_bytes(self.store) + LEASE_BYTES * count) * 100 < self.max_index_bytes * CLEAR_PERCENT

    def _has_room(self) -> bool:
        """Whether the store, its index and the disk are within the thresholds for clearing the alarm."""
        below = self.bytes < 0 or self.store.used_bytes * 100 < self.bytes * CLEAR_PERCENT
        below = below and self.index_bytes * 100 < self.max_index_bytes * CLEAR_PERCENT
        return below and not self.space.shortfall_bytes

    def _may_raise(self) -> bool:
        """Return whether this member may raise NOSPACE now. If not, it only refuses its own clients.

        A follower is not told that it needs a snapshot until one arrives. An entry that it has accepted since it
        started, lost its leader or was offered a snapshot shows that it needs none.
        """
        node = self.node
        if node.log.last_index < node.catch_up_index:
            # Its entries come from the leader's disk, so the leader would clear each alarm again.
            return False
        follows = (node.log.last_index, node.log.last_term) != self._doubted_at and node.disk.ticks < self._absent_ticks
        return follows and node.id in node.conf_state.voters and not self.space.delays_alarm

    def doubt(self) -> None:
        """Keep this member from raising NOSPACE until it accepts another entry, because it may need a snapshot."""
        self._doubted_at = self.node.log.last_index, self.node.log.last_term

    def _obstacle(self, member: NodeId, progress: Progress) -> str:
        """Return why a follower may not keep its alarm; empty if it may."""
        if member not in self.node.conf_state.voters:
            return "is a learner"
        if progress.needs_snapshot(self.node.log.snapshot_index):
            return "needs a snapshot"
        if max(progress.observed_silence, progress.disk_ticks) >= self._absent_ticks:
            return "no longer follows the log"
        return ""

    def raise_alarm(self) -> None:
        """Propose NOSPACE after applying puts, unless the alarm is active or this member may not raise it.

        Refusing its own clients is not enough: the other members accept puts that must also be stored here. They would
        take the reserve while the alarm waits for the deletion of expendable files, so it does not wait.
        """
        self.space.end_delay()
        self._raise_alarm()

    def _raise_alarm(self) -> None:
        if not self.alarms.is_on(NOSPACE, self.node.id) and self._may_raise():
            self._propose_once(lambda: raise_alarm(self.propose, NOSPACE, self.node.id))

    def _propose_once(self, propose: Callable[[], asyncio.Future[list[bytes]]]) -> None:
        """Call `propose` if there is a leader and the previous proposal has ended."""
        if self.node.leader and (self._alarm is None or self._alarm.done()):
            # Refused while too many proposals are waiting: the next put or tick tries again.
            with contextlib.suppress(Overloaded):
                self._alarm = propose()
                # Retrieve any error, so that asyncio does not log it.
                self._alarm.add_done_callback(lambda alarm: alarm.cancelled() or alarm.exception())
