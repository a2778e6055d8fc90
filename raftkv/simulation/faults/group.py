"""What all groups of faults share: the registry of fault types, and the steps of which faults consist."""

import random
from collections.abc import Callable
from typing import Any

from raftkv.raft import NodeId, Role
from raftkv.simulation.clients.workload import Clients
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.world.disk import SECTOR_BYTES
from raftkv.simulation.world.machine import Process
from raftkv.simulation.world.network import Link

type FaultMethod = Callable[[Any, random.Random, float], int]
"""Starts a fault that lasts some seconds. Returns the number of the member it affects, or -1 for several."""
FAULTS: dict[str, FaultMethod] = {}
"""Name of each fault type and the method that implements it."""


def fault(method: FaultMethod) -> FaultMethod:
    """Register a fault type. Its name is that of the method, with hyphens."""
    FAULTS[method.__name__.replace("_", "-")] = method
    return method


class FaultGroup:
    """Related fault types, with the state that they need. No group depends on another."""

    def __init__(self, cluster: SimulatedCluster, clients: Clients) -> None:
        self._cluster = cluster
        self._clients = clients
        self._healed = False
        options = cluster.options
        self._election = options.heartbeat_ms * options.election_ticks / 1000
        self._heartbeat = options.heartbeat_ms / 1000
        self._latency = options.conditions.latency
        self._max_latency = self._latency + options.conditions.jitter

    @classmethod
    def kinds(cls) -> list[str]:
        """Return the names of this group's fault types."""
        return [kind for kind, method in FAULTS.items() if method in vars(cls).values()]

    def heal(self) -> None:
        """End this group's faults for good. A group extends this to undo what `_later` will no longer undo."""
        self._healed = True

    def _later(self, seconds: float, callback: Callable[..., object], *args: object) -> None:
        """Call `callback` after a delay, unless the cluster has been healed by then."""

        def call() -> None:
            if not self._healed:
                callback(*args)

        self._cluster.scheduler.after(seconds, call)

    def _any(self, rng: random.Random) -> int:
        """Draw a member. The leader has a probability of at least one half."""
        leader = self._cluster.leader()
        if leader is not None and rng.random() < 0.5:
            return leader.number
        return self._cluster.any_member(rng)

    def _leader(self) -> int:
        leader = self._cluster.leader()
        return -1 if leader is None else leader.number

    def _links(self, number: int, *, except_to: int = -1, incoming: bool = True) -> list[Link]:
        """Return the links between a member and all others, except one."""
        others = [other for other in self._cluster.in_service if other not in (number, except_to)]
        outgoing = [(number, other) for other in others]
        return outgoing + [(other, number) for other in others] if incoming else outgoing

    def _cut(self, links: list[Link], seconds: float) -> None:
        self._cluster.network.cuts.update(links)
        self._later(seconds, self._cluster.network.cuts.subtract, links)

    def _transfer_leadership(self, leader: Process, target: NodeId) -> None:
        def transfer() -> None:
            replica = leader.replica
            if replica.node.role is Role.LEADER and not replica.fail_stop.failed.done():
                replica.node.transfer_leader(target)
                replica.components.wakeup.set()

        leader.loop.run_in(transfer)

    def _restart(self, process: Process, power: bool) -> None:
        if not process.loop.dead:
            self._cluster.kill(process.number, power=power)
            self._later(0.05, self._cluster.start, process.number)


def damaged(rng: random.Random, data: bytes, other: bytes) -> bytes:
    """Return the contents of a file with flipped bits or a lost sector, truncated, or exchanged for another file."""
    at, which = rng.randrange(len(data)), rng.random()
    if which < 0.7:
        flipped = bytearray(data)
        for place in [at] if which < 0.4 else range(at % 30, len(data), 30):
            flipped[place] ^= 1 << rng.randrange(8)
        return bytes(flipped)
    if which < 0.8:
        start = at - at % SECTOR_BYTES
        return (data[:start] + bytes(SECTOR_BYTES) + data[start + SECTOR_BYTES :])[: len(data)]
    return data[:at] if which < 0.9 else other
