"""The settings of a node, its role, and the condition of its disk."""

import random
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from .configuration import NOBODY, NodeId


class Role(Enum):
    """Role of a node in its term. A pre-candidate asks whether it could win before it starts an election."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


@dataclass(eq=False, frozen=True, slots=True, kw_only=True)
class RaftConfig:
    """Settings of one node. Times are in ticks, sizes in bytes of entry data.

    Raises:
        ValueError: the election timeout is not longer than the heartbeat interval.
    """

    id: NodeId
    random: random.Random
    election_ticks: int = 10
    heartbeat_ticks: int = 1
    max_message_bytes: int = 1 << 20
    max_inflight_messages: int = 4096
    """Maximum number of unacknowledged appends. A follower whose disk stalls serves its clients until it is reached."""
    max_inflight_bytes: int = 64 << 20
    max_uncommitted_bytes: int = 256 << 20
    max_apply_bytes: int = 16 << 20
    max_early_bytes: int = 16 << 20
    """Maximum size of the entries that are applied but not durable here, each with `log.ENTRY_OVERHEAD_BYTES`."""
    pre_vote: bool = True
    check_quorum: bool = True
    fetches_entries: bool = False
    """Whether a leader asks its driver for compacted entries (`Fetch`) before it resorts to a snapshot."""

    def __post_init__(self) -> None:
        if self.id == NOBODY:
            raise ValueError("ID 0 is reserved")
        if not 0 < self.heartbeat_ticks < self.election_ticks:
            raise ValueError(f"election {self.election_ticks} ticks, heartbeat {self.heartbeat_ticks} ticks")


class DiskStatus(NamedTuple):
    """The condition of the node's disk. It affects who leads and who gets entries, but safety never depends on it."""

    ticks: int = 0
    """Duration in ticks of the write in progress or of the previous write, whichever is longer."""
    stalled: bool = False
    stalled_recently: bool = False
    full: bool = False
    """Whether the disk is nearly full. A learner then gets no entries."""
    damaged: bool = False
    """Whether a file of the state machine is known to be damaged."""
    has_capacity: bool = False
    """Whether the disk is known not to be full. Raft only passes this on to the leader."""
    max_index_bytes: int = 0
    """The state machine's limit on the memory of its index; 0: none. Raft only passes this on to the leader."""
    room_bytes: int = 0
    """Free space for entries that the node has missed. Raft only passes this on, in a `Fetch` of the leader."""
