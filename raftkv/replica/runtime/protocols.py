"""The narrow types through which a component uses another one, when it needs only a little of it."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Protocol

from raftkv.load.tasks import Job
from raftkv.raft import ConfState, NodeId, Role
from raftkv.store.auth import Caller

type RunJob = Callable[[Job, Callable[[], None]], None]
"""Runs the job of a step in a thread, and then the second function in the event loop."""
type Linearizable = Callable[[], asyncio.Future[None]]
"""`Consensus.linearizable`: the future completes when a read of the local state is linearizable."""


class Proposer(Protocol):
    """The signature of `Consensus.propose`."""

    def __call__(self, operation: str, request: bytes, caller: Caller | None = None) -> asyncio.Future[list[bytes]]:
        """Replicate an operation. The future returns the chunks of its response once it is applied here."""


class Until(Protocol):
    """The signature of `Conditions.until`."""

    def __call__(self, condition: Callable[[], object], seconds: float = ..., *, lazy: bool = ...) -> Awaitable[bool]:
        """Wait until `condition` holds, for at most `seconds`. Return whether it holds now."""


class RaftView(Protocol):
    """A `RaftNode` for components that only look at it."""

    @property
    def id(self) -> NodeId:
        """ID of this member."""

    @property
    def term(self) -> int:
        """The current term."""

    @property
    def role(self) -> Role:
        """This member's role in that term."""

    @property
    def leader(self) -> NodeId:
        """ID of the leader; 0: none is known."""

    @property
    def conf_state(self) -> ConfState:
        """The current voters and learners."""


class Volume(Protocol):
    """The file system that holds a member's data. Its methods block, and raise OSError."""

    @property
    def reserve_bytes(self) -> int:
        """Least free space that neither writes nor snapshots may use."""

    def free_bytes(self) -> int:
        """Return the free space."""

    def free_inodes(self) -> int:
        """Return the number of files that can still be created, or `UNLIMITED`."""

    def quarantined_bytes(self) -> int:
        """Return the size of the quarantined files that `delete_quarantined` may delete."""

    def delete_retired(self) -> None:
        """Delete the segments of the log that are only kept for absent members."""

    def delete_quarantined(self, wanted_bytes: int) -> None:
        """Delete quarantined files until `wanted_bytes` are free.

        The caller must have confirmed that a healthy majority holds every committed entry.
        """


class Ticked(Protocol):
    """A component with periodic work."""

    def tick(self) -> None:
        """Do what has become due since the last tick."""
