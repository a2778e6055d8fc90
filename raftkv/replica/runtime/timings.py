"""How long work takes: histograms for metrics, and the count of slow requests."""

from collections import defaultdict
from functools import partial

from raftkv.system.histogram import Histogram, doubling


class TransferTimings:
    """Snapshot transfers to or from one peer."""

    def __init__(self) -> None:
        self.under_way = self.successes = self.failures = 0
        self.seconds = Histogram(doubling(0.1, 10))

    def began(self) -> None:
        """Record the start of a transfer."""
        self.under_way += 1

    def ended(self, seconds: float, *, ok: bool) -> None:
        """Record a finished transfer. Only successful ones are timed, as in etcd."""
        self.under_way -= 1
        if ok:
            self.successes += 1
            self.seconds.observe(seconds)
        else:
            self.failures += 1


class Timings:
    """Histograms of one member, with etcd's buckets. Seconds, unless the name says otherwise."""

    def __init__(self) -> None:
        operation = partial(Histogram, doubling(0.0001, 20))
        self.applied: defaultdict[tuple[str, bool], Histogram] = defaultdict(operation)
        """Time to apply an operation, by its name and success."""
        self.ranges = {True: operation(), False: operation()}
        """Time to read a range, by success."""
        self.requests: defaultdict[tuple[str, bool], Histogram] = defaultdict(Histogram)
        """Time from a request to its result, by operation and success. As in etcd, an operation that was committed but
        refused when applied counts as a success."""
        self.defragment = Histogram(doubling(0.1, 13))
        self.backup = Histogram(doubling(0.01, 17))
        self.hash = Histogram(doubling(0.01, 15))
        self.hash_kv = Histogram(doubling(0.01, 15))
        self.lease_ttl = Histogram(doubling(1.0, 24))
        self.compaction_pause_ms = Histogram(doubling(1.0, 13))
        """Time for which a single step of a compaction blocks the event loop."""
        self.compaction_ms = Histogram(doubling(100.0, 14))
        """Duration of whole compactions."""
        self.compacted_at: float | None = None
        """End of the last compaction, on the clock that times requests; None: none since the start."""
        self.slow_applies = 0
        """Number of applied batches with at least one slow proposal."""
        self.last_fsync_seconds = 0.0

    def synced(self, seconds: float) -> None:
        """Record how long the last write of the log took."""
        self.last_fsync_seconds = seconds

    def compacted(self, started: float, ended: float) -> None:
        """Record a whole compaction, by its start and its end (seconds)."""
        self.compaction_ms.observe((ended - started) * 1000)
        self.compacted_at = ended
