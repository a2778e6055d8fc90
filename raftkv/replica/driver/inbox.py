"""What the network reports to Raft: messages, unreachable and dead peers, and the outcome of snapshot transfers.

Each input only changes memory and wakes the Ready loop. It is ignored once the member has stopped, and an error stops
the member.

A member that applies too slowly drops new entries, which Raft sends again. Forwarded proposals wait instead.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from raftkv import errors
from raftkv.load.memory import Holding, MemoryBudget
from raftkv.raft import AppendEntries, InstallSnapshot, Message, NodeId, Propose, RaftNode
from raftkv.replica.driver.leadership import Leadership
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.wakeup import Wakeup
from raftkv.system.resources import UNLIMITED

FULL_DISK_BYTES = 8 << 20
"""Size of the entries that may wait to be applied, however full the disk is."""


class _Delayed(NamedTuple):
    dropped_at_tick: int
    message: Propose


@dataclass(eq=False, repr=False)
class Inbox:
    """Steps the Raft node with the input from other members."""

    node: RaftNode
    leadership: Leadership
    fail_stop: FailStop
    wakeup: Wakeup
    max_unapplied_bytes: int
    """The size of the committed entries that wait to be applied, above which no further entries are accepted."""
    max_delay_ticks: int
    """The time after which nobody waits for a forwarded proposal any more."""
    memory: MemoryBudget
    """Counts the forwarded proposals that wait for room in the log."""
    spare_bytes: Callable[[], int] = lambda: UNLIMITED
    """Returns the disk space beyond the reserve. Waiting entries cannot leave the log, so they may take only half."""

    def __post_init__(self) -> None:
        self._delayed: deque[_Delayed] = deque()
        """Forwarded proposals that wait for room in the log."""
        self._ticks = 0
        self._limit_bytes = min(self.max_unapplied_bytes, FULL_DISK_BYTES)
        self._delayed_memory = Holding(self.memory)
        self._unchecked_bytes = 0
        """Size of the entries that have arrived since those that wait were last found to be below their limit."""

    def receive(self, *messages: Message) -> None:
        """Process messages from a peer that arrived together."""
        self.fail_stop.run(self._step, messages)

    def _step(self, messages: Sequence[Message]) -> None:
        # A leader needs no other trigger: the proposer answers its entries and heartbeats.
        while self._delayed and self._has_room(self._delayed[0].message):
            self.node.step(self._take_delayed())
        for message in messages:
            # Skip InstallSnapshot: `offer_snapshot` processes it once the snapshot's data has arrived.
            if not isinstance(message, InstallSnapshot):
                self.leadership.heard_from(message.sender)
                if self._has_room(message):
                    self.node.step(message)
                elif isinstance(message, Propose):
                    self._delay(message)
        self.wakeup.set()

    def _delay(self, message: Propose) -> None:
        """Keep a forwarded proposal if memory allows, because it is sent only once."""
        size, held = sum(map(len, message.data)), self._delayed_memory.size_bytes
        if held < self.max_unapplied_bytes or self.memory.has_room(size):
            self._delayed.append(_Delayed(self._ticks + self.max_delay_ticks, message))
            self._delayed_memory.resize(held + size)

    def _take_delayed(self) -> Propose:
        oldest = self._delayed.popleft().message
        self._delayed_memory.resize(self._delayed_memory.size_bytes - sum(map(len, oldest.data)))
        return oldest

    def tick(self) -> None:
        """Adapt to the free space. Drop forwarded proposals whose calls have timed out, or they would delay others."""
        self._ticks += 1
        self._limit_bytes = min(self.max_unapplied_bytes, max(FULL_DISK_BYTES, self.spare_bytes() // 2))
        while self._delayed and self._delayed[0].dropped_at_tick <= self._ticks:
            self._take_delayed()

    def _has_room(self, message: Message) -> bool:
        """Return False for a message that would add entries while too many wait to be applied.

        The other members can commit faster than this one applies. For an AppendEntries, which Raft repeats, only
        committed entries count, because uncommitted ones may need a further entry to be committed. For a Propose, all
        unapplied entries count.
        """
        size = 0
        if isinstance(message, AppendEntries):
            for entry in message.entries:
                size += len(entry.data)
        elif isinstance(message, Propose):
            for data in message.data:
                size += len(data)
        self._unchecked_bytes += size
        if size and self._unchecked_bytes > self._limit_bytes // 8:
            log = self.node.log
            last = log.last_index if isinstance(message, Propose) else log.commit
            unapplied = log.slice(log.applied + 1, last + 1)
            if sum([len(entry.data) for entry in unapplied]) > self._limit_bytes:
                return False
            self._unchecked_bytes = 0
        return True

    def offer_snapshot(self, message: InstallSnapshot) -> bool:
        """Process the message of a snapshot that is complete on disk, and return whether Raft wants it installed.

        Raises:
            Stopped: this member has failed or is closed.
        """
        self._pass_on(lambda: self.node.step(message))
        if self.fail_stop.stopped:
            raise errors.Stopped
        return self.node.installing

    def unreachable(self, peer: NodeId) -> None:
        """Report that messages to a peer are being lost."""
        self.leadership.lost_contact(peer)
        self.fail_stop.run(self.node.report_unreachable, peer)

    def down(self, peer: NodeId) -> None:
        """Report that a peer's stream has closed and that it refuses a new connection."""
        self._pass_on(lambda: self.node.report_down(peer))

    def snapshot_sent(self, peer: NodeId, ok: bool) -> None:
        """Report how the transfer of a snapshot to a peer ended."""
        self._pass_on(lambda: self.node.report_snapshot(peer, ok=ok))

    def _pass_on(self, step: Callable[[], None]) -> None:
        self.fail_stop.run(step)
        self.fail_stop.run(self.wakeup.set)
