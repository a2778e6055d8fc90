"""Faults of the network: partitions, lost and late messages, and slow or broken connections."""

import random

from raftkv.simulation.faults.group import FaultGroup, fault
from raftkv.simulation.world.network import Bottleneck
from raftkv.simulation.world.scheduler import SECOND


class NetworkFaults(FaultGroup):
    """The faults that aim at links."""

    def heal(self) -> None:
        """Restore all links, whichever group has disturbed them."""
        super().heal()
        network = self._cluster.network
        network.cuts.clear()
        network.held.clear()
        network.bottlenecks.clear()
        network.fragile.clear()
        network.calm()

    @fault
    def partition(self, rng: random.Random, seconds: float) -> int:
        """Partition the members into two groups."""
        numbers = list(self._cluster.in_service)
        rng.shuffle(numbers)
        side = numbers[: rng.randrange(1, max(2, len(numbers)))]
        self._cut([(a, b) for a in numbers for b in numbers if a != b and (a in side) != (b in side)], seconds)
        return -1

    @fault
    def isolation(self, rng: random.Random, seconds: float) -> int:
        """Cut all links between a member and the others."""
        number = self._any(rng)
        self._cut(self._links(number), seconds)
        return number

    @fault
    def one_way_partition(self, rng: random.Random, seconds: float) -> int:
        """Cut all links to a member, or all links from it."""
        number = self._any(rng)
        outgoing = rng.random() < 0.5
        links = [(source, target) for source, target in self._links(number) if (source == number) == outgoing]
        self._cut(links, seconds)
        return number

    @fault
    def cut_link(self, rng: random.Random, seconds: float) -> int:
        """Cut the links between two members."""
        one = self._any(rng)
        numbers = self._cluster.in_service
        if len(numbers) > 1:
            other = numbers[(numbers.index(one) + rng.randrange(1, len(numbers))) % len(numbers)]
            self._cut([(one, other), (other, one)], seconds)
        return one

    @fault
    def refused_connections(self, rng: random.Random, seconds: float) -> int:
        """Make a running member seem dead to some or all of the others, and sometimes cut their links to it."""
        cluster, number = self._cluster, self._any(rng)
        victim = cluster.process(number)
        for process in cluster.processes():
            if victim is not None and process is not victim and rng.random() < 0.7:
                if rng.random() < 0.7:
                    self._cut([(number, process.number), (process.number, number)], seconds)
                delay = rng.random() * 2 * self._max_latency
                self._later(delay, process.transport.report_down, victim.replica.node.id)
        return number

    @fault
    def flapping_links(self, rng: random.Random, seconds: float) -> int:
        """Cut and restore all links of a member repeatedly, with a period of about an election timeout."""
        number = self._any(rng)
        links = self._links(number)
        period = self._election * (0.5 + rng.random())
        at = 0.0
        while at < 2 * seconds:
            self._later(at, self._cut, links, period / 2)
            at += period
        return number

    @fault
    def client_partition(self, rng: random.Random, seconds: float) -> int:
        """Cut the links from all clients to a member, and usually also those back."""
        number = self._any(rng)
        endpoints = range(-300, 0)
        links = [(endpoint, number) for endpoint in endpoints]
        if rng.random() < 0.7:
            links += [(number, endpoint) for endpoint in endpoints]
        self._cut(links, seconds)
        return number

    @fault
    def message_loss(self, rng: random.Random, seconds: float) -> int:
        """Lose and duplicate messages."""
        return self._disturb(seconds, loss=rng.choice((0.05, 0.2, 0.5)), duplicate=rng.choice((0.0, 0.1, 0.4)))

    @fault
    def slow_network(self, rng: random.Random, seconds: float) -> int:
        """Delay messages."""
        return self._disturb(seconds, late=rng.choice((0.05, 0.3, 1.0)), late_seconds=rng.choice((0.05, 0.5, 3.0)))

    @fault
    def thin_links(self, rng: random.Random, seconds: float) -> int:
        """Limit the bandwidth of a member's links, so that its entries fall seconds behind its heartbeats."""
        cluster, number = self._cluster, self._any(rng)
        rate, queue_ns = rng.choice((1_000, 4_000, 30_000)), rng.choice((5_000_000, 50_000_000))
        until = cluster.scheduler.now + int(2 * seconds * SECOND)
        for link in self._links(number):
            cluster.network.bottlenecks[link] = Bottleneck(rate, queue_ns, until)
        return number

    @fault
    def broken_connections(self, rng: random.Random, seconds: float) -> int:
        """Break the connections that bring entries and snapshots to a member, each after the same number of bytes."""
        cluster = self._cluster
        number, size_bytes = cluster.any_member(rng), rng.choice((700, 3_000, 20_000))
        for other in cluster.in_service:
            cluster.network.fragile[other, number] = size_bytes
            self._later(4 * seconds, cluster.network.fragile.pop, (other, number), None)
        return number

    def _disturb(self, seconds: float, **conditions: float) -> int:
        """Change the conditions of all links."""
        network = self._cluster.network
        for name, value in conditions.items():
            setattr(network.conditions, name, value)
        self._later(seconds, network.calm)
        return -1
