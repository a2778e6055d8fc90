"""Faults and when they happen: a plan that is drawn from the seed before the run begins.

Every fault draws from its own generator. Leaving one out does not affect the others, so a failing plan can be shrunk.
"""

from dataclasses import dataclass

from raftkv.simulation.deployment.scenarios import SCENARIOS
from raftkv.simulation.options import (
    ADDRESS_CHANGES,
    BACKUP,
    CLOCK_SKEW,
    DEPLOYMENT,
    GREEDY_CLIENTS,
    LEADER_DEATH,
    LONG_STALL,
    MEMBER_CHANGES,
    Options,
    generator,
)

STATIC = {
    ADDRESS_CHANGES: "The operator also moves members to other peer URLs.",
    BACKUP: "The members have --backup-url, and the archive is restored at the end.",
    CLOCK_SKEW: "The clocks of the members differ in rate and offset.",
    DEPLOYMENT: (
        "After all other faults and checks, an operator installs another cluster, with the settings of the chart, the "
        "unit, Compose or `raftkv.embed`. Its members may crash or lose power whenever they start or change."
    ),
    GREEDY_CLIENTS: (
        "After all other faults and checks, clients fill a member's memory with small calls, unread responses or idle "
        "streams, and a quiet client must still be served. Then clients read large responses slowly, or not at all."
    ),
    LEADER_DEATH: "After all other faults and checks, the leader's process dies, and clients must hardly notice.",
    LONG_STALL: "After all other faults and checks, disks stall, and the cluster must keep serving.",
    MEMBER_CHANGES: "An operator changes the members during the whole run.",
    **{kind: scenario.__doc__ for kind, scenario in SCENARIOS.items()},
}
"""Fault types that are a property of the whole run instead of events, with their descriptions."""


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault of a run, with times in seconds. `number` seeds its generator."""

    at: float
    kind: str
    seconds: float
    number: int

    def __str__(self) -> str:
        return f"{self.at:7.3f} s  {self.kind}, {self.seconds:.2f} s, number {self.number}"


def plan_faults(options: Options) -> list[Fault]:
    """Draw the faults of a run.

    For every fault, each type draws a number and the highest one wins. An additional type therefore replaces some
    faults and does not change the others.
    """
    kinds = sorted(options.faults.difference(STATIC))
    if not kinds:
        return []
    timing = generator(options.seed, "faults")
    bids = [generator(options.seed, f"faults/{kind}") for kind in kinds]
    election = options.heartbeat_ms * options.election_ticks / 1000
    faults: list[Fault] = []
    at = timing.random() * 2
    while at < options.seconds:
        seconds = timing.choice((0.3, 1.0, 2.0, 4.0)) * election * (0.2 + timing.random())
        _, kind = max((bid.random(), kind) for bid, kind in zip(bids, kinds, strict=True))
        faults.append(Fault(at, kind, seconds, len(faults)))
        # Faults often overlap.
        at += timing.expovariate(1 / (options.fault_interval * election))
    return faults
