"""The figures that the cloud benchmark prints, and their targets. The scenarios themselves are in generators/cloud."""

from typing import NamedTuple


class Target(NamedTuple):
    """A bound on raftkv's figure, as a multiple of etcd's."""

    ratio: float
    is_minimum: bool = False

    def is_met(self, etcd: float, raftkv: float) -> bool:
        """Return whether raftkv's figure is within the bound."""
        return raftkv >= self.ratio * etcd if self.is_minimum else raftkv <= self.ratio * etcd

    def __str__(self) -> str:
        return f"{'≥' if self.is_minimum else '≤'} {self.ratio:g}"


type Rows = dict[str, Target | None]
"""The names of figures, with their targets."""

INCIDENTS = ("elections", "failed requests", "lost sessions")
"""Figures that should be 0 in every run. They are added up, because a median would hide a rare one."""

_LATENCIES: Rows = {
    "put at the leader, median ms": None,
    "put at a follower, median ms": None,
    "get at the leader, median ms": None,
    "get at a follower, median ms": None,
    "put at 200/s, p99 ms": None,
    "get at 200/s, p99 ms": None,
}
_SLOW_DISK: Rows = {"put there, p99 ms": Target(0.1), "get there, p99 ms": Target(0.05)}
_STALLS: Rows = {"put there, p99 ms": Target(0.05), "renewal elsewhere, p99 ms": Target(3)}
_IMPORT: Rows = {"puts, MB/s": Target(0.9, is_minimum=True)}

SCENARIOS: dict[str, Rows] = {
    "zones": _LATENCIES | {"put at the leader, median ms": Target(1), "get at a follower, median ms": Target(0.8)},
    "regions": _LATENCIES | {"get at a follower, median ms": Target(0.55), "get at 200/s, p99 ms": Target(0.35)},
    "disks": {"put at 200/s, p99 ms": Target(0.7), "get at 200/s, p99 ms": Target(0.25)},
    "hiccups": {"put at 200/s, p99 ms": Target(0.5)},
    "slow-leader": _SLOW_DISK,
    "slow-follower": _SLOW_DISK,
    "stalls-leader": _STALLS,
    "stalls-follower": _STALLS,
    "import": _IMPORT,
    "import-large": _IMPORT,
    "burst": {"get at the leader, median ms": Target(1), "renewal, median ms": Target(3), "all puts, s": None},
    "absence": {"sent to it, MB": Target(1), "until it serves, s": Target(1), "put meanwhile, p99 ms": None},
    "join": {
        "with history, sent to it, MB": Target(0.12),
        "with history, store after zstd -1, MB": None,
        "with history, until it serves, s": Target(0.33),
        "compacted, sent to it, MB": Target(0.22),
        "compacted, store after zstd -1, MB": None,
        "compacted, until it serves, s": None,
    },
    "join-random": {"random, sent to it, MB": None, "random, until it serves, s": None},
    "new-client": {"first list, median ms": None},
    "costs": {
        "idle second, KB between members": Target(1),
        "put at 10/s, syncs": Target(1),
        "put at 10/s, KB on disk": Target(1),
        "put at 500/s, syncs": Target(1),
        "put at 500/s, KB on disk": Target(1),
        "put at 500/s, KB between members": None,
    },
}
