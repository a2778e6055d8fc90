"""Faults and when they happen: a plan that is drawn from the seed before the run begins.

Every fault draws from its own generator. Leaving one out does not affect the others, so a failing plan can be shrunk.
"""

import asyncio
import errno
import random
from collections.abc import Callable
from dataclasses import dataclass

from raftkv.load.policy import Limits
from raftkv.simulation.clients.workload import Clients
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.deployment.scenarios import SCENARIOS
from raftkv.simulation.faults.archive import ArchiveFaults
from raftkv.simulation.faults.staged import FAULTS, fault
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
from raftkv.simulation.world.hardware import SYNC_SECONDS
from raftkv.simulation.world.machine import Process
from raftkv.simulation.world.network import Bottleneck
from raftkv.simulation.world.scheduler import ITERATION_NS, SECOND
from raftkv.store.wal import votes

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

OnFault = Callable[[str, int, float], None]
"""Called with the type of a fault, the affected member (-1: several) and the duration (s)."""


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


class Nemesis(ArchiveFaults):
    """Applies a plan of faults to a cluster."""

    def __init__(
        self,
        cluster: SimulatedCluster,
        faults: list[Fault],
        clients: Clients,
        trace: OnFault | None = None,
    ) -> None:
        """Prepare the faults, which `start` schedules.

        Args:
            faults: the plan, as from `plan_faults`.
            clients: the clients through which some faults start operations.
            trace: called for every fault when it begins.
        """
        super().__init__(cluster, clients)
        self._faults = faults
        self._trace = trace
        self._held_bytes: dict[Process, int] = {}
        self.happened = 0

    def start(self) -> None:
        """Schedule all faults."""
        for planned in self._faults:
            self._cluster.scheduler.after(planned.at, self._happen, planned)

    def heal(self) -> None:
        super().heal()
        cluster = self._cluster
        cluster.on_vote.disarm()
        cluster.on_message.disarm()
        cluster.on_paused_entry.disarm()
        cluster.invariants.on_leader.disarm()
        cluster.network.cuts.clear()
        cluster.network.held.clear()
        cluster.network.bottlenecks.clear()
        cluster.network.fragile.clear()
        cluster.network.calm()
        for process in list(self._held_bytes):
            self._end_pressure(process)
        for machine in cluster.machines:
            machine.calm()
            if machine.flipped is not None:
                self._flip_back(machine.number)
            if machine.running is not None:
                machine.running.hold_flushes(0.0)
                machine.running.loop.resume()
            cluster.start(machine.number)

    def _happen(self, planned: Fault) -> None:
        if self._healed:
            return
        self.happened += 1
        rng = random.Random(f"{self._cluster.options.seed}/fault/{planned.number}")
        member = FAULTS[planned.kind](self, rng, planned.seconds)
        if self._trace is not None:
            self._trace(planned.kind, member, planned.seconds)

    # Processes

    @fault
    def crash(self, rng: random.Random, seconds: float) -> int:
        """Kill a process."""
        number = self._any(rng)
        self._cluster.kill(number, power=False)
        self._later(seconds, self._cluster.start, number)
        return number

    @fault
    def memory_pressure(self, rng: random.Random, seconds: float) -> int:
        """Let clients hold all the memory of a member, sometimes with its reserve, or make its index count as full."""
        number = self._any(rng)
        process = self._cluster.machines[number].running
        if process is None or process in self._held_bytes:
            return number
        memory = process.memory
        held = max(0, memory.free_bytes) + rng.choice((0, memory.limits.reserve_bytes))
        if rng.random() < 0.3:
            held, memory.limits.max_index_bytes = 0, 1
        memory.reserve(held)
        self._held_bytes[process] = held
        self._later(seconds, self._end_pressure, process)
        return number

    def _end_pressure(self, process: Process) -> None:
        memory, held = process.memory, self._held_bytes.pop(process)
        memory.limits.max_index_bytes = Limits(memory.limits.max_bytes, limited=True).max_index_bytes
        if process.machine.process is process:
            # A real limit never changes, so a replica that has started meanwhile keeps a copy of the lowered one.
            process.replica.components.disk.max_index_bytes = memory.limits.max_index_bytes
        if process.machine.running is process:
            process.loop.run_in(lambda: memory.release(held))

    @fault
    def power_failure(self, rng: random.Random, seconds: float) -> int:
        """Cut the power of a machine, sometimes again while it starts."""
        number = self._any(rng)
        self._cluster.kill(number, power=True)
        if rng.random() < 0.2:
            self._cluster.machines[number].disk.cut_power(after=rng.randrange(12))
        self._later(seconds, self._cluster.start, number)
        return number

    @fault
    def crash_after_vote(self, rng: random.Random, seconds: float) -> int:
        """Cut the leader's power, and then that of voters just after they have voted."""
        cluster = self._cluster

        def voted(number: int) -> None:
            if rng.random() < 0.6:
                cluster.scheduler.after(rng.choice((0.0, 0.0005, 0.002)), cluster.kill_and_restart, number, 0.02)

        def end() -> None:
            cluster.on_vote.disarm()
            if leader >= 0:
                cluster.start(leader)

        leader = self._leader()
        cluster.on_vote.arm(voted)
        if leader >= 0:
            cluster.kill(leader, power=True)
        self._later(seconds, end)
        return -1

    @fault
    def crash_all(self, rng: random.Random, seconds: float) -> int:
        """Kill all processes, or cut the power of all machines."""
        power = rng.random() < 0.7
        for number in self._cluster.in_service:
            self._cluster.kill(number, power=power)

        def start() -> None:
            for number in self._cluster.in_service:
                self._cluster.scheduler.after(rng.random() * 0.5, self._cluster.start, number)

        self._later(seconds, start)
        return -1

    @fault
    def pause(self, rng: random.Random, seconds: float) -> int:
        """Pause a process, as SIGSTOP does."""
        number = self._any(rng)
        process = self._cluster.process(number)
        if process is not None:
            process.loop.pause()
            self._later(seconds, process.loop.resume)
        return number

    @fault
    def slow_cpu(self, rng: random.Random, seconds: float) -> int:
        """Make the event loop of a member slow."""
        number = self._any(rng)
        machine = self._cluster.machines[number]
        machine.set_iteration_ns(rng.choice((1_000_000, 10_000_000, 60_000_000)))
        self._later(seconds, machine.set_iteration_ns, ITERATION_NS)
        return number

    # Links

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

    # Disks

    @fault
    def slow_disk(self, rng: random.Random, seconds: float) -> int:
        """Make every disk operation of a member slow."""
        number = self._any(rng)
        self._set_sync_seconds(number, rng.choice((0.01, 0.1, 0.5)))
        self._later(seconds, self._set_sync_seconds, number, SYNC_SECONDS)
        return number

    @fault
    def stalled_disk(self, rng: random.Random, seconds: float) -> int:
        """Delay the disk operations of a member until the end of the fault."""
        number = self._any(rng)
        self._cluster.machines[number].stall(seconds)
        return number

    @fault
    def disk_error(self, rng: random.Random, seconds: float) -> int:
        """Fail a disk operation with EIO."""
        operation = rng.choice(("write", "sync", "sync", "create", "rename", "sync_directory"))
        return self._fail_disk(rng, seconds, operation, errno.EIO)

    @fault
    def full_disk(self, rng: random.Random, seconds: float) -> int:
        """Fail a disk operation with ENOSPC."""
        return self._fail_disk(rng, seconds, rng.choice(("write", "create")), errno.ENOSPC)

    def _fail_disk(self, rng: random.Random, seconds: float, operation: str, error: int) -> int:
        """Fail one operation of a member's disk, and restart the member at the end of the fault."""
        number = self._any(rng)
        disk = self._cluster.machines[number].disk
        disk.fail(operation, error, after=rng.randrange(20))

        def end() -> None:
            disk.calm()
            self._cluster.start(number)

        self._later(seconds, end)
        return number

    @fault
    def bit_flip(self, rng: random.Random, seconds: float) -> int:
        """Flip a bit in the log of a stopped member, which may refuse to start until the bit is restored."""
        number = self._any(rng)
        machine = self._cluster.machines[number]
        if machine.flipped is None and machine.process is not None:
            self._cluster.kill(number, power=True)
            machine.flip_bit(rng)
            self._cluster.start(number)
            self._later(seconds, self._flip_back, number)
        return number

    @fault
    def vote_damage(self, rng: random.Random, seconds: float) -> int:
        """Cut the power, and damage, remove or roll back one copy of a member's vote. The member must start again."""
        number = self._any(rng)
        machine = self._cluster.machines[number]
        if machine.process is None:
            return number
        self._cluster.kill(number, power=True)
        disk, directory = machine.disk, machine.data_dir.wal
        (path, vote, _), other = rng.sample(votes.read_copies(disk, directory), 2)
        # Damage a copy only if both are intact: the power failure may have torn one already.
        if vote is not None and other.vote is not None:
            data = votes.encode(vote)
            first = votes.encode(votes.Vote(sequence=0, term=0, voted_for=0, identity=vote.identity))
            image = rng.choice((None, first, data[: rng.randrange(len(data))], rng.randbytes(len(data))))
            if image is None:
                disk.remove(path)
                disk.sync_directory(directory)
            else:
                disk.restore(path, image)
        self._later(rng.choice((0.02, seconds)), self._cluster.start, number)
        return number

    def _flip_back(self, number: int) -> None:
        machine = self._cluster.machines[number]
        if machine.flipped is not None and machine.rejoining:
            # Restart the member with its restored log: its rejoin may be waiting for a majority that cannot form
            # without this member.
            self._cluster.kill(number, power=False)
        machine.restore_bit()
        self._cluster.start(number)

    # Requests

    @fault
    def overload(self, rng: random.Random, seconds: float) -> int:
        """Send many requests within a second."""
        self._cluster.client_loop.run_in(self._clients.crowd, rng, min(seconds, 1.0))
        return -1

    @fault
    def purge(self, rng: random.Random, seconds: float) -> int:
        """Delete many keys, compact at that revision, and start another watcher."""
        self._cluster.client_loop.run_in(self._clients.purge)
        return -1

    @fault
    def leader_transfer(self, rng: random.Random, seconds: float) -> int:
        """Transfer leadership to a random member."""
        leader = self._cluster.leader()
        if leader is None:
            return -1
        self._transfer_leadership(leader, rng.choice(sorted(self._cluster.members)))
        return leader.number

    @fault
    def defragmentation(self, rng: random.Random, seconds: float) -> int:
        """Defragment a store, which flushes it, and sometimes cut the power at the same time.

        The next member that receives a snapshot defragments just before it installs the snapshot. Soon afterwards it
        loses power, or its disk stalls and it is cut off, so that it would campaign.
        """
        cluster, number = self._cluster, self._any(rng)
        process = cluster.process(number)
        if process is not None:
            process.loop.run_in(_defragment, process)
            if rng.random() < 0.3:
                cluster.scheduler.after(rng.random() * 0.004, cluster.kill_and_restart, number, 0.5)

        def received(receiver: Process) -> None:
            receiver.machine.on_snapshot_received.disarm()
            _defragment(receiver)
            which = rng.random()
            if which < 0.6:
                cluster.scheduler.after(0.05 + rng.random(), cluster.kill_and_restart, receiver.number, 0.5)
            elif which < 0.9 and not self._healed:
                # Use six election timeouts, because a stalled member waits for up to five before it campaigns.
                self._cut(self._links(receiver.number), 6 * self._election)
                receiver.machine.stall(6 * self._election)

        for machine in cluster.machines:
            machine.on_snapshot_received.arm(received)
        return number


KINDS = (*FAULTS, *sorted(STATIC))
"""All fault types."""


def _defragment(process: Process) -> None:
    """Defragment a member's store, ignoring the outcome."""
    task: asyncio.Task[tuple[int, int]] = process.loop.create_task(process.replica.components.reclaimer.defragment())
    task.add_done_callback(lambda done: done.cancelled() or done.exception())


def describe(kind: str) -> str:
    """Return what a fault type does: the first paragraph of its description, on one line."""
    text = STATIC[kind] if kind in STATIC else FAULTS[kind].__doc__
    return " ".join((text or "").partition("\n\n")[0].split())
