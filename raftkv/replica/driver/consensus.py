"""The two ways in which a request uses Raft: a write is proposed, and a read waits until it is linearizable."""

import asyncio
from typing import Final

from raftkv import errors
from raftkv.protocol.cluster_version import BASE_VERSION, OPERATION_VERSIONS
from raftkv.raft import RaftNode
from raftkv.replica.driver.proposals import Proposals
from raftkv.replica.driver.reads import LinearizableReads
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.protocols import Until
from raftkv.replica.runtime.wakeup import Wakeup
from raftkv.replica.state.entries import Proposal
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.auth import Caller

WRAPPER_BYTES: Final = 1 << 10
"""Allowance for what a proposal adds to its request: the ID and the caller."""


class Consensus:
    """Queues writes and reads, and wakes the Ready loop, which submits them to Raft."""

    def __init__(
        self,
        node: RaftNode,
        state: ReplicatedState,
        proposals: Proposals,
        reads: LinearizableReads,
        fail_stop: FailStop,
        wakeup: Wakeup,
        until: Until,
    ) -> None:
        """Connect the two queues to the Ready loop.

        Args:
            node: the Raft node, which is only read. As the only voter, it provides a read index without a round.
            state: provides the applied index and the cluster version.
            proposals: the queue of writes.
            reads: the queue of linearizable reads.
            fail_stop: shows whether the member has stopped.
            wakeup: wakes the Ready loop.
            until: waits for a condition.
        """
        self._node = node
        self._state = state
        self._proposals = proposals
        self._reads = reads
        self._fail_stop = fail_stop
        self._wakeup = wakeup
        self._until = until
        self.current: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """A completed future: what a serializable read waits for."""
        self.current.set_result(None)

    def propose(self, operation: str, request: bytes, caller: Caller | None = None) -> asyncio.Future[list[bytes]]:
        """Replicate an operation: the name of a field of `raftkvpb.Proposal`, and the encoded message for it.

        `caller` is the authenticated user, if any; `MEMBER` stands for this member itself. The future returns the
        chunks of the encoded response once the operation is applied here. It raises the error of the operation, or
        `Timeout` or a subclass if the outcome is unknown.

        Raises:
            Overloaded: too many bytes of proposals are waiting.
            StatusError: the operation needs a higher cluster version than the cluster has.
            Stopped: this member has failed or is closed.
        """
        return self.submit(self._proposals.prepare(operation, request, caller))

    def has_room(self, request_bytes: int) -> bool:
        """Return whether there is memory to prepare and submit a request now."""
        return self._proposals.has_room(request_bytes + WRAPPER_BYTES)

    def prepare(self, operation: str, request: bytes, caller: Caller | None) -> Proposal:
        """Decode a request, so that it can be checked before `submit`.

        Raises:
            StatusError: the request is malformed.
        """
        return self._proposals.prepare(operation, request, caller)

    def submit(self, proposal: Proposal) -> asyncio.Future[list[bytes]]:
        """Replicate a prepared request, with the result and the errors of `propose`.

        This only queues the proposal and wakes the Ready loop. The write continues in `ReadyLoop.run`, which passes all
        queued proposals to Raft. `Responder` completes the future once the entry is applied.
        """
        if self._fail_stop.stopped:
            raise errors.Stopped
        if OPERATION_VERSIONS[proposal.operation] > BASE_VERSION:
            self._state.membership.versions.require(proposal.operation)
        future = self._proposals.add(proposal)
        self._wakeup.set()
        return future

    @property
    def behind_leader(self) -> bool:
        """Whether a leader is known, and a read has shown committed entries that this log lacks."""
        return bool(self._node.leader) and self._reads.confirmed_index > self._node.log.last_index

    async def apply_committed(self, seconds: float) -> bool:
        """Wait up to `seconds` until the current commit index is applied, and return whether it is.

        No message is sent. On the leader, the state then has every acknowledged write, unless it has a successor.
        """
        commit = self._node.log.commit
        return await self._until(lambda: self._state.index >= commit, seconds)

    def linearizable(self) -> asyncio.Future[None]:
        """Wait until a read of the local state is linearizable (dissertation section 6.4).

        Raises:
            Stopped: this member has failed or is closed.
        """
        if self._fail_stop.stopped:
            raise errors.Stopped
        index = self._node.sole_read_index()
        if index is not None and index <= self._state.index:
            return self.current
        future = self._reads.wait()
        self._wakeup.set()
        return future
