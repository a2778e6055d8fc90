"""Consensus without I/O: messages and ticks in, a `Ready` out. Start with `raftkv.raft.node`."""

from .config import Config, DiskStatus, ReadState, Ready, Role
from .configuration import NOBODY, ChangeRefused, ConfState, NodeId
from .messages import (
    AppendEntries,
    AppendEntriesResponse,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    InvariantViolation,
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
from .progress import Progress

__all__ = [
    "NOBODY",
    "AppendEntries",
    "AppendEntriesResponse",
    "ChangeRefused",
    "ConfState",
    "Config",
    "DiskStatus",
    "Entry",
    "EntryKind",
    "HardState",
    "Heartbeat",
    "HeartbeatResponse",
    "InstallSnapshot",
    "InvariantViolation",
    "Message",
    "NodeId",
    "Progress",
    "ProposalDropped",
    "Propose",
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
