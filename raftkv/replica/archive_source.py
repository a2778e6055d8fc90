"""What the continuous backup sees of a replica: each entry's changes, the store, hashes and timeline markers."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass

from raftkv.pb import log_pb2, peer_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import NodeId, Role
from raftkv.replica.persistence.disk_space import DiskSpace, Reader
from raftkv.replica.runtime.background import BackgroundJobs, Blocking
from raftkv.replica.runtime.protocols import Linearizable, Proposer, RaftView, Until
from raftkv.replica.state.changes import EntryChanges, StateHash
from raftkv.replica.state.state_machine import TIMELINE_MARKER, ReplicatedState
from raftkv.store.auth import MEMBER
from raftkv.store.engine import META, Packer
from raftkv.transport.grpc.cancellation import TaskCancelScope
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.client import NoAnswer, PeerClient


def is_timeline_marker(table: bytes, key: bytes) -> bool:
    """Return whether an item of a store's tables is the timeline marker."""
    return table == META and key == TIMELINE_MARKER


@dataclass(eq=False, repr=False)
class ArchiveSource:
    """The archiver's interface to a replica.

    No method makes the replica wait for the archive. The asynchronous methods raise the errors of a request, such as
    `Stopped`.
    """

    node: RaftView
    state: ReplicatedState
    propose: Proposer
    linearizable: Linearizable
    flushed: Callable[[], Awaitable[None]]
    """Waits until the store's files hold everything that has been applied."""
    space: DiskSpace
    until: Until
    agreed_hash: Callable[[], Awaitable[StateHash | None]]
    """Returns the hash of the state at a new entry; None unless a majority has the same."""
    peers: PeerClient
    jobs: BackgroundJobs
    cluster_id: int

    def __post_init__(self) -> None:
        self._describe: Callable[[], peer_pb2.ArchiverDescription] | None = None

    def subscribe(self, listener: Callable[[EntryChanges], None]) -> None:
        """Call `listener` after each applied entry. Installing a snapshot leaves a gap in the indexes that it sees."""
        self.state.subscribe(listener)

    @property
    def index(self) -> int:
        """Index of the last applied entry."""
        return self.state.index

    @property
    def revision(self) -> int:
        """The current revision."""
        return self.state.store.revision

    @property
    def keys(self) -> int:
        """Number of keys at the current revision."""
        return self.state.store.count((b"", None))

    @property
    def size_bytes(self) -> int:
        """Size of the store's files."""
        return self.state.store.backend.size_bytes

    @property
    def member_names(self) -> list[str]:
        """The sorted names of the members. One that has never started has its hexadecimal ID instead."""
        return sorted(member.name or f"{member.ID:x}" for member in self.state.membership.members)

    @property
    def other_voters(self) -> list[NodeId]:
        """The voters besides this member."""
        return sorted(voter for voter in self.node.conf_state.voters if voter != self.node.id)

    @property
    def marker(self) -> log_pb2.TimelineMarker:
        """The last timeline marker applied; empty if the cluster has never had an archive."""
        return log_pb2.TimelineMarker.FromString(self.state.store.get_meta(TIMELINE_MARKER) or b"")

    def leads(self, term: int) -> bool:
        """Return whether this member believes that it leads in a term."""
        return self.node.role is Role.LEADER and self.node.term == term

    async def confirm(self, term: int) -> bool:
        """Confirm with a linearizable read that this member still leads in `term`.

        True proves that no leader of a later term had committed anything before this call.
        """
        await self.linearizable()
        return self.leads(term)

    async def put_marker(self, marker: log_pb2.TimelineMarker) -> None:
        """Replicate a timeline marker. It has no effect unless the leader of its term appends it."""
        await self.propose("timeline_marker", marker.SerializeToString(), MEMBER)

    @asynccontextmanager
    async def pack_store(self, sends: Callable[[], bool] = bool) -> AsyncIterator[tuple[Packer, Reader]]:
        """Hold a copy of the store with every entry applied so far, as a reader of `DiskSpace.reading`."""
        await self.flushed()
        with (
            TaskCancelScope() as end,
            self.space.reading("base backup", self.state.store.backend.durable.segments, end, sends) as reader,
            closing(Packer(self.state.store.backend)) as packer,
        ):
            yield packer, reader

    def read[T](self, thread: Blocking, work: Callable[[], T]) -> asyncio.Future[T]:
        """Run work that reads the store in a thread. The store stays open until it has ended."""
        return self.jobs.in_thread(thread, work)

    def describe_with(self, describe: Callable[[], peer_pb2.ArchiverDescription]) -> None:
        """Answer the calls of `ask` from other members with the result of `describe`."""
        self._describe = describe

    def answer(self) -> peer_pb2.ArchiverDescription:
        """Return the description of this member's archiver.

        Raises:
            StatusError: it has none.
        """
        if self._describe is None:
            raise StatusError(Code.UNAVAILABLE, "raftkv: this member has no --backup-url")
        return self._describe()

    async def ask(self, member: NodeId, seconds: float) -> peer_pb2.ArchiverDescription | None:
        """Return the description of another member's archiver; None if it has none, or does not respond in time."""
        try:
            return await self.peers.call(member, rpcs.DESCRIBE_ARCHIVER, peer_pb2.ArchiverRequest(), timeout=seconds)
        except NoAnswer:
            return None
