"""Values that the core accepts and returns: entries, states, errors, and one class for each kind of message.

Values never change after construction. The frequent ones are not frozen, because that would triple the cost of creating
them. Names follow the dissertation (figure 3.1).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum

from .configuration import NOBODY, ConfState, NodeId


class ProposalDropped(Exception):
    """The node refused a proposal or a read. Nothing was proposed, so it is safe to try again later.

    The usual causes are a missing leader, a leadership transfer, and too much uncommitted data.
    """


class InvariantViolation(Exception):
    """A rule of Raft was about to be broken, by a bug or damaged input. The node is unusable and must be stopped."""


class LostEntries(InvariantViolation):
    """The leader knows that this node has acknowledged entries that its log lacks: its state is an older copy."""


class ConflictingHistories(InvariantViolation):
    """Another node contradicts this one about a term or about committed entries. Either one may be wrong: nodes have
    forgotten votes or entries, or two clusters have the same IDs."""


class EntryKind(IntEnum):
    """Purpose of an entry's data."""

    NORMAL = 0
    CONF_CHANGE = 1


@dataclass(slots=True)
class Entry:
    """One log entry. `data` is opaque to the core, and empty in the first entry of a new leader."""

    term: int
    index: int
    kind: EntryKind
    data: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class HardState:
    """State that must survive a crash, besides the entries (section 3.8). `commit` is a hint and may be lost."""

    term: int = 0
    voted_for: NodeId = NOBODY
    commit: int = 0
    losses: int = 0
    """Number of times that the end of the log was dropped although it may have been acknowledged. The write-ahead log
    increments it at startup; the Raft core only reads it.
    """
    recovering: bool = False
    """Whether the log may still lack entries that the node has acknowledged (docs/design.md#a-shortened-log)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotMetadata:
    """The position in the log that a snapshot corresponds to, and the configuration there."""

    index: int
    term: int
    conf_state: ConfState


@dataclass(slots=True)
class RequestVote:
    """Request a vote (section 3.4), or with `pre_vote` ask whether it would be granted (section 9.6).

    With `transfer`, the leader requested this election, so voters must not refuse because they have recently heard from
    it (section 4.2.3). `commit` and `commit_term` identify the last entry that the sender knows to be committed.
    """

    sender: NodeId
    to: NodeId
    term: int
    last_log_index: int
    last_log_term: int
    pre_vote: bool
    transfer: bool
    commit: int = 0
    commit_term: int = 0


@dataclass(slots=True)
class RequestVoteResponse:
    """Grant or refuse a vote. The vote of a `recovering` member counts only in a unanimous election."""

    sender: NodeId
    to: NodeId
    term: int
    granted: bool
    pre_vote: bool
    recovering: bool = False


@dataclass(slots=True)
class AppendEntries:
    """Replicate `entries` after the entry at `prev_log_index` (section 3.5).

    A `silent` append only carries the commit index. It is answered only if it is rejected, because there is one for
    every commit and its acceptance tells the leader nothing.
    """

    sender: NodeId
    to: NodeId
    term: int
    prev_log_index: int
    prev_log_term: int
    entries: Sequence[Entry]
    commit: int
    silent: bool = False


@dataclass(slots=True)
class AppendEntriesResponse:
    """Accept or reject an `AppendEntries`.

    On acceptance, `index` is the last entry that matches the leader's log. On rejection, it is the refused
    `prev_log_index`, and the hint is the newest entry that may match. `losses` is the sender's `HardState.losses`.
    A rejection also has the sender's `commit` index, up to which its log is certain to match.
    """

    sender: NodeId
    to: NodeId
    term: int
    rejected: bool
    index: int
    hint_index: int
    hint_term: int
    losses: int = 0
    commit: int = 0


@dataclass(slots=True)
class Heartbeat:
    """Assert leadership. `context` identifies the round of reads that the response confirms (section 6.4).

    `losses` is the follower's `HardState.losses` as the leader knows it. `commit` and `recovered` are derived from the
    follower's acknowledgements, so they are valid only if that count is still current. `recovered` means that the
    follower again holds every entry that it may have lost. `commit_term` is the term of the entry at `commit`, or 0 if
    the leader has compacted it. `replicated` is the leader's `RaftLog.replicated`. `leader_commit` is its own commit
    index, which commits nothing at the follower.
    """

    sender: NodeId
    to: NodeId
    term: int
    commit: int
    context: bytes
    losses: int = 0
    recovered: bool = False
    commit_term: int = 0
    replicated: int = 0
    leader_commit: int = 0


@dataclass(slots=True)
class HeartbeatResponse:
    """Confirm a heartbeat. It also reports the follower's `DiskStatus`, by which a leader chooses its successor."""

    sender: NodeId
    to: NodeId
    term: int
    context: bytes
    disk_ticks: int = 0
    stalled_recently: bool = False
    losses: int = 0
    disk_full: bool = False
    damaged: bool = False
    max_index_bytes: int = 0
    has_capacity: bool = False
    room_bytes: int = 0


@dataclass(slots=True)
class InstallSnapshot:
    """Offer a snapshot to a follower that needs compacted entries. The snapshot's data is transferred separately."""

    sender: NodeId
    to: NodeId
    term: int
    metadata: SnapshotMetadata


@dataclass(slots=True)
class TimeoutNow:
    """Start an election immediately (section 3.10)."""

    sender: NodeId
    to: NodeId
    term: int


@dataclass(slots=True)
class Propose:
    """Proposals that a follower forwards to the leader; each becomes one entry. Only the leader of `term` accepts
    them."""

    sender: NodeId
    to: NodeId
    term: int
    data: Sequence[bytes]


@dataclass(slots=True)
class ReadIndex:
    """A follower's request for a read index. `context` is never reused.

    With a term, the request also confirms that term's leader, for the sender's own reads. Otherwise the term is 0.
    """

    sender: NodeId
    to: NodeId
    term: int
    context: bytes


@dataclass(slots=True)
class ReadIndexResponse:
    """The leader's answer to `ReadIndex`: the read is linearizable once `index` has been applied."""

    sender: NodeId
    to: NodeId
    term: int
    context: bytes
    index: int


Message = (
    RequestVote
    | RequestVoteResponse
    | AppendEntries
    | AppendEntriesResponse
    | Heartbeat
    | HeartbeatResponse
    | InstallSnapshot
    | TimeoutNow
    | Propose
    | ReadIndex
    | ReadIndexResponse
)
