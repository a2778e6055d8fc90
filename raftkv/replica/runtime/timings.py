"""How long work takes: histograms for metrics, and log lines for slow requests.

A log line shows the parts of the time, so that a slow disk can be told from a long queue. It contains keys and sizes,
but never values, because they may be secret, nor any part of a request about users.
"""

import logging
from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import partial

from raftkv.pb import log_pb2, rpc_pb2
from raftkv.protocol.chunked import ChunkedMessage
from raftkv.system.histogram import Histogram, doubling

logger = logging.getLogger(__name__)

_KEY_BYTES = 128

Fields = dict[str, str | int]


class SlowRequestLog:
    """Logs requests that exceed a threshold. A slow batch is one line, for its oldest request."""

    def __init__(self, clock: Callable[[], float], threshold_seconds: float) -> None:
        """Create a log that times requests with `clock`.

        `clock` has the time scale of `loop.time()`, but must advance within an event loop iteration, which uvloop's
        time does not.
        """
        self.clock = clock
        self.threshold_seconds = threshold_seconds
        self.applies = 0
        """Number of batches with at least one slow request."""
        self._last_fsync_seconds = 0.0

    def synced(self, seconds: float) -> None:
        """Record how long the last write of the log took."""
        self._last_fsync_seconds = seconds

    def applied(self, framed: bytes, *, added: float, submitted: float, started: float) -> None:
        """Log a batch that has just been applied, if its oldest proposal was slow. Times are loop times (seconds).

        Args:
            framed: that proposal, encoded as a `raftkvpb.Batch` of one.
            added: when it was queued.
            submitted: when it was submitted to the leader.
            started: when applying began.
        """
        now = self.clock()
        if now - added <= self.threshold_seconds:
            return
        self.applies += 1
        self._log(
            "a request took too long",
            now - added,
            {
                "queue": _ms(submitted - added),
                "commit": _ms(started - submitted),
                "apply": _ms(now - started),
                "last-fsync": _ms(self._last_fsync_seconds),
                **describe(log_pb2.Batch.FromString(framed).proposals[0]),
            },
        )

    def confirmed(self, reads: int, added: float) -> None:
        """Log a group of linearizable reads if the oldest, which arrived at `added` (loop time), waited too long."""
        took = self.clock() - added
        if took > self.threshold_seconds:
            self._log("linearizable reads waited too long", took, {"reads": reads})

    def ranged(self, request: rpc_pb2.RangeRequest, took: float, chunks: Iterable[bytes]) -> None:
        """Log a range if reading it `took` too long (seconds)."""
        if took > self.threshold_seconds:
            size = len(chunks) if isinstance(chunks, ChunkedMessage) else sum(map(len, chunks))
            self._log("a range took too long", took, {"key": _key(request.key), "bytes": size})

    def _log(self, text: str, took: float, fields: Fields) -> None:
        told: Fields = {"took": _ms(took), "expected-duration": _ms(self.threshold_seconds), **fields}
        logger.warning(text, extra={"fields": told})


def describe(proposal: log_pb2.Proposal) -> Fields:
    """Describe a proposal without its value."""
    name = proposal.WhichOneof("operation") or ""
    fields: Fields = {"operation": name, "bytes": proposal.ByteSize()}
    if name == "put":
        fields["key"] = _key(proposal.put.key)
    elif name == "delete_range":
        fields["key"] = _key(proposal.delete_range.key)
    elif name == "txn":
        txn = proposal.txn
        fields |= {"compares": len(txn.compare), "success": len(txn.success), "failure": len(txn.failure)}
    return fields


def _key(key: bytes) -> str:
    text = key[:_KEY_BYTES].decode("utf-8", "backslashreplace")
    return text if len(key) <= _KEY_BYTES else text + "…"


def _ms(seconds: float) -> str:
    return f"{seconds * 1000:.1f}ms"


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

    def compacted(self, started: float, ended: float) -> None:
        """Record a whole compaction, by its start and its end (seconds)."""
        self.compaction_ms.observe((ended - started) * 1000)
        self.compacted_at = ended
