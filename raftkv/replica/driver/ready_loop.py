"""The Ready loop, which drives the Raft node.

Inputs (ticks, messages, proposals, reads) only change memory and wake the Ready loop, which then runs once for all of
them. It submits the waiting proposals and reads, takes what Raft has ready, sends messages, and passes entries to the
log writer and to the applier. Proposals that arrive while a batch is neither synced nor committed become one entry, and
one message per follower. Messages that are safe to send go out before the fsync.
"""

from collections.abc import Callable, Sequence

from raftkv.raft import Message, NodeId, RaftNode, Ready, Role
from raftkv.replica.driver.applier import Applier
from raftkv.replica.driver.leadership import Leadership
from raftkv.replica.driver.log_writer import LogWriter
from raftkv.replica.driver.proposals import Proposals
from raftkv.replica.driver.reads import LinearizableReads
from raftkv.replica.state.state_machine import ReplicatedState

BATCH_BYTES = 256 << 10
"""Maximum size of an entry with several proposals. On a slow link, its first proposal waits for its last one."""


class ReadyLoop:
    """Moves requests into the Raft node, and its output to the other components."""

    def __init__(
        self,
        node: RaftNode,
        state: ReplicatedState,
        *,
        proposals: Proposals,
        reads: LinearizableReads,
        writer: LogWriter,
        applier: Applier,
        leadership: Leadership,
        send: Callable[[Sequence[Message]], None],
        is_connected: Callable[[NodeId], bool],
        on_not_leading: Callable[[], None],
    ) -> None:
        """Connect the Raft node to the components around it.

        Args:
            node: the Raft node.
            state: the replicated state, which is only read.
            proposals: the queue of writes.
            reads: the queue of linearizable reads.
            writer: persists each Ready.
            applier: applies committed entries.
            leadership: records changes of the leader.
            send: sends Raft messages to other members.
            is_connected: returns whether messages reach a member.
            on_not_leading: called when the leader changes to another member or to none.
        """
        self._node = node
        self._state = state
        self._proposals = proposals
        self._reads = reads
        self._writer = writer
        self._applier = applier
        self._leadership = leadership
        self._send = send
        self._is_connected = is_connected
        self._on_not_leading = on_not_leading
        self._batch_index = 0
        """End of the log after the last submission. On a leader, that is the index of its own latest batch."""

    def run(self) -> None:
        """Submit the queued proposals and reads, handle every available Ready, and start the next log write."""
        while self._run_once():
            pass

    def _run_once(self) -> bool:
        """Return whether applying has made room for queued proposals. Nothing else would submit them before a tick."""
        if self._proposals.queued and self._may_submit():
            self._proposals.submit_batch(self._node.term, BATCH_BYTES, self._propose)
        throttled = self._proposals.queued and self._proposals.throttled
        self._reads.start_round()
        messages = self._node.take_messages()
        if messages:
            self._send(messages)
        else:
            self._handle_readys()
        while self._writer.sync():
            self._handle_readys()
        return throttled and not self._proposals.throttled

    def _propose(self, batch: bytes) -> None:
        self._node.propose([batch])
        self._batch_index = self._node.log.last_index

    def _may_submit(self) -> bool:
        if self._node.role is Role.LEADER:
            # Proposals accumulate during an fsync: they become one entry. But if the followers commit the previous
            # batch first, they set the pace.
            return not self._writer.writing or self._node.log.commit >= self._batch_index
        # A forwarded proposal is sent only once, so it waits for a stream to the leader.
        return bool(self._node.leader) and self._is_connected(self._node.leader)

    def _handle_readys(self) -> None:
        while self._node.has_ready():
            self._handle(self._node.ready())

    def _handle(self, ready: Ready) -> None:
        if ready.leader is not None:
            self._leadership.changed(ready.leader)
            self._reads.leader_changed()
            if ready.leader != self._node.id:
                self._on_not_leading()
        if ready.messages:
            self._send(ready.messages)
        self._writer.add(ready)
        self._applier.add(ready.committed)
        if ready.read_states:
            self._reads.confirmed(ready.read_states, self._state.index)
            self._reads.start_round()
