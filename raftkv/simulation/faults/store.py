"""Faults of the store: crashes in the middle of its work, a full disk, and damage to its files."""

import errno
import random
from collections.abc import Callable

from raftkv.simulation.clients.workload import Clients
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.faults.group import FaultGroup, damaged, fault
from raftkv.simulation.world.disk import POWER_CUT, DiskOutage, FaultyDisk
from raftkv.simulation.world.machine import Process


class StoreFaults(FaultGroup):
    """The faults that aim at the store of a member."""

    def __init__(self, cluster: SimulatedCluster, clients: Clients) -> None:
        super().__init__(cluster, clients)
        self._shrunk: list[FaultyDisk] = []

    def heal(self) -> None:
        super().heal()
        for disk in self._shrunk:
            disk.size_bytes = None

    @fault
    def torn_flush(self, rng: random.Random, seconds: float) -> int:
        """Kill members, or cut their power, while they flush, rewrite a segment or transfer a snapshot."""
        cluster = self._cluster

        def began(process: Process) -> None:
            if rng.random() < 0.25:
                self._later(0.0, self._restart, process, rng.random() < 0.8)

        for machine in cluster.machines:
            machine.on_store_job.arm(began)
            self._later(seconds, machine.on_store_job.disarm)
        return -1

    @fault
    def torn_commit(self, rng: random.Random, seconds: float) -> int:
        """Cut the power of a member again and again, around the rename of its manifest."""
        return self._outage(rng, seconds, rng.choice((("sync_directory",), ("rename", "remove"))), POWER_CUT)

    @fault
    def slow_entry(self, rng: random.Random, seconds: float) -> int:
        """Hold members in the middle of a revision, as a cold disk does, while they serve reads and try to flush."""
        held: set[Process] = set()

        def paused(process: Process) -> None:
            if process in held or not process.replica.state.store.writing:
                return
            held.add(process)
            components = process.replica.components
            components.applier.suspend()
            process.loop.call_soon(components.fail_stop.run, components.flusher.begin)
            self._cluster.client_loop.call_soon(self._clients.read_everything, process.number)
            pause = rng.random() * 0.6
            self._cluster.scheduler.after(pause, components.applier.resume)
            self._later(pause + 0.1, held.remove, process)
            if rng.random() < 0.2:
                self._later(pause * 1.2 * rng.random(), self._restart, process, True)

        self._cluster.on_paused_entry.arm(paused)
        self._later(2 * seconds, self._cluster.on_paused_entry.disarm)
        return -1

    @fault
    def overtaken_flush(self, rng: random.Random, seconds: float) -> int:
        """Cut a member off during a flush, which ends only after a snapshot has replaced the store. Then restart it."""
        number = self._cluster.any_member(rng)
        process = self._cluster.process(number)
        if process is None or not process.replica.state.store.backend.pending_bytes:
            return number
        components = process.replica.components

        def received(receiver: Process) -> None:
            receiver.machine.on_snapshot_received.disarm()
            receiver.hold_flushes(0.01)
            if rng.random() < 0.7:
                self._later(0.04, self._restart, receiver, rng.random() < 0.5)

        process.hold_flushes(seconds + 4.0)
        process.loop.call_soon(components.fail_stop.run, components.flusher.begin)
        process.machine.on_snapshot_received.arm(received)
        self._cut(self._links(number), seconds + 1.0)
        return number

    @fault
    def full_store(self, rng: random.Random, seconds: float) -> int:
        """Fail flushes, rewrites and received snapshots with ENOSPC. The member must keep running."""
        return self._outage(rng, seconds, rng.choice((("create",), ("write",), ("write", "sync"))), errno.ENOSPC)

    @fault
    def small_disk(self, rng: random.Random, seconds: float) -> int:
        """Shrink a disk, so that a second store does not fit, the member raises NOSPACE, or nothing is free. Sometimes
        the member is cut off until it may need a snapshot, or the disk shrinks only once a job of the store begins."""
        cluster, number = self._cluster, self._any(rng)
        machine, reserve = cluster.machines[number], cluster.options.reserve_bytes or 0
        disk = machine.disk
        self._shrunk.append(disk)

        def shrink() -> None:
            store = disk.used_bytes(machine.data_dir.store)
            disk.leave_free(rng.choice((0, reserve // 2, reserve + store // 2, 3 * reserve + store // 2)))

        def began(process: Process) -> None:
            if rng.random() < 0.3:
                machine.on_store_job.disarm()
                shrink()

        def end() -> None:
            machine.on_store_job.disarm()
            disk.size_bytes = None
            cluster.start(number)

        if rng.random() < 0.5:
            self._cut(self._links(number), seconds)
        if rng.random() < 0.3:
            self._later(seconds, machine.on_store_job.arm, began)
        else:
            shrink()
        self._later(2 * seconds + 3 * self._election, end)
        return number

    @fault
    def unreadable_store(self, rng: random.Random, seconds: float) -> int:
        """Fail reads of the store with EIO."""
        return self._outage(rng, seconds, ("read",), errno.EIO)

    def _outage(self, rng: random.Random, seconds: float, operations: tuple[str, ...], error: int) -> int:
        number = self._any(rng)
        machine = self._cluster.machines[number]
        machine.disk.outage = DiskOutage(
            machine.data_dir.store, operations, error, 0.4 if error == POWER_CUT else rng.choice((0.3, 1.0))
        )

        def end() -> None:
            machine.disk.outage = None
            self._cluster.start(number)

        self._later(2 * seconds, end)
        return number

    @fault
    def store_damage(self, rng: random.Random, seconds: float) -> int:
        """Damage some files of a store until the end of the fault, while its member runs or before it starts again."""
        cluster, number = self._cluster, self._any(rng)
        machine = cluster.machines[number]
        if machine.process is None or machine.repairs:
            return number
        restart = rng.random() < 0.3
        if restart:
            cluster.kill(number, power=True)
        files = machine.disk.synced_files(machine.data_dir.store)
        for path in rng.sample(list(files), min(len(files), rng.choice((1, 3) if restart else (1, 100, 100)))):
            if restart and rng.random() < 0.2:
                machine.repairs.append(self._lose(number, path))
            else:
                image = damaged(rng, files[path], rng.choice(list(files.values())))
                machine.repairs.append(machine.disk.damage(path, image))
        cluster.start(number)

        def end() -> None:
            machine.repair_store()
            cluster.start(number)

        self._later(2 * seconds, end)
        return number

    def _lose(self, number: int, path: str) -> Callable[[], None]:
        """Remove a file of a stopped member. Return a function that puts it back, unless the member did not need it."""
        machine = self._cluster.machines[number]
        put_back, starts = machine.disk.lose(path), machine.starts
        return lambda: put_back() if machine.starts == starts else None
