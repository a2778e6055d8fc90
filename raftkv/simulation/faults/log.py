"""Faults at the end of the log: torn writes, and damage to acknowledged entries that looks like a torn write.

No protocol survives the loss of every copy, so a tail is damaged only if another voter holds its entries. See
docs/design.md#a-shortened-log.
"""

import contextlib
import os
import random

from raftkv.raft import AppendEntriesResponse, HeartbeatResponse, Message, NodeId, Role
from raftkv.simulation.faults.group import FaultGroup, fault
from raftkv.simulation.invariants.copies import holds, read_log
from raftkv.simulation.world.disk import POWER_CUT, SECTOR_BYTES, DiskOutage, FaultyDisk, PowerCut
from raftkv.simulation.world.machine import Machine, Process
from raftkv.simulation.world.scheduler import SECOND
from raftkv.store.wal import RefusedLog, Wal, WalContents, extent
from raftkv.store.wal import format as fmt
from raftkv.store.wal.reader import Reader


class LogFaults(FaultGroup):
    """The faults that aim at the end of a member's log."""

    @fault
    def cut_write(self, rng: random.Random, seconds: float) -> int:
        """Kill all processes in the middle of their writes, and some of them again while they repair their logs."""
        cluster, busy = self._cluster, 0.3

        def kill() -> None:
            for process in cluster.processes():
                machine = process.machine
                machine.disk.cut_power(after=0)
                cluster.kill(machine.number, power=False)
                while rng.random() < 0.5:
                    machine.disk.cut_power(after=rng.randrange(30))
                    with contextlib.suppress(PowerCut, RefusedLog, OSError):
                        wal, _ = Wal.open(machine.disk, machine.data_dir.wal)
                        wal.repair()
                    machine.disk.kill()
                self._later(rng.choice((0.02, seconds)), cluster.start, machine.number)

        for process in cluster.processes():
            process.machine.stall(busy)
        self._later(busy, kill)
        return -1

    @fault
    def stalled_log(self, rng: random.Random, seconds: float) -> int:
        """Stall only the log of a member, so that it applies entries that its disk lacks, and let it flush its store.

        Then the log continues, or the member loses power, or also the end of its log, or all members lose power.
        """
        cluster, number = self._cluster, self._any(rng)
        process, held = cluster.process(number), rng.choice((0.3, 0.7, 1.5))
        if process is None:
            return -1
        components = process.replica.components
        process.hold_log(held)
        process.loop.call_later(0.6 * held, components.fail_stop.run, components.flusher.begin)
        which = rng.random()
        if which < 0.2:
            self._later(0.9 * held, self._lose_tail, rng, number)
        elif which < 0.6:
            for victim in cluster.in_service if which < 0.3 else [number]:
                self._later(0.9 * held, cluster.kill_and_restart, victim, rng.choice((0.02, seconds)))
        return number

    @fault
    def lost_tail(self, rng: random.Random, seconds: float) -> int:
        """Stop one member or all, and damage the end of their logs. Some crash or lose their tail again at once."""
        cluster = self._cluster
        numbers = list(cluster.in_service) if rng.random() < 0.4 else [self._any(rng)]
        rng.shuffle(numbers)
        power = rng.random() < 0.7
        for number in numbers:
            cluster.kill(number, power=power)
        for number in numbers:
            self._damage_tail(rng, number)
            delay = rng.choice((0.02, seconds * rng.random()))
            self._later(delay, self._start_unsteadily, rng, number)
            if rng.random() < 0.3:
                self._later(delay + self._election * rng.random(), self._lose_tail, rng, number)
        return numbers[0] if len(numbers) == 1 else -1

    @fault
    def lost_copy(self, rng: random.Random, seconds: float) -> int:
        """Let a bare majority commit entries, and cut the power of its members.

        One of them returns early without those entries, and forms a majority with the members that never had them.
        """
        cluster, leader = self._cluster, self._leader()
        if leader < 0:
            return -1
        others = [number for number in cluster.in_service if number != leader]
        rng.shuffle(others)
        behind, majority = others[: len(others) // 2], [leader, *others[len(others) // 2 :]]
        victim, apart = rng.choice(majority), rng.choice((0.1, 0.3, 0.6))

        def fail() -> None:
            for number in majority:
                cluster.kill(number, power=True)
                self._later(0.02 if number == victim else 6 * self._election, cluster.start, number)
            self._damage_tail(rng, victim)

        for number in behind:
            self._cut(self._links(number), apart + 2 * self._max_latency)
        self._later(apart, fail)
        return victim

    @fault
    def forgotten_change(self, rng: random.Random, seconds: float) -> int:
        """Let a bare majority commit entries just after the voters have changed, and cut the power of all members.

        The earlier voters in that majority lose these entries, the record that the change is committed, and sometimes
        the change itself. A new voter returns last.
        """
        cluster, before = self._cluster, self._cluster.invariants.voters

        def sent(message: Message) -> None:
            process = cluster.process(cluster.members[message.sender])
            if process is None or process.replica.node.role is not Role.LEADER:
                return
            points = process.replica.state.membership.points
            if len(points) > 1 and points[-2].conf_state.voters == before != points[-1].conf_state.voters:
                end()
                self._forget_change(rng, process, before)

        def end() -> None:
            if cluster.on_message.is_armed_with(sent):
                cluster.on_message.disarm()

        cluster.on_message.arm(sent)
        self._later(max(seconds, 20 * self._election), end)
        return -1

    def _forget_change(self, rng: random.Random, leader: Process, before: tuple[NodeId, ...]) -> None:
        cluster, (index, after) = self._cluster, leader.replica.state.membership.points[-1]
        earlier = [cluster.members[voter] for voter in before if voter in cluster.members]
        others = [number for number in earlier if number != leader.number]
        behind, apart = rng.sample(others, min(len(others), (len(after.voters) - 1) // 2)), rng.choice((0.3, 0.6))

        def fail() -> None:
            for number in list(cluster.in_service):
                cluster.kill(number, power=True)
                self._later(0.02 if number in earlier else 6 * self._election, cluster.start, number)
            for number in earlier:
                if number not in behind:
                    self._damage_tail(rng, number, keep=index - (rng.random() < 0.2))

        for process in cluster.processes():
            # Hold back flushes, because a flushed store would remember the change even if the log lost it.
            process.hold_flushes(2 * apart)
        for number in behind:
            self._cut(self._links(number), apart + 2 * self._max_latency)
        for added in after.voters:
            if added not in cluster.members:
                cluster.join(added, leader.known_members())
        self._later(apart, fail)

    @fault
    def late_acknowledgement(self, rng: random.Random, seconds: float) -> int:
        """Delay the acknowledgements of a follower until it has lost those entries, and has told the leader so."""
        cluster, leader = self._cluster, self._leader()
        if leader < 0 or len(cluster.in_service) < 2:
            return -1
        number = rng.choice([other for other in cluster.in_service if other != leader])
        held, arrival = rng.choice((0.1, 0.3)), 0.4 + 2 * self._heartbeat

        def responded(message: Message) -> None:
            if (
                isinstance(message, AppendEntriesResponse | HeartbeatResponse)
                and cluster.members[message.sender] == number
            ):
                cluster.on_message.disarm()
                self._cut([(leader, number)], arrival - held)

        def crash() -> None:
            cluster.network.held.pop((number, leader), None)
            self._lose_tail(rng, number)
            cluster.on_message.arm(responded)

        cluster.network.held[number, leader] = cluster.scheduler.now + int(arrival * SECOND)
        self._later(held, crash)
        return number

    def _lose_tail(self, rng: random.Random, number: int) -> None:
        self._cluster.kill(number, power=True)
        self._damage_tail(rng, number)
        self._later(0.02, self._cluster.start, number)

    def _start_unsteadily(self, rng: random.Random, number: int) -> None:
        """Start a member, sometimes with a power failure while it repairs its log."""
        machine = self._cluster.machines[number]
        outage = machine.disk.outage
        if rng.random() < 0.4:
            machine.disk.outage = DiskOutage(machine.data_dir.wal, ("write", "sync"), POWER_CUT, 0.15)
        self._cluster.start(number)
        machine.disk.outage = outage

    def _damage_tail(self, rng: random.Random, number: int, keep: int = 0) -> None:
        """Damage the last record groups in the log of a stopped member, if another voter holds their entries.

        If `keep` is given, drop all groups after the one that contains the entry with that index.
        """
        machine = self._cluster.machines[number]
        directory = machine.data_dir.wal
        copy = machine.disk.copy(directory)
        before = read_log(copy, directory)
        if before is None or machine.flipped is not None or not self._held_elsewhere(machine, before):
            return
        path = max(path for path in copy.synced_files(directory) if path.endswith(".wal"))
        image = _without_tail(rng, copy, path, keep)
        copy.restore(path, image)
        if read_log(copy, directory) is not None:
            machine.disk.restore(path, image)
            if (hint := f"{directory}/{extent.NAME}") in copy.synced_files(directory):
                machine.disk.restore(hint, copy.read(hint))
            self._cluster.lost_tails += 1

    def _held_elsewhere(self, machine: Machine, log: WalContents) -> bool:
        """Whether the log of another voter durably holds all entries of this one."""
        cluster = self._cluster
        last = log.entries[-1] if log.entries else log.snapshot
        term, index = last.term, last.index
        # Ignore machines with a substitute volume, whose entries vanish when the original volume is mounted again.
        others = [one for one in map(cluster.machine_of, cluster.invariants.voters) if one and one.unmounted is None]
        return any(other is not machine and other.flipped is None and holds(other, index, term) for other in others)


def _without_tail(rng: random.Random, disk: FaultyDisk, path: str, keep: int) -> bytes:
    """Return a last segment with a flipped bit in its last marker, a lost sector, or without its last groups."""
    data, file = bytearray(disk.read(path)), disk.open(path)
    header, start = fmt.decode_header(path, reader := Reader(file))
    records = list(fmt.read_records(reader, start, header.chain))
    file.close()
    edges = [start, *(record.end for record in records if record.type is fmt.RecordType.MARKER)]
    if len(edges) < 2:
        return bytes(data)
    end, which = edges[-1], rng.random()
    cut = edges[max(0, len(edges) - 1 - rng.choice((1, 1, 2, 4, 12)))]
    if keep:
        entries = (record for record in records if record.type is fmt.RecordType.ENTRY)
        kept = max((record.end for record in entries if fmt.ENTRY.unpack(record.fields)[1] <= keep), default=start)
        cut, which = min(edges[-2], next((edge for edge in edges if edge >= kept), end)), max(which, 0.3)
    if which < 0.15:
        data[end - fmt.MARKER_BYTES + fmt.HEADER_BYTES + rng.randrange(20)] ^= 1 << rng.randrange(8)
    elif which < 0.3:
        # Zero one sector of the last write, but spare its first record's length: a member cannot always notice a write
        # that has vanished completely.
        sector = rng.randrange(edges[-2], end) // SECTOR_BYTES * SECTOR_BYTES
        low, high = max(sector, edges[-2] + 8), min(sector + SECTOR_BYTES, end)
        data[low:high] = bytes(max(0, high - low))
    else:
        known = extent.read(disk, os.path.dirname(path))
        if known is not None and not known.is_exact(disk.boot_id()) and known.last == header.sequence and which < 0.7:
            # The kernel writes the extent file back at any time, so a power failure can leave an earlier version.
            known = known._replace(synced=min(known.synced, cut))
            disk.restore(f"{os.path.dirname(path)}/{extent.NAME}", extent.encode(known))
        noticed = known is not None and known.last == header.sequence and cut < known.synced
        cut += 0 if noticed else 8
        data[cut:] = b"" if which < 0.45 else bytes(len(data) - cut)
    return bytes(data)
