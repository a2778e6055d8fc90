"""Detects outages: times when this member cannot serve, and should drain its clients to the other members.

Time is counted in ticks, so a member that was suspended does not conclude that it was cut off. docs/design.md#draining
has the reasons for each rule.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Sized
from dataclasses import dataclass
from enum import Enum

from raftkv.raft import RaftNode
from raftkv.replica.runtime.disk_monitor import DiskMonitor
from raftkv.replica.runtime.protocols import Until

OUTAGE_ELECTIONS = 3
"""Election timeouts after which being cut off, or left behind by a stalled disk, is an outage."""
LEAVE_SECONDS = 1.0
"""Longest wait for the writes in progress before a repair."""


class Outage(Enum):
    """Why a member cannot serve calls that need a quorum."""

    CUT_OFF = "this member is cut off from the leader"
    STALLED = "this member's disk is stalled"
    NO_ROOM = "this member's disk has no room to catch up"
    BEHIND = "this member is too far behind the leader"
    DAMAGED = "this member needs a repair"
    AUDIT_LOG = "this member cannot write its audit log"
    """Reported by the server, because the audit log outlasts a replica."""


@dataclass(eq=False, repr=False)
class Availability:
    """Detects the beginning and the end of an outage of this member."""

    node: RaftNode
    disk: DiskMonitor
    applied: Callable[[], int]
    """Returns the index of the last applied entry."""
    request_ticks: int
    """The timeout of a request."""

    def __post_init__(self) -> None:
        self._limit = OUTAGE_ELECTIONS * self.node.config.election_ticks
        self._listeners: list[Callable[[Outage | None], None]] = []
        self.problem: Outage | None = None
        """Why this member is not ready."""
        self.outage: Outage | None = None
        """The problem for which it drains its clients, because the other members may serve them."""
        self._failed = False
        self._leader_commits = deque([0], maxlen=self.request_ticks)
        """The leader's commit index at each tick of the last request timeout, oldest first."""
        self._term = self.node.term
        """The term at the previous tick."""
        self._term_before_write = self.node.term
        """The term before the current write of the log began."""
        self._silent_ticks = 0
        """Ticks since the last sign of a quorum."""
        self._awaited_index = self._awaited_ticks = 0
        """A committed entry, and the ticks for which it has not been both applied and durable here."""

    def subscribe(self, listener: Callable[[Outage | None], None]) -> None:
        """Call `listener` with `outage` whenever that or `problem` changes."""
        self._listeners.append(listener)

    async def leave(self, transfer_leadership: Callable[[], Awaitable[None]], proposals: Sized, until: Until) -> None:
        """Prepare for a repair: drain clients, transfer leadership, and wait briefly for the `proposals`."""
        self._set(Outage.DAMAGED)
        await transfer_leadership()
        await until(lambda: not len(proposals), LEAVE_SECONDS)

    def stay(self) -> None:
        """End the outage that `leave` has begun."""
        if not self._failed:
            self._set(None)

    def reached_quorum(self) -> None:
        """Stop being cut off now, instead of at the next tick, unless the leader has been lost again."""
        if self.problem is Outage.CUT_OFF and self.node.leader:
            self._set(None)

    def damaged(self) -> None:
        """Begin an outage that lasts as long as this replica."""
        self._failed = True
        self._set(Outage.DAMAGED)

    def tick(self) -> None:
        """Advance time by one tick."""
        if self.outage is Outage.DAMAGED:
            return
        node = self.node
        # Both checks count ticks, so both must run at every tick.
        cut_off, left_behind = self._is_cut_off(), self._is_left_behind()
        self._term = node.term
        self._leader_commits.append(node.leader_commit)
        outage: Outage | None = None
        if cut_off:
            outage = Outage.CUT_OFF
        elif left_behind:
            outage = Outage.STALLED
        elif self.disk.shortage:
            # There is no grace period, because the member applies no entry until space is freed.
            outage = Outage.NO_ROOM
        elif node.log.last_index < self._leader_commits[0]:
            # The log lacks an entry that was committed a request timeout ago, so reads and writes here time out.
            outage = Outage.BEHIND
        # A stalled disk makes the member unready at once, before it is left behind.
        problem = outage or (Outage.STALLED if self.disk.problem else None)
        # If the quorum needs this member, no other member can serve its clients either, so draining would not help.
        if outage is not None and not node.conf_state.has_quorum({*node.conf_state.voters} - {node.id}):
            outage = None
        self._set(outage, problem)

    def _set(self, outage: Outage | None, problem: Outage | None = None) -> None:
        problem = problem or outage
        if (outage, problem) != (self.outage, self.problem):
            self.outage, self.problem = outage, problem
            for listener in self._listeners:
                listener(outage)

    def _is_cut_off(self) -> bool:
        node = self.node
        if node.leader:
            self._silent_ticks = node.ticks_since_quorum()
            return False
        # With PreVote, the term advances only if a quorum is in contact, so a series of split votes is no outage.
        self._silent_ticks = self._silent_ticks + 1 if node.term == self._term else 0
        return self._silent_ticks >= self._limit

    def _is_left_behind(self) -> bool:
        """Whether the disk is stalled and the others make progress without it."""
        node, write_ticks = self.node, self.disk.log.current_ticks
        # Entries that were applied early do not count. The leader soon stops sending more, and the member would then
        # seem to be up to date.
        reached = min(self.applied(), node.log.durable)
        if reached >= self._awaited_index:
            self._awaited_index, self._awaited_ticks = node.log.commit, 0
        else:
            self._awaited_ticks += 1
        if write_ticks <= 1:
            self._term_before_write = self._term
        if not self.disk.problem:
            return False
        # An election during our stalled write also proves progress. The commit index cannot show it: a new leader sends
        # that only after our first acknowledgement, which waits for the disk.
        elected_without_us = bool(node.leader) and node.term > self._term_before_write and write_ticks >= self._limit
        still_behind = self.outage is Outage.STALLED and reached < node.log.commit
        return self._awaited_ticks >= self._limit or elected_without_us or still_behind
