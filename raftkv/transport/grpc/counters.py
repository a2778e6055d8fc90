"""Counters of calls, for metrics."""

from dataclasses import dataclass, field
from typing import Final

from raftkv.protocol.status import Code
from raftkv.system.histogram import Histogram


@dataclass(eq=False, repr=False, slots=True)
class MethodCounters:
    """Counters of one method. Sizes are those of messages, uncompressed and without their prefixes."""

    started: int = 0
    handled: list[int] = field(default_factory=lambda: [0] * len(Code))
    """Finished calls by status code; CANCELED if the client disconnected."""
    received: int = 0
    received_bytes: int = 0
    sent: int = 0
    sent_bytes: int = 0
    durations: Histogram | None = None
    """Durations of the calls, if they are measured (`--metrics extensive`)."""

    def measure_durations(self, bounds: tuple[float, ...]) -> Histogram:
        """Create `durations` with these upper bounds of its buckets (seconds), and return it."""
        self.durations = Histogram(bounds)
        return self.durations


class ClientVersionCounter:
    """Counts calls by the value of a header. Clients choose the values, so only the first few are distinguished."""

    __slots__ = ("_header", "counts")

    UNKNOWN: Final = b"unknown"
    MAX_VALUES: Final = 64
    MAX_BYTES: Final = 64

    def __init__(self, header: bytes) -> None:
        """Count by `header`, whose name must be in lower case."""
        self._header = header
        self.counts: dict[tuple[bool, bytes], int] = {}
        """Calls by (is unary, value). `UNKNOWN` stands for a missing value, and for all after `MAX_VALUES`."""

    def count(self, headers: dict[bytes, bytes], unary: bool) -> None:
        """Count one call with these request headers."""
        value = headers.get(self._header, self.UNKNOWN)
        key = unary, value
        calls = self.counts.get(key, 0)
        if not calls and (len(self.counts) >= self.MAX_VALUES or len(value) > self.MAX_BYTES):
            key = unary, self.UNKNOWN
            calls = self.counts.get(key, 0)
        self.counts[key] = calls + 1
