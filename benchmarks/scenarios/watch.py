"""The watch benchmark: combinations of watchers and puts, measured with the load generator `puts_and_watches`."""

from dataclasses import dataclass

from benchmarks.generators.child_process import BUSY_MAX, generate
from benchmarks.generators.load import Load
from benchmarks.generators.puts_and_watches import Outcome, Watching
from benchmarks.scenarios.job import Sample

PUNCTUAL_MIN = 0.95
"""Minimum part of the puts that the generator must send on time."""
PILOT_ROUNDS = 4


@dataclass(frozen=True, slots=True, kw_only=True)
class Shape:
    """What is watched, and how puts arrive. `load` is the number of connections and of streams on each; `Watching`
    describes the other fields."""

    title: str
    load: Load
    watchers: int
    keys: int
    prefix: bool = False
    rate: float = 0.0
    window: int = 0

    @property
    def fan_out(self) -> int:
        """Number of events caused by a put."""
        return self.load.in_flight * self.watchers // self.keys

    def plan(self, endpoint: str, puts: int) -> Watching:
        """Return the plan of a run."""
        return Watching(
            endpoint=endpoint,
            connections=self.load.connections,
            streams=self.load.streams,
            watchers=self.watchers,
            keys=self.keys,
            prefix=self.prefix,
            puts=puts,
            rate=self.rate,
            window=self.window,
        )


ONE_KEY = Shape(title="Watch: 1 key × 1,000 watchers", load=Load(10, 100), watchers=1, keys=1, window=10)
SHAPES = (
    Shape(
        title="Watch: 1,000 prefixes × 1 watcher", load=Load(10, 100), watchers=1, keys=1000, prefix=True, window=100
    ),
    Shape(
        title="Watch: 1,000 prefixes × 1 watcher, 1,000 puts/s",
        load=Load(10, 100),
        watchers=1,
        keys=1000,
        prefix=True,
        rate=1000.0,
    ),
    Shape(
        title="Watch: 100 streams × 100 watchers, 1,000 puts/s × 100 events",
        load=Load(10, 10),
        watchers=100,
        keys=100,
        rate=1000.0,
    ),
)

CROWD_SIZES = tuple(
    Shape(title=f"Watch: 1 key × {watchers:,} watchers", load=load, watchers=each, keys=1, window=10)
    for watchers, load, each in (
        (1, Load(1, 1), 1),
        (10, Load(1, 10), 1),
        (100, Load(10, 10), 1),
        (1000, Load(10, 100), 1),
        (10_000, Load(10, 100), 10),
    )
)
"""One to ten thousand watchers of one key."""


@dataclass(frozen=True, slots=True)
class WatchJob:
    """Measures one shape. The rate counts events, the number of requests counts puts."""

    shape: Shape

    def size(self, endpoint: str, seconds: float, requests: int | None) -> int:
        """Warm a member up and return the number of puts for a run."""
        if self.shape.rate:
            return requests or max(1, int(self.shape.rate * seconds))
        sample = self.run(endpoint, self.shape.window * PILOT_ROUNDS)
        return max(self.shape.window, requests or int(sample.rate / self.shape.fan_out * seconds))

    def run(self, endpoint: str, requests: int) -> Sample:
        """Run once and return the result.

        Raises:
            CheckFailed: events were missing, wrong or duplicated, or did not arrive in time.
        """
        outcome = Outcome(**generate("benchmarks.generators.puts_and_watches", self.shape.plan(endpoint, requests)))
        return Sample(
            rate=outcome.events / outcome.seconds,
            operations=outcome.events,
            latency_ms=(outcome.p50_ms, outcome.p99_ms),
            saturated=outcome.busy > BUSY_MAX or outcome.puts_per_second < self.shape.rate * PUNCTUAL_MIN,
        )
