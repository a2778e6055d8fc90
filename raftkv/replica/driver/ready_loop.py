"""The Ready loop, which drives the Raft node.

Inputs (ticks, messages, proposals, reads) only change memory and wake the Ready loop, which then runs once for all of
them. It submits the waiting proposals and reads, takes what Raft has ready, sends messages, and passes entries to the
log writer and to the applier. Proposals that arrive while a batch is neither synced nor committed become one entry, and
one message per follower. Messages that are safe to send go out before the fsync.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from raftkv.raft import Message, NodeId, RaftNode, Ready, Role
from raftkv.replica.driver.applier import Applier
from raftkv.replica.driver.leadership import Leadership
from raftkv.replica.driver.log_writer import LogWriter
from raftkv.replica.driver.proposals import Proposals
from raftkv.replica.driver.reads import LinearizableReads
from raftkv.replica.state.state_machine import ReplicatedState

BATCH_BYTES = 256 << 10
"""Maximum size of an entry with several proposals. On a slow link, its first proposal waits for its last one."""


@dataclass(eq=False, repr=False)
class ReadyLoop:
    """Moves requests into the Raft node, and its output to the other components."""

    node: RaftNode
    state: ReplicatedState
    proposals: Proposals
    reads: LinearizableReads
    writer: LogWriter
    applier: Applier
    leadership: Leadership
    send: Callable[[Sequence[Message]], None]
    """Sends Raft messages to other members."""
    is_connected: Callable[[NodeId], bool]
    """Returns whether messages reach a member."""
    on_not_leading: Callable[[], None]
    """Called when the leader changes to another member or to none."""

    def __post_init__(self) -> None:
        self._batch_index = 0
        """End of the log after the last submission. On a leader, that is the index of its own latest batch."""

    def run(self) -> None:
        """Submit the queued proposals and reads, handle every available Ready, and start the next log write."""
        while self._run_once():
            pass

    def _run_once(self) -> bool:
        """Return whether applying has made room for queued proposals. Nothing else would submit them before a tick."""
        if self.proposals.queued and self._may_submit():
            self.proposals.submit_batch(self.node.term, BATCH_BYTES, self._propose)
        throttled = self.proposals.queued and self.proposals.throttled
        self.reads.start_round()
        messages = self.node.take_messages()
        if messages:
            self.send(messages)
        else:
            self._handle_readys()
        while self.writer.sync():
            self._handle_readys()
        return throttled and not self.proposals.throttled

    def _propose(self, batch: bytes) -> None:
        self.node.propose([batch])
        self._batch_index = self.node.log.last_index

    def _may_submit(self) -> bool:
        if self.node.role is Role.LEADER:
            # Proposals accumulate during an fsync: they become one entry. But if the followers commit the previous
            # batch first, they set the pace.
            return not self.writer.writing or self.node.log.commit >= self._batch_index
        # A forwarded proposal is sent only once, so it waits for a stream to the leader.
        return bool(self.node.leader) and self.is_connected(self.node.leader)

    def _handle_readys(self) -> None:
        while self.node.has_ready():
            self._handle(self.node.ready())

    def _handle(self, ready: Ready) -> None:
        if ready.leader is not None:
            self.leadership.changed(ready.leader)
            self.reads.leader_changed()
            if ready.leader != self.node.id:
                self.on_not_leading()
        if ready.messages:
            self.send(ready.messages)
        self.writer.add(ready)
        self.applier.add(ready.committed)
        if ready.read_states:
            self.reads.confirmed(ready.read_states, self.state.index)
            self.reads.start_round()
