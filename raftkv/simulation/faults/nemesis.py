"""Applies a plan of faults to a cluster, with the groups that implement them."""

import random
from collections.abc import Callable

from raftkv.simulation.clients.workload import Clients
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.faults.archive import ArchiveFaults
from raftkv.simulation.faults.group import FAULTS
from raftkv.simulation.faults.log import LogFaults
from raftkv.simulation.faults.machines import MachineFaults
from raftkv.simulation.faults.network import NetworkFaults
from raftkv.simulation.faults.plan import STATIC, Fault
from raftkv.simulation.faults.rejoin import RejoinFaults
from raftkv.simulation.faults.repair import RepairFaults
from raftkv.simulation.faults.requests import RequestFaults
from raftkv.simulation.faults.staged import StagedFaults
from raftkv.simulation.faults.store import StoreFaults

GROUPS = (
    StagedFaults,
    StoreFaults,
    LogFaults,
    RejoinFaults,
    RepairFaults,
    ArchiveFaults,
    RequestFaults,
    NetworkFaults,
    MachineFaults,
)
"""The groups of faults, in the order in which they heal. The last one starts the members. Another order would change
the runs of existing seeds."""
KINDS = (*sorted(FAULTS), *sorted(STATIC))
"""All fault types."""

type OnFault = Callable[[str, int, float], None]
"""Called with the type of a fault, the affected member (-1: several) and the duration (s)."""


class Nemesis:
    """Starts each fault of a plan at its time, reports it to `trace`, and finally ends all faults."""

    def __init__(
        self, cluster: SimulatedCluster, plan: list[Fault], clients: Clients, trace: OnFault | None = None
    ) -> None:
        self._cluster = cluster
        self._plan = plan
        self._trace = trace
        self._groups = [group(cluster, clients) for group in GROUPS]
        self._group_of = {kind: group for group in self._groups for kind in group.kinds()}
        self._healed = False
        self.happened = 0

    def start(self) -> None:
        """Schedule all faults."""
        for planned in self._plan:
            self._cluster.scheduler.after(planned.at, self._happen, planned)

    def heal(self) -> None:
        """End all faults for good."""
        self._healed = True
        for group in self._groups:
            group.heal()

    def _happen(self, planned: Fault) -> None:
        if self._healed:
            return
        self.happened += 1
        rng = random.Random(f"{self._cluster.options.seed}/fault/{planned.number}")
        member = FAULTS[planned.kind](self._group_of[planned.kind], rng, planned.seconds)
        if self._trace is not None:
            self._trace(planned.kind, member, planned.seconds)


def describe(kind: str) -> str:
    """Return what a fault type does: the first paragraph of its description, on one line."""
    text = STATIC[kind] if kind in STATIC else FAULTS[kind].__doc__
    return " ".join((text or "").partition("\n\n")[0].split())
