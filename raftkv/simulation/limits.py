"""Small limits, so that a few hundred operations reach rare paths: split pages, merged segments, watch backlogs."""

from collections.abc import Iterator
from contextlib import contextmanager
from types import ModuleType

from raftkv.load.policy import SHARED_RANGES
from raftkv.replica.driver import inbox, log_retention, reads, watches
from raftkv.replica.persistence import flush
from raftkv.replica.reads import shared_ranges
from raftkv.store.engine import compression, deltas, grouping, history, reclaim, segment_file
from raftkv.store.mvcc import index, ranges
from raftkv.store.wal import log
from raftkv.store.watch import event, hub, progress, queue
from raftkv.store.watch import history as watch_history
from raftkv.transport.peer import snapshot

LIMITS: dict[str, tuple[ModuleType, tuple[float, ...]]] = {
    "PAGE_KEYS": (index, (2, 5)),
    "FIRST_PART_KEYS": (ranges, (1, 2)),
    "SEGMENT_RECORDS": (history, (2, 7)),
    "CHAIN_RECORDS": (grouping, (1,)),
    "SMALL_BYTES": (reclaim, (0, 2000)),
    "CHUNK_BYTES": (segment_file, (300,)),
    "FLUSH_SECONDS": (flush, (0.5,)),
    "DEFER_SECONDS": (flush, (0.0, 3.0)),
    "FLUSH_BYTES": (flush, (300,)),
    "MAX_PENDING_BYTES": (flush, (1000,)),
    "LONG_ROUNDS": (reads, (0,)),
    "MAX_ROUNDS": (reads, (2,)),
    "MAX_KEPT_BYTES": (shared_ranges, (2000,)),
    "CALL_COST": (shared_ranges, (SHARED_RANGES.cost,)),
    "SMALL_GROUP": (hub, (0,)),
    "BACKLOG_BYTES": (hub, (2000,)),
    "DEEP_QUEUE_BYTES": (queue, (200,)),
    "SERIES_BYTES": (event, (1, 100)),
    "LOOKUP_SHARE": (watch_history, (100.0,)),
    "SMALL_CHORE_COST": (hub, (0,)),
    "FAN_OUT_RATE": (watches, (100,)),
    "EAGER_SECONDS": (progress, (5.0,)),
    "LONG_RECORDS": (compression, (0,)),
    "INLINE_BYTES": (deltas, (0, 100)),
    "MAX_READ_BYTES": (snapshot, (4000,)),
    "FIRST_BYTES": (log, (2048,)),
    "KEPT_ALONE_BYTES": (log_retention, ()),
    "FULL_DISK_BYTES": (inbox, ()),
}
"""The module of each constant, and the values that a seed may choose instead of the real one. Only trials set the rest.

These constants must not be `Final`, or compiled modules would ignore the replacement.
"""


@contextmanager
def limited(limits: dict[str, float]) -> Iterator[None]:
    """Override constants named in `LIMITS` in the whole Python process, until the context ends."""
    modules = {name: module for name, (module, _) in LIMITS.items()}
    real = {name: getattr(modules[name], name) for name in limits}
    try:
        for name, value in limits.items():
            setattr(modules[name], name, value)
        yield
    finally:
        for name, value in real.items():
            setattr(modules[name], name, value)
