"""What the continuous backup sees of a replica: each entry's changes, the store, hashes and timeline markers."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import closing
from typing import TypeVar

from raftkv.pb import log_pb2
from raftkv.raft import Role
from raftkv.replica.runtime.background import BackgroundJobs, Blocking
from raftkv.replica.runtime.protocols import Linearizable, Proposer, RaftView
from raftkv.replica.state.changes import EntryChanges, StateHash, hash_state
from raftkv.replica.state.state_machine import TIMELINE_MARKER, ReplicatedState
from raftkv.store.auth import MEMBER
from raftkv.store.engine import META, Packer

T = TypeVar("T")


def is_timeline_marker(table: bytes, key: bytes) -> bool:
    """Return whether an item of a store's tables is the timeline marker."""
    return table == META and key == TIMELINE_MARKER


class ArchiveSource:
    """The archiver's interface to a replica.

    No method makes the replica wait for the archive. The asynchronous methods raise the errors of a request, such as
    `Stopped`.
    """

    def __init__(
        self,
        node: RaftView,
        state: ReplicatedState,
        *,
        propose: Proposer,
        linearizable: Linearizable,
        flushed: Callable[[], Awaitable[None]],
        jobs: BackgroundJobs,
    ) -> None:
        """Wrap the components that the archiver needs.

        Args:
            node: the Raft node.
            state: the replicated state, which is only read.
            propose: replicates an operation through the log.
            linearizable: waits until a read of the local state is linearizable.
            flushed: waits until the store's files hold everything that has been applied.
            jobs: tracks work in threads, so that shutdown can wait for it.
        """
        self._node = node
        self._state = state
        self._propose = propose
        self._linearizable = linearizable
        self._flushed = flushed
        self._jobs = jobs

    def subscribe(self, listener: Callable[[EntryChanges], None]) -> None:
        """Call `listener` after each applied entry. Installing a snapshot leaves a gap in the indexes that it sees."""
        self._state.subscribe(listener)

    @property
    def index(self) -> int:
        """Index of the last applied entry."""
        return self._state.index

    @property
    def marker(self) -> log_pb2.TimelineMarker:
        """The last timeline marker applied; empty if there has been none since the cluster was founded or restored."""
        return log_pb2.TimelineMarker.FromString(self._state.store.get_meta(TIMELINE_MARKER) or b"")

    def leads(self, term: int) -> bool:
        """Return whether this member believes that it leads in a term."""
        return self._node.role is Role.LEADER and self._node.term == term

    async def confirm(self, term: int) -> bool:
        """Confirm with a linearizable read that this member still leads in `term`.

        True proves that no leader of a later term had committed anything before this call.
        """
        await self._linearizable()
        return self.leads(term)

    async def put_marker(self, marker: log_pb2.TimelineMarker) -> None:
        """Replicate a timeline marker. It has no effect unless the leader of its term appends it."""
        await self._propose("timeline_marker", marker.SerializeToString(), MEMBER)

    async def pack_store(self) -> Packer:
        """Return a copy of the store with every entry applied so far. It holds its files until it is dropped."""
        await self._flushed()
        return Packer(self._state.store.backend)

    def read(self, thread: Blocking, work: Callable[[], T]) -> asyncio.Future[T]:
        """Run work that reads the store in a thread. The store stays open until it has ended."""
        return self._jobs.in_thread(thread, work)

    def hash(self, thread: Blocking) -> asyncio.Future[StateHash] | None:
        """Begin to hash the state at `index`; None during an entry or a compaction."""
        if self._state.applying or self._state.store.compacting:
            return None
        view, index = self._state.store.view(), self.index

        def work() -> StateHash:
            with closing(view):
                return hash_state(view, index)

        return self.read(thread, work)
