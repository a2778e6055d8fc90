"""The results of one scenario at one load, for all engines."""

import statistics
from dataclasses import dataclass, field

from benchmarks.scenarios.job import Sample


@dataclass(frozen=True, slots=True)
class Place:
    """Position of a cell in a plot whose x-axis is not the number of requests in flight."""

    title: str
    """Title of the plot."""
    axis: str
    """Label of the x-axis."""
    value: float


@dataclass(slots=True, kw_only=True)
class Cell:
    """A row of the table."""

    members: int
    work: str
    title: str
    load: str
    unit: str
    tls: bool = False
    place: Place | None = None
    label: str = ""
    """Name in the summary plot, if it is not the title and the load."""
    kinds: tuple[str, ...]
    """Names of the engines, which are the keys of the following fields."""
    figures: dict[str, list[float]] = field(default_factory=dict)
    """The result of each round, in `unit`."""
    cpu: dict[str, list[float]] = field(default_factory=dict)
    """CPU time of all members per request in µs, for each round. Other processes affect it less than the rate."""
    latency_ms: dict[str, list[tuple[float, float]]] = field(default_factory=dict)
    """p50 and p99 of each round, if measured."""
    saturated: dict[str, int] = field(default_factory=dict)
    """Number of rounds in which the load generator was too busy or too late."""
    requests: dict[str, int] = field(default_factory=dict)
    """Number of requests in a round."""
    others: list[float] = field(default_factory=list)
    """Part of the CPUs that other processes used in each run (0 to 1)."""
    repeated: int = 0
    """Number of runs that were repeated because other processes disturbed them."""
    elections: dict[str, int] = field(default_factory=dict)
    failure: str | None = None

    def __post_init__(self) -> None:
        for kind in self.kinds:
            self.figures.setdefault(kind, [])
            self.cpu.setdefault(kind, [])
            self.latency_ms.setdefault(kind, [])
            self.saturated.setdefault(kind, 0)

    def add_figure(self, kind: str, figure: float) -> None:
        """Record a result of an engine, in `unit`."""
        self.figures[kind].append(figure)

    def add_run(self, kind: str, requests: int, sample: Sample, cpu_seconds: float, others: float) -> None:
        """Record a run, with the CPU time of its engine and the part of the CPUs that other processes used."""
        self.add_figure(kind, sample.rate)
        self.requests[kind] = requests
        self.others.append(others)
        self.cpu[kind].append(cpu_seconds / sample.operations * 1e6)
        self.saturated[kind] += sample.saturated
        if sample.latency_ms is not None:
            self.latency_ms[kind].append(sample.latency_ms)

    def add_elections(self, kind: str, count: int) -> None:
        """Record the number of elections during a run."""
        self.elections[kind] = self.elections.get(kind, 0) + count

    def add_repetition(self) -> None:
        """Record that a run was discarded because other processes disturbed it."""
        self.repeated += 1

    def extend(self, later: Cell) -> None:
        """Append the rounds of the same scenario on other clusters."""
        for kind in self.kinds:
            self.figures[kind] += later.figures[kind]
            self.cpu[kind] += later.cpu[kind]
            self.latency_ms[kind] += later.latency_ms[kind]
            self.saturated[kind] += later.saturated[kind]
            self.add_elections(kind, later.elections.get(kind, 0))
        self.others += later.others
        self.repeated += later.repeated
        self.failure = self.failure or later.failure

    def fail(self, reason: str) -> None:
        """Record why the results do not count. The first reason is kept."""
        self.failure = self.failure or reason

    @property
    def cluster(self) -> str:
        """The size of the clusters and their TLS setting, such as `3 members, TLS`."""
        return f"{self.members} member{'s' * (self.members > 1)}{', TLS' * self.tls}"

    @property
    def is_rate(self) -> bool:
        """Whether a larger result is better."""
        return self.unit in ("/s", "of the peak")

    def median(self, kind: str) -> float:
        """Return the median of an engine's results."""
        return statistics.median(self.figures[kind])

    @property
    def ratios(self) -> dict[str, float]:
        """The median of each other engine divided by that of the first. Empty if the measurement failed."""
        first, *others = self.kinds
        return {} if self.failure else {kind: self.median(kind) / self.median(first) for kind in others}
