"""The output of a node: what its driver must persist, send and apply."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from .configuration import NodeId
from .messages import Entry, HardState, Message, SnapshotMetadata


@dataclass(slots=True)
class ReadState:
    """The read with this context is linearizable once `index` has been applied."""

    context: bytes
    index: int


class Fetch(NamedTuple):
    """A leader's request for the compacted entries from `first` to `last`, or as many as fit into one append.

    The entry `first` precedes the append, and only its term is used. `room_bytes` is from the peer's `DiskStatus`.
    """

    peer: NodeId
    first: int
    last: int
    room_bytes: int


@dataclass(slots=True, kw_only=True)
class Ready:
    """Work that has accumulated since the last Ready."""

    hard_state: HardState | None
    """Hard state to persist together with `entries` and `snapshot`; None: unchanged."""
    entries: Sequence[Entry]
    snapshot: SnapshotMetadata | None
    messages: Sequence[Message]
    """May be sent immediately."""
    messages_after_persist: Sequence[Message]
    """May be sent once this Ready and all earlier ones are durable."""
    committed: Sequence[Entry]
    """Entries to apply. They are durable on a majority, but perhaps not here: see `RaftLog`."""
    read_states: Sequence[ReadState]
    leader: NodeId | None
    """The new leader, `NOBODY` if there is none any more; None: unchanged."""

    @property
    def must_sync(self) -> bool:
        """Whether there is anything to make durable."""
        return bool(self.entries) or self.hard_state is not None or self.snapshot is not None


@dataclass(eq=False, repr=False, slots=True)
class Outbox:
    """Output collected for the next Ready."""

    messages: list[Message] = field(default_factory=list)
    messages_after_persist: list[Message] = field(default_factory=list)
    read_states: list[ReadState] = field(default_factory=list)
    fetches: list[Fetch] = field(default_factory=list)
