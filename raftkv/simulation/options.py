"""The options of a run, drawn from its seed: size, timing, limits and fault types.

Most seeds have only some of the fault types (swarm testing): a fault that always happens hides bugs that need its
absence.
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from raftkv.load.policy import LONG_READS
from raftkv.replica.environment import APPLY_BUDGET
from raftkv.simulation.limits import LIMITS

# `faults.plan.STATIC` describes the fault types that have no docstring here.
MEMBER_CHANGES = "member-changes"
PARTITIONED_CHANGE = "partitioned-change"
"""Fault type that needs an operator too, to start and remove the members it leaves behind."""
FORGOTTEN_CHANGE = "forgotten-change"
"""Fault type that waits for a change by the operator."""
ADDRESS_CHANGES = "address-changes"
REJOINS = frozenset({"lost-volume", "second-process"})
"""Fault types with which the members have --auto-rejoin."""
REPAIRS = frozenset(
    {"lasting-damage", "stale-manifest", "damaged-pair", "differing-state", "heard-damage", "read-hiccup"}
)
"""Fault types with which the members scrub their stores, compare their states, and repair themselves."""
OVERLOAD = "overload"
"""Fault type: many requests at the same time, to members with low limits."""
CLOCK_SKEW = "clock-skew"
LONG_STALL = "long-stall"
LEADER_DEATH = "leader-death"
SMALL_DISK = "small-disk"
"""Fault type: disks have a size, which the members watch. After all other faults and checks, a follower's disk is too
small, and the cluster must keep accepting puts."""
MEMORY_PRESSURE = "memory-pressure"
"""Fault type: the members have a memory limit, with small windows."""
GREEDY_CLIENTS = "greedy-clients"
BACKUP = "backup"
FAILING_ARCHIVE = "failing-archive"
"""Fault type that needs a backup."""
BACKUP_FAULTS = {"wrong-clock": 0.5, "damaged-object": 0.5, "foreign-writer": 0.3, "copied-writer": 0.15}
"""Fault types that only seeds with a backup draw, and their probabilities among those seeds."""
DEPLOYMENT = "deployment"
SCENARIO_PREFIX = f"{DEPLOYMENT}/"
"""Beginning of the fault types that only seeds with a deployment draw."""
RECORDED_SEEDS = 2000
"""Highest seed that never draws a backup, a memory limit, a watch backlog or short queue, compression, small deltas,
broken connections, small parts of snapshots, split requests, RangeStream, early flushes, eager progress notifications,
Go clients or clients of the JSON gateway.

They add events to a run, which would change the runs that are known to find the mutants (deliberate bugs).
"""
SECONDS = 20.0
"""Default duration of the phase with faults."""


@dataclass(slots=True)
class LinkConditions:
    """Behaviour of links that are not cut: probabilities per message, and times in seconds."""

    latency: float = 0.0005
    jitter: float = 0.0005
    loss: float = 0.0
    duplicate: float = 0.0
    late: float = 0.0
    late_seconds: float = 1.0
    """Maximum additional delay of a late message."""
    ordered: bool = True
    """Whether the messages of a lane arrive in the order in which they were sent."""


@dataclass(slots=True, kw_only=True)
class Options:
    """Everything that determines a run, besides the code."""

    seed: int
    nodes: int = 3
    seconds: float = 30.0
    """Duration of the phase with faults."""
    rate: float = 10.0
    """Operations per second of all random clients together."""
    clients: int = 4
    keys: int = 12
    registers: int = 3
    """Number of keys that are reserved for the linearizability checker."""
    watchers: int = 2
    lockers: int = 1
    renewers: int = 0
    """Number of clients that keep a lease alive at a single member."""
    agents: int = 0
    """Number of clients that renew leases periodically on open streams, so that members collect their renewals."""
    listers: int = 0
    """Number of clients that list the same few keys again and again, so that members share their responses."""
    json: bool = False
    """Whether a further client, a further watcher and all lockers use the JSON gateway."""
    go_clients: bool = False
    """Whether the clients with even numbers send the headers of etcd's Go client, and repeat the calls that it does."""
    range_streams: bool = False
    """Whether clients read some of their ranges with RangeStream."""
    split_requests: bool = False
    """Whether the request of each operation arrives in two parts, so that its call has to wait for it."""
    roles: bool = False
    """Whether a client adds and deletes roles."""
    compactions: int = 1
    """Relative frequency of compactions, among about a hundred other operations."""
    value_bytes: int = 300
    heartbeat_ms: int = 100
    election_ticks: int = 10
    snapshot_count: int = 10_000
    catch_up_entries: int = 5_000
    fetches_entries: bool = False
    """Whether followers are served from the log on disk, however low `catch_up_entries` is."""
    segment_bytes: int = 32 << 10
    reserve_bytes: int | None = None
    """Free disk space that members keep; None: they do not watch it."""
    apply_budget: int = APPLY_BUDGET
    """Operations that a member applies in one event loop iteration."""
    large_keys: int = LONG_READS.cost
    """Keys that a member reads in one event loop iteration."""
    check_seconds: float = 3.0
    scan_seconds: float = 2.0
    """Pause between two consistency checks, and between two scrubs of a store, if the run has `REPAIRS`."""
    limits: dict[str, float] = field(default_factory=dict)
    """Constants that are smaller than in a real member, as in `LIMITS`."""
    compares_changes: bool = True
    """Whether the changes of each entry are compared. A member records them only while it has a subscriber."""
    on_wire: bool = False
    """Whether messages between members are encoded and decoded."""
    message_bytes: int = 1 << 20
    """Maximum size of the entries in an append, and in a page of entries to apply. A larger entry travels alone."""
    pending_bytes: int = 256 << 20
    """Maximum size of a member's proposals waiting to be committed."""
    uncommitted_bytes: int = 256 << 20
    """Maximum size of uncommitted entries in a leader's log."""
    early_bytes: int = 16 << 20
    """Maximum size of the entries that a member applies before they are on its own disk."""
    memory_reserve_bytes: int | None = None
    """The reserve from which the sizes of windows and pages follow; None: members have no memory limit."""
    inflight_messages: int = 4096
    inflight_bytes: int = 64 << 20
    """Maximum number and size of unacknowledged appends to a follower."""
    conditions: LinkConditions = field(default_factory=LinkConditions)
    rates: list[float] = field(default_factory=list)
    """Rate of each member's clock."""
    offsets: list[float] = field(default_factory=list)
    """Offset of each member's clock in seconds."""
    faults: frozenset[str] = frozenset()
    """Types of the faults that happen."""
    fault_interval: float = 1.5
    """Mean time between two faults, in election timeouts."""

    def __post_init__(self) -> None:
        self.rates = self.rates or [1.0] * self.nodes
        self.offsets = self.offsets or [0.0] * self.nodes

    @property
    def repairs(self) -> bool:
        """Whether the members look for damage and repair it."""
        return not REPAIRS.isdisjoint(self.faults)


CHOICES: dict[str, tuple[Any, ...]] = {
    "rate": (5.0, 10.0, 10.0, 20.0),
    "clients": (2, 4, 6),
    "keys": (3, 10, 40),
    "registers": (1, 3),
    "watchers": (0, 1, 3),
    "lockers": (0, 0, 2),
    "renewers": (0, 1, 2),
    "listers": (0, 0, 0, 2),
    "json": (False, False, True),
    "go_clients": (False, True),
    "range_streams": (False, True),
    "split_requests": (False, False, True),
    "roles": (False, False, True),
    "compactions": (1, 1, 8),
    "compares_changes": (False, True),
    "value_bytes": (20, 300, 5000),
    "heartbeat_ms": (50, 100, 100, 200),
    "election_ticks": (3, 5, 10, 10),
    "snapshot_count": (2, 10, 40, 10_000, 10_000, 10_000),
    "catch_up_entries": (0, 1, 5),
    "fetches_entries": (False, True),
    "segment_bytes": (4 << 10, 16 << 10, 64 << 10),
    "apply_budget": (1, 10, APPLY_BUDGET),
    "large_keys": (1, 3, LONG_READS.cost, LONG_READS.cost),
    "message_bytes": (1, 2000, 1 << 20),
    "early_bytes": (1500, 16 << 20, 16 << 20),
    "check_seconds": (0.7, 3.0),
    "scan_seconds": (0.5, 2.0, 8.0),
    "on_wire": (True, *[False] * 9),
    "fault_interval": (0.7, 2.0, 5.0),
}
"""Options that are drawn, and their equally probable values."""
PROBABILITIES = {
    MEMBER_CHANGES: 0.25,
    PARTITIONED_CHANGE: 0.08,
    FORGOTTEN_CHANGE: 0.08,
    ADDRESS_CHANGES: 0.12,
    OVERLOAD: 0.15,
    "rolled-back-volume": 0.15,
    LONG_STALL: 0.15,
    LEADER_DEATH: 0.15,
    SMALL_DISK: 0.12,
    MEMORY_PRESSURE: 0.15,
    GREEDY_CLIENTS: 0.15,
    BACKUP: 0.15,
    DEPLOYMENT: 0.25,
    FAILING_ARCHIVE: 0.1,
    **BACKUP_FAULTS,
    **dict.fromkeys(REJOINS, 0.15),
    **dict.fromkeys(REPAIRS, 0.1),
}
"""Probability that a seed has a fault type, where it differs from the default."""
DEFAULT_PROBABILITY = 1 / 3
SCENARIO_PROBABILITY = 0.25


def probability(kind: str) -> float:
    """Return the probability that a seed draws a fault type."""
    return SCENARIO_PROBABILITY if kind.startswith(SCENARIO_PREFIX) else PROBABILITIES.get(kind, DEFAULT_PROBABILITY)


def generator(seed: int, purpose: str) -> random.Random:
    """Return the generator for one purpose.

    Every option and fault type has its own, so that an additional one does not change what existing seeds do.
    """
    return random.Random(f"{seed}/{purpose}")


def draw(
    seed: int,
    *,
    nodes: int | None = None,
    seconds: float | None = None,
    rate: float | None = None,
    faults: frozenset[str] | None = None,
    kinds: tuple[str, ...] = (),
) -> Options:
    """Draw the options of a run from its seed, except those given.

    Args:
        nodes: the number of initial members.
        seconds: the duration of the phase with faults; by default `SECONDS`.
        rate: operations per second of all random clients together.
        faults: the fault types of the run. Types that they depend on are added.
        kinds: the fault types to draw from if `faults` is None.
    """

    def choose[T](name: str, choices: Sequence[T]) -> T:
        return generator(seed, f"option/{name}").choice(choices)

    if faults is None:
        faults = frozenset(kind for kind in kinds if generator(seed, f"with/{kind}").random() < probability(kind))
        if seed <= RECORDED_SEEDS:
            faults -= {BACKUP, FAILING_ARCHIVE, MEMORY_PRESSURE, GREEDY_CLIENTS, "broken-connections"}
        if not faults & {BACKUP, FAILING_ARCHIVE}:
            faults = faults.difference(BACKUP_FAULTS)
        if DEPLOYMENT not in faults:
            faults = frozenset(kind for kind in faults if not kind.startswith(SCENARIO_PREFIX))
    if any(kind.startswith(SCENARIO_PREFIX) for kind in faults):
        faults |= {DEPLOYMENT}
    if faults & {FAILING_ARCHIVE, *BACKUP_FAULTS}:
        faults |= {BACKUP}
    if faults & {PARTITIONED_CHANGE, FORGOTTEN_CHANGE, ADDRESS_CHANGES}:
        faults |= {MEMBER_CHANGES}
    if nodes is None:
        # A cluster that grows from one member sometimes has two, and then both are needed for a quorum.
        nodes = choose("nodes", (1, 3, 3, 5) if MEMBER_CHANGES in faults else (3, 3, 3, 5))
    options = Options(
        seed=seed,
        nodes=nodes,
        seconds=seconds or SECONDS,
        faults=faults,
        conditions=LinkConditions(
            latency=choose("latency", (0.0002, 0.001, 0.01)),
            jitter=choose("jitter", (0.0, 0.0005, 0.01)),
            ordered=choose("ordered", (True, True, False)),
        ),
        **{name: choose(name, choices) for name, choices in CHOICES.items()},
    )
    for name, (_, small) in LIMITS.items():
        # The label seeds the choice, so changing it would change the run of every recorded seed.
        label = "PIECE_BYTES" if name == "CHUNK_BYTES" else name
        if (value := choose(label, (*small, None))) is not None:
            options.limits[name] = value
    if seed <= RECORDED_SEEDS:
        options.json = options.split_requests = options.go_clients = options.range_streams = False
        for name in (
            "SMALL_GROUP",
            "DEEP_QUEUE_BYTES",
            "SERIES_BYTES",
            "LONG_RECORDS",
            "INLINE_BYTES",
            "MAX_READ_BYTES",
            "FIRST_BYTES",
            "DEFER_SECONDS",
        ):
            options.limits.pop(name, None)
        options.limits["EAGER_SECONDS"] = 0.0
    if rate is not None:
        options.rate = rate
    if CLOCK_SKEW in faults:
        clocks = generator(seed, CLOCK_SKEW)
        options.rates = [clocks.choice((0.8, 1.0, 1.25)) for _ in range(nodes)]
        options.offsets = [clocks.random() * 1e6 for _ in range(nodes)]
    if SMALL_DISK in faults:
        if OVERLOAD in faults:
            # Use the smallest segments, and so the smallest reserve. Overload limits the size of requests, and
            # `SpaceTrial` must write several times the reserve.
            options.segment_bytes = min(CHOICES["segment_bytes"])
        # As in a real member, the reserve is a segment of the log.
        options.reserve_bytes = options.segment_bytes
        options.snapshot_count = min(options.snapshot_count, 40)
    if faults & {MEMORY_PRESSURE, GREEDY_CLIENTS}:
        options.memory_reserve_bytes = choose("memory_reserve_bytes", (8 << 10, 128 << 10))
    if OVERLOAD in faults:
        # Many requests together exceed these limits, but none does alone.
        largest = 6 * (options.value_bytes + 60) + 200
        options.pending_bytes = choose("pending_bytes", (2 * largest, 8 * largest))
        options.uncommitted_bytes = choose("uncommitted_bytes", (4 << 10, 32 << 10))
        options.inflight_messages = choose("inflight_messages", (1, 2, 8))
        options.inflight_bytes = choose("inflight_bytes", (2 << 10, 16 << 10))
    return options
