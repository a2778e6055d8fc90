"""The interface between a scenario and the runner."""

from dataclasses import dataclass
from typing import Protocol


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """The result of one run.

    `rate` is per second, `operations` the number of operations that it counts. `latency_ms` is p50 and p99, if
    measured. `saturated`: the generator was too busy or too late, so the engine may be faster than measured.
    """

    rate: float
    operations: int
    latency_ms: tuple[float, float] | None = None
    saturated: bool = False


class Job(Protocol):
    """The load of one cell. Both methods raise `CheckFailed` if a response is missing or wrong."""

    def size(self, endpoint: str, seconds: float, requests: int | None) -> int:
        """Warm a member up. Return the number of requests for a run: `requests`, or as many as fit into `seconds`."""

    def run(self, endpoint: str, requests: int) -> Sample:
        """Run once and return the result."""
