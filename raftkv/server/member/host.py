"""What a member needs from the machine that it runs on: disks, threads and a network.

`raftkv.server.member.system_host` provides them with the operating system, and `raftkv.simulation.world.machine` under
virtual time. The lifecycle cannot tell the difference, so every simulated run starts, repairs and rejoins as a real
member does.
"""

import random
from collections.abc import Awaitable, Callable
from typing import NamedTuple, Protocol

from raftkv.load.memory import MemoryBudget
from raftkv.raft import NodeId
from raftkv.replica.members.standing import Successor
from raftkv.replica.replica import Replica
from raftkv.replica.runtime.background import Blocking
from raftkv.replica.runtime.protocols import Volume
from raftkv.replica.state.membership import Membership
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.datadir.identity import Identity
from raftkv.server.datadir.known_peers import KnownPeers
from raftkv.server.start.directory import Storage
from raftkv.store.mvcc import Store
from raftkv.store.wal import Wal, WalContents
from raftkv.system.clocks import BootTime
from raftkv.transport.grpc import Context, Requests
from raftkv.transport.http import ServerLoad
from raftkv.transport.http.exchange import Application
from raftkv.transport.peer.authentication import PeerAuthenticator
from raftkv.transport.peer.client import CallUrl
lazy from raftkv.backup.archive import Bucket

type Remember = Callable[[NodeId], Awaitable[None]]
"""Records durably that messages of a member are accepted.

Raises:
    StatusError: the disk fails.
"""


class OpenData(NamedTuple):
    """The data of a member, ready for a replica."""

    identity: Identity
    wal: Wal
    contents: WalContents
    """What the log held when it was opened."""
    store: Store
    membership: Membership
    known_peers: KnownPeers
    data_dir: DataDir
    successor: Successor | None
    """The history that supersedes this one, according to the marker file."""


class Listening(Protocol):
    """A port of the member."""

    async def serve(self, app: Application, load: ServerLoad) -> None:
        """Answer the requests on this port with an application, until `stop`."""

    async def stop(self) -> None:
        """End the requests in progress, and accept no more. Safe to call twice."""


class Network(Protocol):
    """The connections between one replica and the other members."""

    authenticator: PeerAuthenticator
    """Identifies this member in its calls, and checks callers."""

    def attach(self, replica: Replica, remember: Remember) -> None:
        """Deliver messages to `replica`, and await `remember` before the first one of each member.

        Call this before `start`. It is a separate step because the replica is built with the network's send functions.
        """

    def start(self) -> None:
        """Begin to connect."""

    def is_connected(self, peer: NodeId) -> bool:
        """Return whether messages reach a member."""

    def announced_urls(self) -> dict[NodeId, tuple[str, ...]]:
        """Return the newer URLs that callers have announced while they wait to be admitted, by caller."""

    async def receive(self, batches: Requests, context: Context) -> bytes:
        """Pass the Raft messages in another member's stream to the replica."""

    async def admit(self, context: Context) -> NodeId:
        """Return the member that makes a call. Raise StatusError unless it is a current member of this cluster."""

    async def close(self) -> None:
        """Close all connections, including the streams of other members."""


class Host(Storage, Protocol):
    """The machine of one member.

    Threads, connections and replicas last until the end of the current `ResourceScope`.
    """

    volume: Volume | None
    """The free space of that device; None: it is not watched."""
    memory: MemoryBudget
    """The budget of the member, which outlives its replicas."""
    version: str
    """The version of raftkv that the member publishes."""
    rng: random.Random
    """The source of nonces and IDs."""

    async def blocking[T](self, work: Callable[[], T]) -> T:
        """Run blocking work outside the event loop, and return its result.

        A cancelled caller still waits for the work, so the work can safely add callbacks to `ResourceScope.closing`.
        """

    def boot_time(self) -> BootTime:
        """Read the boot clock."""

    def repair_thread(self) -> Blocking:
        """Start the thread in which a repair or a restore writes the new store."""

    def caller(self) -> CallUrl:
        """Return a function that calls other members by their URL."""

    def open_bucket(self, url: str) -> Bucket:
        """Return the archive at a URL, without accessing it. Raise ArchiveError if the URL is invalid."""

    async def look_up(self, name: str) -> list[str]:
        """Return the addresses of a host name. Raise OSError if it has none."""

    def assemble(self, data: OpenData) -> tuple[Replica, Network]:
        """Build a replica with `raftkv.server.assembly.assemble`, and its network. Neither has been started."""

    def serve_clients(self, replica: Replica) -> None:
        """Let the replica answer on the client port, as far as the member's state allows."""

    async def answer_relayed(self, request: bytes, context: Context) -> bytes:
        """Answer a call that another member has passed on, as the client port would."""

    async def accept_clients(self) -> None:
        """Accept the connections that wait at the client port, and all later ones. Safe to call twice."""

    def collect_garbage(self) -> None:
        """Free the memory of a replica or a repair that has ended."""
