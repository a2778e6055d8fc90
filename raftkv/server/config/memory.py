"""Divides a member's memory limit among everything that can grow (docs/decisions/0042).

Without a limit, each part has the bound that its own module documents. A limit only ever lowers these bounds.
"""

from dataclasses import dataclass

from raftkv.server.config.settings import Config
from raftkv.system.resources import UNLIMITED

BASE_BYTES = 64 << 20
"""Memory of an idle member, which is not divided."""
MIN_LIMIT_BYTES = 192 << 20
"""Lowest limit that is divided. A member with less uses the same shares, and may be killed."""
CONNECTION_BYTES = 70 << 10
"""Memory of a TLS connection with a watch and a lease (docs/guides/sizing.md)."""
STREAM_BYTES = 32 << 10
"""Upper bound of the bytes in flight of a watch stream whose client does not read."""
SNAPSHOT_CALL_BYTES = 16 << 20
"""Memory of one call of Maintenance.Snapshot."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryBudget:
    """The limits of one member that depend on its memory. The defaults apply without a memory limit."""

    limit_bytes: int = UNLIMITED
    """Memory of the whole process."""
    ceiling_bytes: int = UNLIMITED
    """Measured memory that a large response may not exceed. The rest is left to writes and watchers."""
    inflight_bytes: int = 1 << 30
    """Requests in progress, and responses from their first stored value until they are sent."""
    response_bytes: int = UNLIMITED
    """One response."""
    cached_bytes: int = UNLIMITED
    """Shared ranges that are kept for later calls."""
    watch_bytes: int = 1 << 30
    """All watchers, and separately their queues."""
    event_bytes: int = UNLIMITED
    """The events of one revision for one watcher. The queues may exceed `watch_bytes` by as much."""
    index_bytes: int = UNLIMITED
    """The keys, versions and leases of the store."""
    proposal_bytes: int = 256 << 20
    """Proposals that wait for the log. Each is in memory about five times."""
    log_bytes: int = UNLIMITED
    """Applied entries that are kept for followers."""
    unflushed_bytes: int = UNLIMITED
    """Records that wait for a flush."""
    backup_bytes: int = UNLIMITED
    """Changes that wait for the continuous backup."""
    connections: int = UNLIMITED
    streams: int = 1 << 16
    snapshot_calls: int = UNLIMITED


def memory_budget(config: Config) -> MemoryBudget:
    """Return the limits for `config.memory_limit_bytes`. A flag that sets one of them takes precedence."""
    default = MemoryBudget()
    limit = config.memory_limit_bytes if config.memory_limit_bytes > 0 else UNLIMITED
    usable = max(limit, MIN_LIMIT_BYTES) - BASE_BYTES

    def share(divisor: float) -> int:
        return UNLIMITED if limit == UNLIMITED else int(usable / divisor)

    inflight = share(2.5)
    return MemoryBudget(
        limit_bytes=limit,
        ceiling_bytes=UNLIMITED if limit == UNLIMITED else BASE_BYTES + usable - share(4),
        inflight_bytes=config.max_inflight_bytes or min(default.inflight_bytes, inflight),
        response_bytes=max(config.max_inflight_bytes, inflight) * 3 // 4,
        cached_bytes=share(48),
        watch_bytes=config.max_watch_bytes or min(default.watch_bytes, share(24)),
        event_bytes=max(config.max_watch_bytes, share(6)),
        index_bytes=config.max_index_bytes or share(5),
        proposal_bytes=min(default.proposal_bytes, max(share(48), 2 * config.max_request_bytes)),
        log_bytes=share(8),
        unflushed_bytes=share(24),
        backup_bytes=share(16),
        connections=share(3) // CONNECTION_BYTES,
        streams=config.max_streams or min(default.streams, inflight // STREAM_BYTES),
        snapshot_calls=share(8) // SNAPSHOT_CALL_BYTES,
    )


def describe(budget: MemoryBudget) -> str:
    """Return the line that a member with a memory limit logs at its start."""
    return (
        f"the memory limit is {budget.limit_bytes >> 20} MiB: {budget.inflight_bytes >> 20} MiB for calls in flight, "
        f"{budget.response_bytes >> 20} MiB for one response, {budget.watch_bytes >> 20} MiB for watchers, "
        f"{budget.index_bytes >> 20} MiB for the index, and {budget.streams} streams"
    )
