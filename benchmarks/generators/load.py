"""What all load generators share: the shape of a load, and percentiles."""

from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Load:
    """The number of connections, and of requests in flight on each."""

    connections: int
    streams: int

    @classmethod
    def parse(cls, text: str) -> Load:
        """Parse a load such as `10x10`.

        Raises:
            ValueError: the text is not two integers with an `x` between them.
        """
        connections, streams = (int(part) for part in text.replace("×", "x").split("x"))
        return cls(connections, streams)

    def __str__(self) -> str:
        return f"{self.connections}×{self.streams}"

    @property
    def in_flight(self) -> int:
        """The total number of requests in flight."""
        return self.connections * self.streams


def p50_and_p99_ms(latencies: Sequence[int], units_per_ms: int) -> tuple[float, float]:
    """Return p50 and p99 in ms of sorted latencies."""
    return latencies[len(latencies) // 2] / units_per_ms, latencies[len(latencies) * 99 // 100] / units_per_ms
