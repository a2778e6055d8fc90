"""The inputs of a replica: its environment and its options.

`raftkv.server.member` builds the environment from sockets, threads and the system's clock, and the simulation from
events in virtual time. The replica cannot tell the difference, so every simulated run tests the production code.
"""

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import MAX_PROPOSED_BYTES, WATCH_BUDGET
from raftkv.load.scheduler import Scheduler
from raftkv.raft import Message, NodeId
from raftkv.replica.persistence.snapshot_transfer import SendSnapshot
from raftkv.replica.runtime.background import Blocking
from raftkv.replica.runtime.protocols import Volume
from raftkv.store.auth.passwords import DEFAULT_COST
from raftkv.store.auth.tokens import JwtTokens, SimpleTokens
from raftkv.transport.peer.addresses import AddressBook
from raftkv.transport.peer.client import PeerClient

CATCH_UP_ENTRIES = 5_000
"""Default number of entries that stay in memory for slow followers. A lower setting asks for early snapshots, as in
etcd, so followers are then not served from the log on disk."""
APPLY_BUDGET = 500
"""Small operations applied in one event loop iteration: a few milliseconds. A busy follower may find thousands of small
entries that expire leases with a million keys, and must answer heartbeats in between."""


@dataclass(eq=False, repr=False, frozen=True, slots=True, kw_only=True)
class Environment:
    """Everything through which a replica reaches the outside: network, threads, clock and randomness."""

    send: Callable[[Sequence[Message]], None]
    """Send Raft messages to other members; they may be lost, and are never duplicated."""
    peers: PeerClient
    """Makes unary calls to other members."""
    send_snapshot: SendSnapshot
    """Send a copy of the store with its message, and return when the follower has installed it.

    The third argument reads and compresses the next bytes of the copy, given their offset and maximum length.

    Raises:
        ConnectionError: the transfer fails.
    """
    wal_thread: Blocking
    """Writes the log."""
    flush_thread: Blocking
    """Flushes the store."""
    background_thread: Blocking
    """Runs long work: backups, hashes, snapshots."""
    reclaim_thread: Blocking
    """Rewrites segments of the store."""
    read_threads: Blocking
    """Read values that are not cached."""
    auth_threads: Blocking
    """Check passwords."""
    auth_thread_count: int = 1
    """Number of jobs that `auth_threads` runs at a time."""
    rng: random.Random
    clock: Callable[[], float]
    """Seconds, on the event loop's time scale. Unlike `loop.time()`, which uvloop caches, it advances within one
    iteration of the loop."""
    memory: MemoryBudget
    """The budget of the member, which outlives the replica."""
    scheduler: Scheduler
    """The scheduler of the member, which its client port shares."""
    volume: Volume | None = None
    """The file system that holds the data; None: its free space is not watched."""
    is_connected: Callable[[NodeId], bool] = lambda peer: True
    """Whether messages reach a member."""
    set_addresses: Callable[[AddressBook], None] = lambda addresses: None
    """Called with the addresses for `send`, at the start and whenever they may have changed."""
    on_snapshot_received: Callable[[], None] = lambda: None
    """Called when a snapshot is complete on disk and about to be installed."""


@dataclass(eq=False, repr=False, frozen=True, slots=True, kw_only=True)
class ReplicaOptions:
    """Options of one replica; the defaults are those of `raftkv`."""

    tick_seconds: float
    election_ticks: int
    tokens: SimpleTokens | JwtTokens | None = None
    """Issues and checks tokens; None: simple tokens with their default lifetime."""
    bcrypt_cost: int = DEFAULT_COST
    quota_bytes: int = 0
    """Maximum size of the store; 0: etcd's default, below 0: no limit."""
    max_pending_bytes: int = MAX_PROPOSED_BYTES
    """Maximum bytes of proposals that wait to be committed."""
    watch_fragment_bytes: int = 2 << 20
    """Size above which a watch response is split, for clients that ask for it."""
    slow_request_seconds: float = 0.1
    """Duration above which a proposal counts as slow."""
    snapshot_count: int = 10_000
    """Entries after which the log is compacted."""
    catch_up_entries: int = CATCH_UP_ENTRIES
    """Entries that stay in the log for slow followers."""
    apply_budget: int = APPLY_BUDGET
    read_budget: int | None = None
    watch_budget: int = WATCH_BUDGET
    strict_reconfig_check: bool = True
    """Refuse membership changes that could cost the quorum."""
    history: str | None = None
    """The history ID in the log's identity. Unless it is agreed, the replica agrees on one. None: it needs none."""
    max_learners: int = 1

    @property
    def request_ticks(self) -> int:
        """The timeout of a request, in ticks."""
        return max(1, round(self.request_seconds / self.tick_seconds))

    @property
    def election_seconds(self) -> float:
        """Shortest time without a leader after which a member stands for election."""
        return self.election_ticks * self.tick_seconds

    @property
    def request_seconds(self) -> float:
        """Timeout of a request, as in etcd: 5 s for the disk and the queue, two elections for the leader."""
        return 5.0 + 2 * self.election_seconds
