"""What to measure, and for how long."""

from dataclasses import dataclass

from benchmarks.generators.load import Load
from benchmarks.servers.contenders import Contender

CURVE = (*(Load(2**power, 1) for power in range(7)), *(Load(64, 2**power) for power in range(1, 5)))
"""The loads of plots: 1 to 1,024 requests in flight."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The settings of a benchmark."""

    members: tuple[int, ...]
    """Sizes of the clusters."""
    works: tuple[str, ...]
    """Names of the scenarios."""
    loads: tuple[Load, ...] | None
    """Use only these of the loads of each benchmark; None: all."""
    rounds: int
    seconds: float
    """Duration of a run."""
    requests: int | None
    """Number of requests in a run, instead of as many as fit into `seconds`."""
    keys: int
    """Number of keys of 1 KiB in benchmarks with many keys."""
    wait_idle_seconds: float
    """Maximum delay of a run in seconds while other processes use the machine."""
    contenders: tuple[Contender, ...]
    """Ratios are relative to the first."""
    tls: tuple[bool, ...]
    """Whether clusters use TLS: one setting or both."""
    curve: tuple[Load, ...] = ()
    """Loads that replace the usual ones, with latencies for each."""
    keep_awake: bool = True
    """Whether idle CPUs are kept from sleeping."""

    def includes(self, load: Load) -> bool:
        """Return whether cells with this load are measured."""
        return self.loads is None or load in self.loads
