"""The results of `breadth`, and their table."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from statistics import median

from benchmarks.reports import page
from benchmarks.scenarios.breadth.row import RAFTKV, Sample


@dataclass
class Result:
    """The samples of a row: one for each round, by size."""

    name: str
    limit: float | None
    samples: dict[int, list[Sample]] = field(default_factory=dict)
    failure: str = ""

    def runs(self, size: int, side: str = RAFTKV) -> list[float]:
        """Return the CPU time of each round, in ms."""
        return [1000 * sample[side] for sample in self.samples[size]]

    def peer(self, size: int) -> str:
        """Return the name of the fastest peer."""
        return min(self.samples[size][0].keys() - {RAFTKV}, key=lambda side: median(self.runs(size, side)))

    def ratio(self, size: int) -> float:
        """Return the median of the rounds' multiples of the fastest peer's CPU time."""
        return median(sample[RAFTKV] / sample[self.peer(size)] for sample in self.samples[size])

    def is_over(self, size: int) -> bool:
        """Return whether the ratio exceeds the limit."""
        return self.limit is not None and self.ratio(size) > self.limit


def lines(results: Iterable[Result], sizes: Sequence[int], top: int | None) -> list[str]:
    """Return the failures, and a table of the `top` rows with the worst ratios at the last size."""
    failures = [f"FAILED {one.name}: {one.failure}" for one in results if one.failure]
    measured = sorted((one for one in results if not one.failure), key=lambda one: -one.ratio(sizes[-1]))
    last = sizes[-1]
    over = sum(one.is_over(last) for one in measured)
    lost = [one for one in measured if one.ratio(last) > 1]
    to_etcd = sum(not one.name.startswith("client/") for one in lost)
    summary = (
        f"Of {len(measured)} rows at {last:,} keys, etcd or etcdctl wins {to_etcd}, and another Python client "
        f"{len(lost) - to_etcd}. {over} are over their limits. Without `--top`, the command lists all rows, "
        "the losses first."
    )
    head = ["row", "peer", "limit", *(f"÷ peer at {size:,}" for size in sizes), "raftkv's ms", "growth"]
    return [*failures, summary, "", *page.table(head, (_cells(one, sizes) for one in measured[:top]))]


def _cells(result: Result, sizes: Sequence[int]) -> list[str]:
    first, last = sizes[0], sizes[-1]
    peer = result.peer(last)
    ratios = (
        f"**{result.ratio(size):.2f}**" if result.is_over(size) else f"{result.ratio(size):.2f}" for size in sizes
    )
    growth = f"{median(result.runs(last)) / median(result.runs(first)):.1f}" if first != last else ""
    return [f"`{result.name}`", peer, f"{result.limit or ''}", *ratios, page.median(result.runs(last)), growth]
