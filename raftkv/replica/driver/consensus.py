"""The two ways in which a request uses Raft: a write is proposed, and a read waits until it is linearizable."""

import asyncio
from dataclasses import dataclass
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


@dataclass(eq=False, repr=False)
class Consensus:
    """Queues writes and reads, and wakes the Ready loop, which submits them to Raft."""

    node: RaftNode
    state: ReplicatedState
    proposals: Proposals
    reads: LinearizableReads
    fail_stop: FailStop
    wakeup: Wakeup
    until: Until

    def __post_init__(self) -> None:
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
        return self.submit(self.proposals.prepare(operation, request, caller))

    def has_room(self, request_bytes: int) -> bool:
        """Return whether there is memory to prepare and submit a request now."""
        return self.proposals.has_room(request_bytes + WRAPPER_BYTES)

    def prepare(self, operation: str, request: bytes, caller: Caller | None) -> Proposal:
        """Decode a request, so that it can be checked before `submit`.

        Raises:
            StatusError: the request is malformed.
        """
        return self.proposals.prepare(operation, request, caller)

    def submit(self, proposal: Proposal) -> asyncio.Future[list[bytes]]:
        """Replicate a prepared request, with the result and the errors of `propose`.

        This only queues the proposal and wakes the Ready loop. The write continues in `ReadyLoop.run`, which passes all
        queued proposals to Raft. `Responder` completes the future once the entry is applied.
        """
        if self.fail_stop.stopped:
            raise errors.Stopped
        if OPERATION_VERSIONS[proposal.operation] > BASE_VERSION:
            self.state.membership.versions.require(proposal.operation)
        future = self.proposals.add(proposal)
        self.wakeup.set()
        return future

    @property
    def behind_leader(self) -> bool:
        """Whether a leader is known, and a read has shown committed entries that this log lacks."""
        return bool(self.node.leader) and self.reads.confirmed_index > self.node.log.last_index

    async def apply_committed(self, seconds: float) -> bool:
        """Wait up to `seconds` until the current commit index is applied, and return whether it is.

        No message is sent. On the leader, the state then has every acknowledged write, unless it has a successor.
        """
        commit = self.node.log.commit
        return await self.until(lambda: self.state.index >= commit, seconds)

    def linearizable(self) -> asyncio.Future[None]:
        """Wait until a read of the local state is linearizable (dissertation section 6.4).

        Raises:
            Stopped: this member has failed or is closed.
        """
        if self.fail_stop.stopped:
            raise errors.Stopped
        index = self.node.sole_read_index()
        if index is not None and index <= self.state.index:
            return self.current
        future = self.reads.wait()
        self.wakeup.set()
        return future
