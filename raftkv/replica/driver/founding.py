"""How founders and restored members agree on the ID of their history, and record it (docs/design.md#histories).

Each proposes a random candidate, and the first one in the log wins. A member with peers serves clients only after it
has applied its own name, so the winner is committed before the first write of a client.

A founder publishes its candidate with its name. A restored member publishes its name only once the winner is in its
log's identity. If it has a name and later lacks the winner, it must therefore have been restored again.
"""

import random
from collections.abc import Iterator
from dataclasses import dataclass

from raftkv.pb import log_pb2
from raftkv.raft import EntryKind, NodeId, RaftNode
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.transport.peer import histories

SEARCHED_ENTRIES = 1000
"""Maximum number of unapplied entries that are searched for a name. Names are among the first entries of a log."""


@dataclass(eq=False, repr=False)
class Founding:
    """One member's part in the agreement. It implements `Agreement` for the member's authenticator."""

    node: RaftNode
    state: ReplicatedState
    rng: random.Random
    history: str | None
    """The history ID in the log's identity; None: this replica needs none."""

    def __post_init__(self) -> None:
        self._history = self.history or ""
        self._recorded_after = -1 if self.history is None or histories.is_agreed(self.history) else None
        """The last index of the log when the winner was added to its identity; None until then."""

    @property
    def delays_name(self) -> bool:
        """Whether this member was restored, and the winner may not be durable in its log's identity yet."""
        is_durable = self._recorded_after is not None and self.node.log.durable > self._recorded_after
        return self._history.startswith(histories.RESTORED) and not is_durable

    def candidate(self) -> str:
        """Return a history ID to propose; empty if the log has a winner."""
        if self._recorded_after is None:
            return histories.candidate_id(self._history, self.rng.randbytes(8))
        # A sole founder has drawn its ID before its first entry.
        return (
            self._history if self._history.startswith(histories.FOUNDED) and not self.state.membership.history else ""
        )

    def take_identity_suffix(self) -> bytes:
        """Return the encoded winner for the log's identity, once, as soon as it is committed; otherwise nothing."""
        if self._recorded_after is not None:
            return b""
        # A late founder receives the winner together with writes of clients. If it waited until the winner is applied,
        # a crash could leave it with those writes but without a history.
        applied = self.state.membership.history
        winner = applied if histories.is_agreed(applied) else self._first_candidate(self.node.log.commit)
        if winner:
            self._recorded_after = self.node.log.last_index
        return log_pb2.Identity(history=winner).SerializeToString()

    def claim(self) -> str:
        """Return what a member that has not applied the winner tells the others about its history."""
        log = self.node.log
        if not self._history or self.state.index < log.snapshot_index:
            return self._history
        return histories.claim(self._history, self._first_candidate(log.last_index), log.last_term)

    def took_part(self, member: NodeId) -> bool:
        """Return whether a member was restored with this one, and is known to have recorded the winner, or is gone."""
        membership, applied = self.state.membership, self.state.index
        if not self._history.startswith(histories.RESTORED) or all(
            member != one.ID for one in membership.initial_members
        ):
            return False
        if membership.is_removed(member) or any(member == one.ID and one.name for one in membership.members):
            return True
        last = min(self.node.log.last_index, applied + SEARCHED_ENTRIES)
        return any(attributes.member_id == member for _, attributes in self._unapplied(last))

    def _first_candidate(self, last: int) -> str:
        for term, one in self._unapplied(last):
            if one.history:
                return histories.agreed_id(one.history, term)
        return ""

    def _unapplied(self, last: int) -> Iterator[tuple[int, log_pb2.MemberAttributes]]:
        """Yield what members have published in the unapplied entries up to `last`, with the term of each entry."""
        log, applied = self.node.log, self.state.index
        if applied < log.snapshot_index:
            # The snapshot that is being installed may hold an earlier candidate.
            return
        for entry in log.slice(applied + 1, last + 1):
            if entry.kind is EntryKind.NORMAL:
                yield from ((entry.term, one) for one in published_in(entry.data))


def published_in(data: bytes) -> list[log_pb2.MemberAttributes]:
    """Return what members publish in the data of a normal entry."""
    proposals = log_pb2.Batch.FromString(data).proposals
    return [one.member_attributes for one in proposals if one.HasField("member_attributes")]
