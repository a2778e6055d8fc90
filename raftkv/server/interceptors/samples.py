"""Samples of the last hour of calls, in bounded memory.

Each call draws a rank from an exponential distribution whose rate is its amount, and each period keeps the lowest
ranks. Dividing an amount by its chance to be kept gives an unbiased estimate (Cohen and Kaplan, "Tighter estimation
using bottom-k sketches", 2008). A countdown skips the calls whose ranks would be too high, without drawing them
(Efraimidis and Spirakis, "Weighted random sampling with a reservoir", 2006).
"""

import heapq
import math
from collections.abc import Callable, Iterator
from random import Random
from typing import Final, NamedTuple

HISTORY_SECONDS: Final = 3600.0
"""Age up to which samples are kept."""
PERIOD_SECONDS: Final = 10.0
"""Length of a new period. Periods merge as they age, so the recent past has the most samples."""
MAX_PERIODS: Final = 12
PERIOD_SAMPLES: Final = 128
"""Maximum samples per period. One takes up to 470 bytes, and six full samplers take 3.8 MiB."""
READ_STEP_BYTES: Final = 64 << 10
"""Minimum mean number of bytes read between two samples. With cold CPU caches, a sample costs a sixth of a get."""
CALL_STEP: Final = 32
"""Minimum mean number of calls between two samples."""


class _Period(NamedTuple):
    began: float
    heap: list[tuple[float, float, int, bytes]]
    """The negated rank, the time, the amount and the label of each sample."""


class Sampler:
    """Estimates one measure, such as the bytes read, by label. Times are seconds."""

    def __init__(self, rng: Random, max_rank: float = math.inf) -> None:
        self._rng = rng
        self._max_rank = max_rank
        self._periods: list[_Period] = []
        self._countdown = 0.0
        self._period_ends = -math.inf

    def _rank_limit(self, period: _Period) -> float:
        """Return the rank below which every call of a period is in its heap."""
        return -period.heap[0][0] if len(period.heap) == PERIOD_SAMPLES else self._max_rank

    def is_due(self, now: float, amount: int) -> bool:
        """Count a call, and return whether it must be passed to `add`."""
        if now >= self._period_ends:
            self._begin_period(now)
        self._countdown -= amount
        return self._countdown <= 0.0 and amount > 0

    def add(self, now: float, amount: int, label: bytes) -> None:
        """Keep a call that is due, in place of the one with the highest rank. An empty label is never reported."""
        period = self._periods[-1]
        rank = -math.log1p(self._rng.random() * math.expm1(-amount * self._rank_limit(period))) / amount
        heapq.heappush(period.heap, (-rank, now, amount, label))
        if len(period.heap) > PERIOD_SAMPLES:
            heapq.heappop(period.heap)
        self._countdown = self._rng.expovariate(self._rank_limit(period))

    def _begin_period(self, now: float) -> None:
        periods = self._periods
        periods.append(_Period(now, []))
        self._period_ends = now + PERIOD_SECONDS
        self._countdown = self._rng.expovariate(self._max_rank)
        while len(periods) > 1 and periods[1].began < now - HISTORY_SECONDS:
            del periods[0]
        if len(periods) > MAX_PERIODS:
            # Merge the two neighbours that are shortest for their age.
            ages = [self._period_ends - period.began for period in periods]
            _, at = min((ages[index] / ages[index + 2], index) for index in range(len(ages) - 2))
            heap = sorted(periods[at].heap + periods[at + 1].heap)[-PERIOD_SAMPLES:]
            periods[at : at + 2] = [_Period(periods[at].began, heap)]

    def estimates(self, since: float, until: float = math.inf) -> Iterator[list[tuple[bytes, float]]]:
        """Yield the labels and estimated amounts of the calls between two times, one period at a time."""
        for period in self._periods.copy():
            limit = self._rank_limit(period)
            kept = [
                (label, amount) for rank, at, amount, label in period.heap if since <= at <= until and -rank < limit
            ]
            yield [(label, amount / -math.expm1(-amount * limit)) for label, amount in kept if label]


class Samples:
    """The samplers of a member. Each measure has its own, so that frequent calls do not crowd out rare ones."""

    def __init__(self, clock: Callable[[], float], seed: int = 0) -> None:
        self.clock = clock
        self.began = clock()
        self.rng = Random(seed)
        self.calls = Sampler(self.rng, 1 / CALL_STEP)
        self.writes = Sampler(self.rng)
        self.written_bytes = Sampler(self.rng)
        self.read_bytes = Sampler(self.rng, 1 / READ_STEP_BYTES)
        self.grants = Sampler(self.rng)
        self.failures = Sampler(self.rng)
