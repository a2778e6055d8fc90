"""Faults for --auto-rejoin: lost or rolled-back volumes, lost logs, and second processes with a member's flags.

The simulation keeps every lost volume, and mounts it again if the cluster has no majority after the last fault. Any
number of members may therefore lose their volumes.
"""

import asyncio
import contextlib
import errno
import random

from raftkv.pb.peer_pb2 import RejoinRequest
from raftkv.raft import NodeId
from raftkv.server.repair import rejoin
from raftkv.server.repair.rejoin import RejoinRefused
from raftkv.simulation.faults.group import FaultGroup, fault
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.simulation.world.machine import Machine, Process
from raftkv.simulation.world.scheduler import SECOND
from raftkv.transport.peer.client import PeerClient

REMOUNT_AFTER_ELECTIONS = 4
"""Election timeouts without a leader that can commit, after which the operator brings lost volumes back."""
_ENDPOINT = -272


def _with_damaged_header(segment: bytes) -> bytes:
    """Return a log segment with a damaged header, which a member always refuses because a header is never torn.

    The refusal must be certain: if the member could run on this copy, the return of its old volume would be a rollback
    that nobody notices.
    """
    return segment[:28] + bytes(byte ^ 0xFF for byte in segment[28:29]) + segment[29:]


class RejoinFaults(FaultGroup):
    """The faults after which members replace themselves."""

    def heal(self) -> None:
        super().heal()
        for machine in self._cluster.machines:
            self._end_rollback(machine)
        self._find_volumes(0)

    def _find_volumes(self, leaderless: int) -> None:
        cluster = self._cluster
        lost = [machine for machine in cluster.machines if machine.unmounted is not None]
        if leaderless >= REMOUNT_AFTER_ELECTIONS:
            for machine in lost:
                self._remount(machine)
        elif lost:
            leaderless = 0 if _has_committed(cluster.leader()) else leaderless + 1
            cluster.scheduler.after(self._election, self._find_volumes, leaderless)

    def _remount(self, machine: Machine) -> None:
        self._cluster.kill(machine.number, power=True)
        machine.remount()
        self._cluster.start(machine.number)

    @fault
    def lost_volume(self, rng: random.Random, seconds: float) -> int:
        """Restart a member without its data, without its log, or with a damaged log. Sometimes it loses power while it
        rejoins, another member fails just before, or its old volume returns afterwards."""
        cluster, number = self._cluster, self._any(rng)
        machine = cluster.machines[number]
        old, process = machine.disk, machine.process
        if process is None or not self._mount(machine, None):
            return number
        member = process.identity.member_id

        def return_old_volume() -> None:
            if machine.process is None or machine.process.identity.member_id != member:
                self._mount(machine, old)
            elif _has_others_to_notice(machine.process):
                # A member that had not taken part yet has kept its ID, so its old volume is now an older copy.
                self._roll_back(machine, old, rng, seconds)

        kept = rng.choice(((), (), (machine.data_dir.store,), (machine.data_dir.store, machine.data_dir.wal)))
        for directory in kept:
            for path, image in old.synced_files(directory).items():
                file = machine.disk.create(path, 0)
                file.write(0, _with_damaged_header(image) if path.endswith(".wal") else image)
                file.sync()
                file.close()
            machine.disk.sync_directory(directory)
        chance = rng.random()
        if chance < 0.3:
            machine.disk.cut_power(after=rng.randrange(40))
        elif chance < 0.5:
            self._later((1.2 + rng.random()) * self._election, self._cut, self._links(self._any(rng)), seconds * 2)
        elif chance < 0.7:
            self._later(6 * self._election + seconds, return_old_volume)
        self._later(rng.choice((0.02, seconds)), cluster.start, number)
        return number

    @fault
    def rolled_back_volume(self, rng: random.Random, seconds: float) -> int:
        """Copy the volume of a member, and later restart it with that copy, under the same ID. It is restarted again
        and again, and sometimes its disk fails.

        Raft cannot survive a rollback that nobody notices. So the messages of the member are lost until it has noticed
        it, and the operator puts the right volume back if it does not.
        """
        cluster, number = self._cluster, self._any(rng)
        machine, process = cluster.machines[number], cluster.process(number)
        if process is None or not _has_others_to_notice(process) or machine.repairs or machine.unmounted:
            return number
        if number in cluster.unsound():
            return number
        member, copy = process.identity.member_id, machine.disk.image(f"{machine.options.seed}/{machine.lives}/copy")

        def roll_back() -> None:
            if machine.process is not None and machine.process.identity.member_id == member:
                self._roll_back(machine, copy, rng, seconds)

        self._later(seconds, roll_back)
        return number

    def _roll_back(self, machine: Machine, copy: FaultyDisk, rng: random.Random, seconds: float) -> None:
        """Restart a running member with an older copy of its volume, and end that after a little over `seconds`."""
        assert machine.process is not None

        def restart() -> None:
            if machine.disk is copy:
                self._cluster.kill(machine.number, power=rng.random() < 0.5)
                self._cluster.start(machine.number)

        def end() -> None:
            if machine.disk is copy:
                self._end_rollback(machine)

        if self._mount(machine, copy, rolled_back=machine.process.identity.member_id):
            if (chance := rng.random()) < 0.2:
                copy.cut_power(after=rng.randrange(6))
            elif chance < 0.4:
                copy.fail(rng.choice(("create", "sync_directory")), errno.EIO)
            for _ in range(rng.randrange(4)):
                self._later(3 * self._election * rng.random(), restart)
            self._later(3 * self._election + seconds, end)

    def _end_rollback(self, machine: Machine) -> None:
        """Put the right volume back, unless the member has noticed its rollback and can replace itself."""
        if machine.rolled_back or (machine.unmounted is not None and not machine.config.auto_rejoin):
            self._remount(machine)

    def _mount(self, machine: Machine, disk: FaultyDisk | None, rolled_back: NodeId = 0) -> bool:
        """Give a running machine an empty volume, or restart it with an older one. Return whether that was possible."""
        if machine.process is None or machine.unmounted is not None or machine.repairs or disk is machine.disk:
            return False
        if machine.number in self._cluster.unsound():
            return False
        self._cluster.kill(machine.number, power=True)
        machine.mount(disk or FaultyDisk(f"{machine.options.seed}/{machine.number}/{machine.lives}"))
        machine.rolled_back = rolled_back
        if disk is not None:
            self._cluster.start(machine.number)
        return True

    @fault
    def second_process(self, rng: random.Random, seconds: float) -> int:
        """Ask to rejoin with the flags of a member, as a second process would.

        That process replaces the member if it is down or cut off, and then dies. Sometimes the fault cuts the member
        off, and then the leader too, before the replacement is allowed.
        """
        cluster, number = self._cluster, self._any(rng)
        machine = cluster.machines[number]
        peers = PeerClient(machine.call_url(cluster.caller(_ENDPOINT)))

        async def ask() -> None:
            with contextlib.suppress(RejoinRefused):
                while True:
                    if (asked := cluster.leader()) is not None:
                        request = RejoinRequest(
                            cluster_id=asked.identity.cluster_id,
                            history=asked.identity.history,
                            name=machine.config.name,
                            peer_urls=[machine.url],
                        )
                        url = asked.machine.url
                        if (await rejoin.ask_leader(machine.config, peers, url, request, lambda _: None)).member_id:
                            return
                    await asyncio.sleep(self._election / 2)

        def start() -> None:
            task = cluster.client_loop.create_task(ask())
            left = cluster.options.seconds - cluster.scheduler.now / SECOND
            cluster.client_loop.call_later(min(left, 4 * self._election + seconds), task.cancel)

        if rng.random() < 0.4 and (leader := self._leader()) not in (-1, number):
            self._cut(self._links(number), 4 * self._election)
            self._later((1.3 + rng.random() / 2) * self._election, self._cut, self._links(leader), 2 * self._election)
        cluster.client_loop.run_in(start)
        return number


def _has_others_to_notice(process: Process) -> bool:
    """Return whether the other voters are a majority, and so can elect the leader that reveals a rollback."""
    return len(process.replica.node.conf_state.voters) >= 3


def _has_committed(leader: Process | None) -> bool:
    """Return whether a leader has committed an entry of its term.

    Its election alone does not prove a working majority, because a member in repair votes, but acknowledges nothing.
    """
    if leader is None:
        return False
    node = leader.replica.node
    return node.log.term(node.log.commit) == node.term
