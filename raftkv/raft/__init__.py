"""Raft consensus without I/O: a node takes messages and ticks, and returns its output as a `Ready`.

Modules, in reading order:
- `messages`, `ready`, `config`: the inputs, outputs and settings of a node.
- `node`: `RaftNode`, with terms, elections and the follower's side of replication.
- `log`: the entries in memory.
- `leader`: replication, commitment and leadership transfer.
- `progress`, `read_only`: the leader's state for each follower, and for pending linearizable reads.
- `configuration`: voters, learners and quorums.
- `succession`: fast elections after the leader's process has died.

Example:
    The loop that drives a node, for three nodes in one process. A real driver also calls `tick()` at a fixed
    interval, and writes `hard_state`, `entries` and `snapshot` to disk before it calls `advance()`.

    >>> from random import Random
    >>> members = ConfState(voters=(1, 2, 3))
    >>> nodes = {id: RaftNode(RaftConfig(id=id, random=Random(id)), members, HardState(), []) for id in members.voters}
    >>> def run() -> None:
    ...     while node := next((node for node in nodes.values() if node.has_ready()), None):
    ...         ready = node.ready()
    ...         node.advance(ready)  # The Ready is durable now.
    ...         for message in [*ready.messages, *ready.messages_after_persist]:
    ...             nodes[message.to].step(message)
    ...         for entry in ready.committed:
    ...             if entry.data:  # The first entry of a leader is empty.
    ...                 print(f"node {node.id} applies {entry.data!r} at index {entry.index}")
    ...             node.applied_to(entry.index)
    >>> nodes[1].campaign()
    >>> run()
    >>> nodes[2].propose([b"x=1"])  # A follower forwards it to the leader.
    >>> run()
    node 1 applies b'x=1' at index 2
    node 2 applies b'x=1' at index 2
    node 3 applies b'x=1' at index 2
"""

from .config import DiskStatus, RaftConfig, Role
from .configuration import NOBODY, ChangeRefused, ConfState, NodeId
from .messages import (
    AppendEntries,
    AppendEntriesResponse,
    ConflictingHistories,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    InvariantViolation,
    LostEntries,
    Message,
    ProposalDropped,
    Propose,
    ReadIndex,
    ReadIndexResponse,
    RequestVote,
    RequestVoteResponse,
    SnapshotMetadata,
    TimeoutNow,
)
from .node import RaftNode
from .progress import Progress, ProgressState
from .ready import Fetch, ReadState, Ready

__all__ = [
    "NOBODY",
    "AppendEntries",
    "AppendEntriesResponse",
    "ChangeRefused",
    "ConfState",
    "ConflictingHistories",
    "DiskStatus",
    "Entry",
    "EntryKind",
    "Fetch",
    "HardState",
    "Heartbeat",
    "HeartbeatResponse",
    "InstallSnapshot",
    "InvariantViolation",
    "LostEntries",
    "Message",
    "NodeId",
    "Progress",
    "ProgressState",
    "ProposalDropped",
    "Propose",
    "RaftConfig",
    "RaftNode",
    "ReadIndex",
    "ReadIndexResponse",
    "ReadState",
    "Ready",
    "RequestVote",
    "RequestVoteResponse",
    "Role",
    "SnapshotMetadata",
    "TimeoutNow",
]
