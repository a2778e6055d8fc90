"""The candidate's side of an election with a member that is repairing its store (docs/design.md#repair).

That member has no streams for Raft messages, so it polls this one. Each call carries its last response, and returns the
next vote request. `raftkv.server.repair.log_voter` implements the voter's side.
"""

from collections.abc import AsyncIterable
from dataclasses import dataclass

from google.protobuf.message import DecodeError

from raftkv import errors
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import AppendEntries, Message, NodeId, RaftNode, RequestVoteResponse, Role
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.protocols import Until
from raftkv.replica.runtime.wakeup import Wakeup
from raftkv.system.timeouts import DURABLE_SECONDS
from raftkv.transport.peer import codec


@dataclass(eq=False, repr=False)
class VoteExchange:
    """Exchanges vote requests and responses with members whose replica is stopped for a repair."""

    node: RaftNode
    fail_stop: FailStop
    wakeup: Wakeup
    until: Until

    async def exchange(self, voter: NodeId, batches: AsyncIterable[bytes]) -> bytes:
        """Process the messages of a voter, and return the `MessageBatch` with the request that it should answer next.

        The batch is empty unless this member campaigns. The voter must have been recorded as a known peer.

        Raises:
            StatusError: a batch is malformed, or this member has stopped.
        """
        async for batch in batches:
            try:
                messages = codec.decode_batch(batch)
            except DecodeError as error:
                raise StatusError(Code.INVALID_ARGUMENT, f"raftkv: malformed messages: {error}") from error
            for message in messages:
                if (message.sender, message.to) == (voter, self.node.id):
                    self.fail_stop.run(self._step, message)
        node = self.node
        await self.until(lambda: node.role is not Role.CANDIDATE or node.vote_is_durable, DURABLE_SECONDS)
        if self.fail_stop.stopped:
            raise errors.Stopped
        request = node.vote_request(voter)
        return b"" if request is None else codec.encode_framed(request)

    def _step(self, message: Message) -> None:
        if isinstance(message, RequestVoteResponse):
            self.node.step(message)
        elif isinstance(message, AppendEntries):
            self.node.extend_log(message)
        self.wakeup.set()
