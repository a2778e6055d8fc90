"""Simple faults of one machine or all: of processes, memory, processors and disks."""

import errno
import random

from raftkv.load.policy import Limits
from raftkv.simulation.clients.workload import Clients
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.faults.group import FaultGroup, fault
from raftkv.simulation.world.hardware import SYNC_SECONDS
from raftkv.simulation.world.machine import Process
from raftkv.simulation.world.scheduler import ITERATION_NS
from raftkv.store.wal import votes


class MachineFaults(FaultGroup):
    """The faults that aim at a process or its disk."""

    def __init__(self, cluster: SimulatedCluster, clients: Clients) -> None:
        super().__init__(cluster, clients)
        self._held_bytes: dict[Process, int] = {}

    def heal(self) -> None:
        """Also disarm all triggers and start all members, whichever group has armed or stopped them."""
        super().heal()
        cluster = self._cluster
        cluster.on_vote.disarm()
        cluster.on_message.disarm()
        cluster.on_paused_entry.disarm()
        cluster.invariants.on_leader.disarm()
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

    # Disks

    @fault
    def slow_disk(self, rng: random.Random, seconds: float) -> int:
        """Make every disk operation of a member slow."""
        number = self._any(rng)
        machine = self._cluster.machines[number]
        machine.set_sync_seconds(rng.choice((0.01, 0.1, 0.5)))
        self._later(seconds, machine.set_sync_seconds, SYNC_SECONDS)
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
