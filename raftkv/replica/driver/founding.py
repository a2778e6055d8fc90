"""How the founders of a cluster agree on the ID of its history, and record it in their logs (docs/decisions/0043).

Each founder publishes a random candidate with its name, and the first one in the log wins. A founder with peers serves
clients only after it has applied its own name, so the winner is committed before the first write of a client.
"""

import random

from raftkv.pb import log_pb2
from raftkv.raft import EntryKind, RaftNode
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.transport.peer.authentication import FOUNDED, history_id


class Founding:
    """One member's part in the agreement. It does nothing once the log's identity has a history."""

    def __init__(self, node: RaftNode, state: ReplicatedState, rng: random.Random, *, recorded: bool) -> None:
        """Begin with what the log and the store hold.

        Args:
            node: the Raft node, whose log is only read.
            state: holds the winner once it has been applied.
            rng: draws the candidate.
            recorded: whether the log's identity already has a history.
        """
        self._node = node
        self._state = state
        self._rng = rng
        self._recorded = recorded

    def candidate(self) -> str:
        """Return a random history ID to publish; empty if this member has a history."""
        return "" if self._recorded else history_id(FOUNDED, self._rng.randbytes(8))

    def take_identity_suffix(self) -> bytes:
        """Return the encoded winner for the log's identity, once, as soon as it is committed; otherwise nothing."""
        if self._recorded:
            return b""
        winner = self._state.membership.history or self._first_unapplied()
        self._recorded = bool(winner)
        return log_pb2.Identity(history=winner).SerializeToString()

    def _first_unapplied(self) -> str:
        # A late founder receives the winner together with writes of clients. If it waited until the winner is applied,
        # a crash could leave it with those writes but without a history.
        log, applied = self._node.log, self._state.index
        if applied < log.snapshot_index:
            # The snapshot that is being installed may hold an earlier candidate.
            return ""
        for entry in log.slice(applied + 1, log.commit + 1):
            if entry.kind is EntryKind.NORMAL:
                for proposal in log_pb2.Batch.FromString(entry.data).proposals:
                    if proposal.member_attributes.history:
                        return proposal.member_attributes.history
        return ""
