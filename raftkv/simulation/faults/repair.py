"""Damage that the simulation never undoes: the members must find and repair it (docs/design.md#repair).

These faults may overlap with crashes and partitions. Damage to a store is skipped while any store is still damaged or
any volume is lost, and with fewer than three voters.
"""

import errno
import os
import random
from functools import partial

from raftkv.server.datadir import known_peers
from raftkv.simulation.faults.group import FaultGroup, damaged, fault
from raftkv.simulation.invariants.repairs import MARK
from raftkv.simulation.world.disk import DiskOutage, FaultyDisk
from raftkv.simulation.world.machine import Machine, Process
from raftkv.store.engine import MANIFEST, META

HICCUP_SECONDS = 0.4
"""Maximum duration of a `read-hiccup`."""
MAX_HICCUPS = 2
"""Maximum number of `read-hiccup` faults in a run. More could fail every retry of a read, and so look like damage."""


class RepairFaults(FaultGroup):
    """The faults after which members repair themselves."""

    _hiccups = 0

    def _victim(self, number: int) -> Process | None:
        """Return the process of a machine, if the cluster can be expected to repair it."""
        cluster = self._cluster
        busy = any(machine.repairs or machine.unmounted is not None for machine in cluster.machines)
        if busy or cluster.unsound() or len(cluster.repair_checks.conf_state.voters) < 3:
            return None
        return cluster.process(number)

    @fault
    def lasting_damage(self, rng: random.Random, seconds: float) -> int:
        """Damage or remove the manifest, some segments or all files of a store, while its member runs or is stopped."""
        number = self._any(rng)
        if (process := self._victim(number)) is None:
            return number
        machine, names = process.machine, _names(process)
        restart = rng.random() < 0.4
        if restart:
            self._cluster.kill(number, power=True)
        files = machine.disk.synced_files(machine.data_dir.store)
        paths = [path for path in files if os.path.basename(path) in names]
        lose = rng.random() < 0.25
        for path in rng.sample(paths, min(len(paths), rng.choice((1, 1, 3, 100)))):
            if lose:
                machine.disk.lose(path)
            else:
                machine.disk.damage(path, damaged(rng, files[path], files[rng.choice(paths)]))
        self._expect_repair(rng, machine)
        self._cluster.start(number)
        return number

    @fault
    def stale_manifest(self, rng: random.Random, seconds: float) -> int:
        """Put back an earlier manifest, as after a lost write."""
        cluster, number = self._cluster, self._any(rng)
        machine = cluster.machines[number]
        path = os.path.join(machine.data_dir.store, MANIFEST)

        def put_back(disk: FaultyDisk, member: int, image: bytes) -> None:
            process = self._victim(number)
            if process is None or disk is not machine.disk or process.identity.member_id != member:
                return
            if rng.random() < 0.7:
                cluster.kill(number, power=True)
            disk.damage(path, image)
            self._expect_repair(rng, machine)
            cluster.start(number)

        if (process := self._victim(number)) is not None:
            image = process.replica.state.store.backend.durable.manifest
            self._later(2 * seconds, put_back, machine.disk, process.identity.member_id, image)
        return number

    @fault
    def damaged_pair(self, rng: random.Random, seconds: float) -> int:
        """Flip a bit in the values of two running members. Each needs the other for its repair."""
        numbers = rng.sample(self._cluster.in_service, min(2, len(self._cluster.in_service)))
        for process in list(filter(None, map(self._victim, numbers))):
            disk = process.machine.disk
            segments = process.replica.state.store.backend.durable.segments
            files = [segment.file for segment in segments if segment.file and segment.file.values_bytes]
            if files and (file := rng.choice(files)).path in disk.synced_files(process.machine.data_dir.store):
                disk.flip(file.path, rng.randrange(file.values_bytes), rng.randrange(8))
                disk.damaged.add(file.path)
                process.machine.needs_repair = True
        return -1

    @fault
    def read_hiccup(self, rng: random.Random, seconds: float) -> int:
        """Fail all reads of all stores for a moment, as shared storage does. No file counts as damaged, so a member
        has no reason to stop for a repair (I24), and must have recovered from it by the end (I23)."""
        cluster, duration = self._cluster, HICCUP_SECONDS * rng.uniform(0.2, 1.0)

        def begin(process: Process) -> None:
            disk = process.machine.disk
            if not process.loop.dead and disk.outage is None and not disk.damaged:
                disk.outage = DiskOutage(process.machine.data_dir.store, ("read",), errno.EIO, 1.0, passing=True)
                cluster.client_loop.call_soon(self._clients.read_everything, process.number)
                self._later(duration, end, disk, disk.outage, process.number)

        def end(disk: FaultyDisk, outage: DiskOutage, number: int) -> None:
            if disk.outage is outage:
                disk.outage = None
                cluster.start(number)

        if self._hiccups < MAX_HICCUPS and rng.random() < 0.5:
            self._hiccups += 1
            for process in cluster.serving():
                # Flush first, so that reads reach the disk. Most current values would otherwise be only in memory.
                process.loop.call_soon(
                    process.replica.components.fail_stop.run, process.replica.components.flusher.begin
                )
                self._later(0.05, begin, process)
        return -1

    @fault
    def differing_state(self, rng: random.Random, seconds: float) -> int:
        """Change a table of one member, with valid checksums.

        Sometimes another member needs a repair at the same time, and must not receive the changed store.
        """
        cluster, number = self._cluster, self._any(rng)
        if (process := self._victim(number)) is None:
            return number
        other = cluster.machines[cluster.any_member(rng)]
        if other.number != number and other.process is not None and rng.random() < 0.15:
            cluster.kill(other.number, power=True)
            other.disk.damage(os.path.join(other.data_dir.store, MANIFEST), b"")
            other.needs_repair = True
            cluster.start(other.number)

        def change() -> None:
            process.replica.state.store.backend.put(META, MARK, rng.randbytes(8))
            cluster.after_iteration(process)

        process.loop.run_in(partial(process.replica.state.between_entries, change))
        self._disturb_repair(rng, process.machine)
        return number

    @fault
    def heard_damage(self, rng: random.Random, seconds: float) -> int:
        """Restart a member with a damaged or missing list of known peers."""
        cluster, number = self._cluster, self._any(rng)
        machine = cluster.machines[number]
        if machine.process is not None:
            cluster.kill(number, power=True)
            path = os.path.join(machine.data_dir.path, known_peers.FILE)
            if image := machine.disk.synced_files(machine.data_dir.path).get(path):
                if rng.random() < 0.3:
                    machine.disk.lose(path)
                else:
                    machine.disk.damage(path, damaged(rng, image, b""))
            cluster.start(number)
        return number

    def _expect_repair(self, rng: random.Random, machine: Machine) -> None:
        machine.needs_repair = True
        self._disturb_repair(rng, machine)

    def _disturb_repair(self, rng: random.Random, machine: Machine) -> None:
        """Sometimes let the next steps of a machine's repair meet a crash, a power failure or a partition."""
        cluster, number, chance = self._cluster, machine.number, rng.choice((0.0, 0.1, 0.4))

        def restart(process: Process) -> None:
            if not process.loop.dead:
                cluster.kill(number, power=rng.random() < 0.7)
                self._later(0.05, cluster.start, number)

        def began(process: Process) -> None:
            if rng.random() >= chance:
                return
            which = rng.random()
            if which < 0.4:
                self._later(0.0, restart, process)
            elif which < 0.7:
                machine.disk.cut_power(after=rng.randrange(30))
            elif which < 0.8:
                self._later(0.0, self._cut, self._links(self._any(rng)), 2 * self._election * rng.random())
            elif which < 0.9:
                cluster.client_loop.call_soon(self._clients.purge)
            elif (leader := self._leader()) >= 0:
                self._later(0.0, cluster.kill_and_restart, leader, 0.05)

        machine.on_repair_job.arm(began)


def _names(process: Process) -> set[str]:
    """Return the names of the files in the last flush."""
    return {MANIFEST, *map(os.path.basename, process.replica.state.store.backend.durable_paths())}
