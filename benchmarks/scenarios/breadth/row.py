"""What all rows have in common."""

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import NamedTuple

from benchmarks.scenarios.breadth.stores import Store
from tests.support.load.errors import CheckFailed

RAFTKV = "raftkv"
type Sample = dict[str, float]
"""Seconds of CPU time for one operation: of `RAFTKV`, and of each peer by its name."""


@dataclass
class Round:
    """One measurement of all rows that share a kind of data and a size."""

    etcd: Store
    raftkv: Store
    _known: dict[Hashable, float] = field(default_factory=dict)

    def once(self, name: Hashable, measure: Callable[[], float]) -> float:
        """Return the result of a peer's measurement that several rows are compared with."""
        if name not in self._known:
            self._known[name] = measure()
        return self._known[name]


class Row(NamedTuple):
    """A kind of work. `measure` raises `CheckFailed` if a result is wrong."""

    name: str
    data: str
    """A key of `DATA`."""
    measure: Callable[[Round], Sample]
    limit: float | None = None
    """The highest acceptable multiple of the fastest peer's CPU time."""


def require(condition: object, side: str, found: object) -> None:
    """Check a result.

    Raises:
        CheckFailed: the condition is false.
    """
    if not condition:
        raise CheckFailed(f"wrong result of {side}: {str(found)[:200]}")
