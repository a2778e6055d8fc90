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

    __slots__ = ("_header", "streams", "unary")

    UNKNOWN: Final = b"unknown"
    MAX_VALUES: Final = 64
    MAX_BYTES: Final = 64

    def __init__(self, header: bytes) -> None:
        """Count by `header`, whose name must be in lower case."""
        self._header = header
        self.unary: dict[bytes, int] = {}
        self.streams: dict[bytes, int] = {}
        """Calls by value, like `unary`. `UNKNOWN` stands for a missing value, and for all after `MAX_VALUES`."""

    def count(self, headers: dict[bytes, bytes], unary: bool) -> None:
        """Count one call with these request headers."""
        counts = self.unary if unary else self.streams
        value = headers.get(self._header, self.UNKNOWN)
        calls = counts.get(value, 0)
        if not calls and (len(self.unary) + len(self.streams) >= self.MAX_VALUES or len(value) > self.MAX_BYTES):
            value, calls = self.UNKNOWN, counts.get(self.UNKNOWN, 0)
        counts[value] = calls + 1
