"""Leases: keys that are deleted when their client stops renewing them.

Modules, in reading order:
- `store`: `LeaseStore`, the replicated state, which depends only on the log.
- `lessor`: `Lessor`, the timers on the leader.
"""

from raftkv.store.lease.lessor import ClockKeeper, Lessor, checkpoint_interval
from raftkv.store.lease.store import MAX_TTL_SECONDS, Lease, LeaseStore, stored_clock, stored_leases, write_leases

__all__ = [
    "MAX_TTL_SECONDS",
    "ClockKeeper",
    "Lease",
    "LeaseStore",
    "Lessor",
    "checkpoint_interval",
    "stored_clock",
    "stored_leases",
    "write_leases",
]
