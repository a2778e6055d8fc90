"""Histograms that are cheap to update, and read only when metrics are scraped."""

from bisect import bisect_left
from collections.abc import Sequence
from functools import cache


@cache
def doubling(first: float, buckets: int) -> tuple[float, ...]:
    """Return the upper bounds of buckets, each twice the previous one."""
    return tuple(first * 2**place for place in range(buckets))


class Histogram:
    """Counts of observed durations (seconds), in buckets by upper bound and one bucket above the last bound.

    One thread may observe while another one reads; the numbers read may then differ by the latest observation.
    """

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: Sequence[float] = doubling(0.001, 14)) -> None:
        """`bounds` are ascending, in seconds; by default those of etcd's disk metrics."""
        self.bounds = tuple(bounds)
        self.counts = [0] * (len(self.bounds) + 1)
        self.total = 0.0

    def observe(self, seconds: float) -> None:
        """Record a duration."""
        # Most durations are in the first bucket.
        bucket = 0 if seconds <= self.bounds[0] else bisect_left(self.bounds, seconds)
        self.counts[bucket] += 1
        self.total += seconds
