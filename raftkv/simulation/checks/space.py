"""Checks that small disks never stop the puts of the cluster for good (I43, docs/design.md#full-disks).

Like the check of stalled disks, it begins with a cluster that has recovered, and adds its own faults. The disk stays
small until the puts have been checked.
"""

import asyncio
import errno
import os
import random
from collections.abc import Callable
from functools import partial

from google.protobuf.message import Message

from raftkv.pb import rpc_pb2
from raftkv.replica.persistence.disk_space import reserve_for
from raftkv.replica.persistence.quota import ABSENT_ELECTIONS, index_bytes
from raftkv.replica.state.alarms import NOSPACE
from raftkv.server.datadir.quarantine import Quarantine
from raftkv.simulation.checks.stalls import (
    GRANT,
    LEASE_SECONDS,
    PUT,
    QUIET_SECONDS,
    TRIAL_TIMEOUT_SECONDS,
    Probe,
    StallTrial,
)
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.limits import limited
from raftkv.simulation.world.calls import ClientCall, ClientConnection
from raftkv.simulation.world.machine import Machine
from raftkv.store.engine.files import generations
from raftkv.testing.checkers.violation import Violation

STORE_RESERVES = 8
"""Size of the values that the trial adds to the store, in multiples of `Options.reserve_bytes`."""
SMALL_PUT = rpc_pb2.PutRequest(key=b"probe").SerializeToString()
EMPTY_DELETION = rpc_pb2.DeleteRangeRequest(key=b"missing").SerializeToString()
FILLED_RESERVES = 15
"""Space that puts may take before a disk is full, in multiples of `Options.reserve_bytes`."""
CLEAN_UPS = ("plain", "plain", "stalled backup", "absent member", "lagging member")
"""What may accompany the deletions that free a full disk."""
FIRST_LEASE_ID = 1000
DELETE = "/etcdserverpb.KV/DeleteRange"
DEFRAGMENT = "/etcdserverpb.Maintenance/Defragment"


class StalledBackup:
    """A call of Snapshot whose client does not read."""

    def __init__(self, cluster: SimulatedCluster, number: int) -> None:
        self.codes: list[int | None] = []
        cluster.client_loop.run_in(self._open, cluster, number)

    def _open(self, cluster: SimulatedCluster, number: int) -> None:
        caller, path = cluster.caller(-1), "/etcdserverpb.Maintenance/Snapshot"
        connection = ClientConnection(caller, number, window_bytes=1024)
        self.call = ClientCall(caller, number, path, lambda _: None, self._ended, connection=connection)
        self.call.hold()
        self.call.send(b"", last=True)

    def _ended(self, code: int | None, details: str) -> None:
        self.codes.append(code)


class SpaceTrial(StallTrial):
    """Shrinks the disk of a follower in a cluster that has no other faults and no other clients."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        super().__init__(cluster)
        self._reserve_bytes = cluster.options.reserve_bytes or 0

    def run(self, rng: random.Random) -> None:
        """Let a follower lack the room for a snapshot, die with its alarm raised, or rejoin beside its old store. Then
        defragment a nearly full disk. Finally fill one disk or all of them with puts, and free the space again.

        Raises:
            Violation: the cluster breaks an invariant, refuses puts, or does not heal once there is room.
        """
        cluster = self._cluster
        cluster.run_for(QUIET_SECONDS)
        self._expect(lambda: cluster.leader() is not None, "there is no leader")
        self._expect(lambda: not self._alarmed(), "NOSPACE stays although every disk has room")
        if len(self.voters()) >= 3:
            self._shrink_follower(rng)
        # In proportion to the reserve, members flush as often as real ones, and let their log grow as far.
        eighth = self._reserve_bytes // 8
        with limited({"FLUSH_BYTES": eighth, "FULL_DISK_BYTES": eighth, "KEPT_ALONE_BYTES": eighth // 2}):
            if rng.random() < 0.4:
                self.defragment(rng)
            self.fill_and_free(rng, rng.choice(CLEAN_UPS))

    def _shrink_follower(self, rng: random.Random) -> None:
        cluster = self._cluster
        machine = cluster.machines[rng.choice([one for one in self.voters() if one != self.leader().number])]
        self._fill(rng, STORE_RESERVES * self._reserve_bytes)
        self._wait_flushed()
        # Delete what earlier faults left in quarantine now. The member could otherwise delete it later, and have more
        # room than the case intends.
        Quarantine(machine.disk, machine.data_dir.path).make_room(machine.disk.free_bytes(machine.data_dir.path) + 1)
        cases = [self._fall_behind, self._die_with_alarm, *[self._rejoin] * 2 * machine.config.auto_rejoin]
        rng.choice(cases)(rng, machine)
        machine.disk.size_bytes = None
        cluster.start(machine.number)
        commit = self.leader().replica.node.log.commit
        self._expect(
            lambda: machine.process is not None and machine.process.replica.state.index >= commit,
            f"member {machine.number} does not catch up although it has room again",
        )

    def defragment(self, rng: random.Random) -> None:
        """Defragment a member with little more than its reserve. That may fail, but must not stop any put."""
        cluster, reserve = self._cluster, self._reserve_bytes
        size = min(reserve // 16, cluster.options.pending_bytes // 4)
        for number in range(24):
            self._put(rpc_pb2.PutRequest(key=b"sparse%d" % number, value=rng.randbytes(size)))
        self._wait_flushed()
        for number in range(0, 24, 3):
            self._must(DELETE, rpc_pb2.DeleteRangeRequest(key=b"sparse%d" % number))
        self._put(rpc_pb2.PutRequest(key=b"probe"))
        self._compact()
        cluster.run_for(QUIET_SECONDS)
        machine = cluster.machines[rng.choice(self.voters())]
        assert machine.process is not None
        store, failures = machine.process.replica.state.store, len(machine.disk.failures)
        # A put may take a short segment of the log, and a flush writes the manifest and the tables anew.
        backend = store.backend
        needed = reserve_for(store.deletion_bytes, reserve) + 2 * (
            len(backend.durable.manifest) + backend.deltas.size_bytes
        )
        self._shrink(machine, needed + rng.choice((3, 6)) * reserve // 8)
        dead_bytes = sum(one.dead_bytes for one in backend.history.segments)
        call = self._begin(DEFRAGMENT, rpc_pb2.DefragmentRequest(), machine.number)
        cluster.run_until(
            lambda: call.done() or machine.disk.free_bytes("") <= reserve, TRIAL_TIMEOUT_SECONDS, step=0.0005
        )
        if not call.done():
            raise Violation(
                f"I43 small disks: a defragmentation takes the reserve of member {machine.number}, or hangs"
            )
        done = call.result() is not None
        if done and dead_bytes and any(one.dead_bytes for one in store.backend.history.segments):
            raise Violation(f"I43 small disks: member {machine.number} reports a defragmentation that it has not done")
        if self._alarmed() or machine.disk.failures[failures:]:
            raise Violation(f"I43 small disks: a defragmentation has filled the disk of member {machine.number}")
        machine.disk.size_bytes = None
        self._put(rpc_pb2.PutRequest(key=b"probe"))

    def fill_and_free(self, rng: random.Random, clean_up: str) -> None:
        """Put until a disk is full. Deleting keys and compacting must find room, and bring back all members and puts.

        Args:
            rng: draws the sizes and the disks.
            clean_up: one of `CLEAN_UPS`.
        """
        cluster, reserve = self._cluster, self._reserve_bytes
        largest = min(reserve // 4, cluster.options.pending_bytes // 4)
        key_bytes, value_bytes = rng.choice(((largest, 0), (largest // 2, largest // 2), (0, largest)))
        updates, leases = rng.choice((0.0, 0.4)), range(FIRST_LEASE_ID, FIRST_LEASE_ID + rng.choice((0, 1, 5)))
        for lease in leases:
            self._must(GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=LEASE_SECONDS))
        self._put(rpc_pb2.PutRequest(key=b"probe"))
        self._wait_flushed()
        voters = self.voters()
        followers = [one for one in voters if one != self.leader().number and len(voters) >= 3]
        if clean_up.endswith("member") and not followers:
            clean_up = "plain"
        small = cluster.machines[rng.choice(followers if clean_up.endswith("member") else voters)]
        machines = (
            [small] if clean_up == "lagging member" or rng.random() < 0.5 else [cluster.machines[one] for one in voters]
        )
        needed = reserve_for(self.leader().replica.state.store.deletion_bytes, reserve)
        for machine in machines:
            self._shrink(machine, needed + FILLED_RESERVES * reserve)
        failures = [len(machine.disk.failures) for machine in machines]
        if clean_up == "lagging member":
            cluster.kill(small.number, power=False)
            free = needed + FILLED_RESERVES * reserve
            # The snapshot must not fit even if the member deletes all that it can.
            surplus = max(0, self._expendable_bytes(small) - self._live_bytes())
            self._fill(rng, free + surplus + reserve, b"filler-")
            self._write_until_compacted()
            self._start_with(small, free)
            self._expect(partial(self._refuses_snapshot, small), f"member {small.number} takes a store without room")
            failures = [0]
        count = 0
        # A member that has fallen behind raises no alarm, but refuses its snapshot.
        while not (self._alarmed() or any(map(self._refuses_snapshot, machines))):
            if count > 100 * FILLED_RESERVES * reserve // largest:
                raise Violation("I43 small disks: a disk neither becomes full nor refuses its snapshot")
            count += 1
            key = b"filler%d" % (rng.randrange(count) if rng.random() < updates else count)
            put = rpc_pb2.PutRequest(
                key=key.ljust(key_bytes), value=bytes(value_bytes), lease=rng.choice(leases or [0])
            )
            self._try_put(put)
            # A quarter of a real reserve in each tick would be 80 to 320 MiB/s.
            cluster.run_for(self._tick)
        backup = self._stall_backup(small) if clean_up == "stalled backup" else None
        absent = clean_up == "absent member" and small.number != self.leader().number
        if absent:
            self._check_reserve(small, failures.pop(machines.index(small)))
            machines.remove(small)
            cluster.kill(small.number, power=False)
        for lease in leases:
            self._must("/etcdserverpb.Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=lease))
        self._must(DELETE, rpc_pb2.DeleteRangeRequest(key=b"filler", range_end=b"filles"))
        if absent or not all(map(self._follows, machines)):
            # The earlier keys may not fit twice.
            self._must(DELETE, rpc_pb2.DeleteRangeRequest(key=b"\0", range_end=b"probe"))
            self._must(DELETE, rpc_pb2.DeleteRangeRequest(key=b"probe\0", range_end=b"\0"))
        # A compaction keeps the values that its own revision has deleted, unless they are large by real standards.
        self._must(DELETE, rpc_pb2.DeleteRangeRequest(key=b"probe"))
        self._compact()
        if backup is not None:
            self._leave_only_held_space(small)
        self._expect(lambda: not self._alarmed(), "NOSPACE stays after the keys were deleted and compacted")
        if not self._try_put(rpc_pb2.PutRequest(key=b"probe")):
            # Another disk can reach its reserve before the compaction has freed its files.
            self._expect(lambda: not self._alarmed(), "a later NOSPACE stays after the compaction")
            self._put(rpc_pb2.PutRequest(key=b"probe"))
        if absent:
            self._write_until_compacted(DELETE, EMPTY_DELETION)
            # The log that it has dropped meanwhile must not make room for the snapshot.
            small.disk.leave_free(min(small.disk.free_bytes(""), needed))
            cluster.start(small.number)
            machines.append(small)
            failures.append(0)
        for machine in machines:
            self._expect(partial(self._follows, machine), f"member {machine.number} stays away after the clean-up")
            self._expect(
                partial(self._accepts_puts, machine), f"member {machine.number} refuses puts after the clean-up"
            )
        if backup is not None:
            self._read_on(backup)
        for machine, before in zip(machines, failures, strict=True):
            self._check_reserve(machine, before)
            machine.disk.size_bytes = None

    def _stall_backup(self, machine: Machine) -> StalledBackup:
        """Open a backup, and let a part of its records die. Copying the others would only take more space."""
        cluster = self._cluster
        assert machine.process is not None
        store, space = machine.process.replica.state.store, machine.process.replica.components.space
        held = list(store.backend.history.segments)
        backup = StalledBackup(cluster, machine.number)
        cluster.run_for(1.0)
        self._must(DELETE, rpc_pb2.DeleteRangeRequest(key=b"filler1", range_end=b"filler2"))
        self._must(DELETE, rpc_pb2.DeleteRangeRequest(key=b"filler3", range_end=b"filler5"))
        self._wait_flushed()
        held = [one for one in held if one.file and one in store.backend.history.segments]
        self._fill_up(machine)
        self._compact()

        def has_room() -> bool:
            return not space.is_low or "client's snapshot" not in space.held_bytes()

        # A copy may begin in a moment with room, and end that moment within a millisecond or two.
        if not cluster.run_until(has_room, QUIET_SECONDS, step=0.0005) and any(
            one.live_bytes and one not in store.backend.history.segments for one in held
        ):
            raise Violation(f"I43 small disks: member {machine.number} copies files that a backup keeps open")
        return backup

    def _shrink(self, machine: Machine, free_bytes: int) -> None:
        """Leave at most this much free, at a moment when no write counts on more, and let the member notice."""
        process = machine.process
        assert process is not None
        if not self._cluster.run_until(lambda: process.idle, TRIAL_TIMEOUT_SECONDS, step=0.001):
            raise Violation(f"I43 small disks: the disk of member {machine.number} never rests")
        machine.disk.leave_free(min(machine.disk.free_bytes(""), free_bytes))
        process.replica.components.space.measure()

    def _start_with(self, machine: Machine, free_bytes: int) -> None:
        """Start a member with at most this much free, even if the start removes files that its kill left behind."""
        machine.disk.leave_free(free_bytes)
        self._cluster.start(machine.number)
        machine.disk.leave_free(min(free_bytes, machine.disk.free_bytes("")))

    def _expendable_bytes(self, machine: Machine) -> int:
        """Return the most that a member could delete for a snapshot, such as retired segments: all but its store."""
        return machine.disk.used_bytes() - machine.disk.used_bytes(machine.data_dir.store)

    def _fill_up(self, machine: Machine) -> None:
        """Let another program take all but the reserve."""
        assert machine.process is not None
        self._shrink(machine, reserve_for(machine.process.replica.state.store.deletion_bytes, self._reserve_bytes))

    def _leave_only_held_space(self, machine: Machine) -> None:
        """If removed files that are still open would end the alarm, make sure that nothing else does."""
        self._cluster.run_for(QUIET_SECONDS)
        disk = machine.disk
        if disk.used_bytes() - disk.used_bytes(machine.data_dir.path) > 3 * self._reserve_bytes:
            self._fill_up(machine)
            self._cluster.run_for(QUIET_SECONDS)

    def _check_reserve(self, machine: Machine, earlier_failures: int) -> None:
        if machine.disk.failures[earlier_failures:]:
            raise Violation(f"I43 small disks: the reserve of member {machine.number} is too small")

    def _read_on(self, backup: StalledBackup) -> None:
        self._cluster.client_loop.run_in(backup.call.read_on)
        self._expect(lambda: bool(backup.codes), "a backup neither continues nor fails")

    def _follows(self, machine: Machine) -> bool:
        commit = self.leader().replica.node.log.commit
        return machine.process is not None and machine.process.replica.state.index >= commit

    def _accepts_puts(self, machine: Machine) -> bool:
        return self._call(PUT, rpc_pb2.PutRequest(key=b"probe"), machine.number) is not None

    def _refuses_snapshot(self, machine: Machine) -> bool:
        return machine.process is not None and bool(machine.process.replica.components.space.problem("snapshot"))

    def _compact(self) -> None:
        self._wait_flushed()
        revision = self.leader().replica.state.store.revision
        self._must("/etcdserverpb.KV/Compact", rpc_pb2.CompactionRequest(revision=revision))

    def _fill(self, rng: random.Random, total_bytes: int, prefix: bytes = b"large") -> None:
        size = min(self._reserve_bytes, self._cluster.options.pending_bytes // 2)
        for number in range(total_bytes // size):
            self._put(rpc_pb2.PutRequest(key=prefix + b"%d" % number, value=rng.randbytes(size)))

    def _wait_flushed(self) -> None:
        self._expect(
            lambda: not any(one.replica.state.store.backend.pending_bytes for one in self._cluster.serving()),
            "the members do not flush",
        )

    def _live_bytes(self) -> int:
        """Return the size of the leader's live values, which any snapshot exceeds."""
        return sum(size for *_, size in self.leader().replica.state.store.view().sizes())

    def _store_sizes(self) -> list[int]:
        """Return the bytes on disk of each serving member's store."""
        return [one.machine.disk.used_bytes(one.machine.data_dir.store) for one in self._cluster.serving()]

    def _fall_behind(self, rng: random.Random, machine: Machine) -> None:
        cluster, disk = self._cluster, machine.disk
        assert machine.process is not None
        own = machine.process.replica.state.store.backend.files.generation
        self._stop_until_compacted(machine)
        if cluster.options.fetches_entries:
            # The missed entries must not fit either.
            self._fill(rng, STORE_RESERVES * self._reserve_bytes)
        free = rng.choice((self._reserve_bytes // 2, 3 * self._reserve_bytes))
        if (surplus := free + self._expendable_bytes(machine) - min(self._store_sizes())) > 0:
            self._fill(rng, surplus + self._reserve_bytes)
            self._wait_flushed()
        # A smaller store would be welcome. The leader's may lose its dead records yet.
        while (surplus := disk.used_bytes(machine.data_dir.store) - self._live_bytes()) >= 0:
            self._fill(rng, surplus + self._reserve_bytes, b"larger%d-" % surplus)
            self._wait_flushed()
        self._start_with(machine, free)
        problem = f"member {machine.number} does not report that its snapshot does not fit"
        self._without_alarm(partial(self._refuses_snapshot, machine), problem)
        # ENOSPC is allowed for the member's own flushes, but not for a snapshot, whose files have another generation.
        refused = [os.path.basename(failure.filename) for failure in disk.failures if failure.errno == errno.ENOSPC]
        if generations(refused) - {own}:
            raise Violation(f"I43 small disks: a snapshot has filled the disk of member {machine.number}")

    def _die_with_alarm(self, rng: random.Random, machine: Machine) -> None:
        def fill() -> bool:
            # Refill the disk at every poll, because the member frees space when it compacts its log or rewrites a
            # segment.
            machine.disk.leave_free(self._reserve_bytes // 2)
            return self._alarmed()

        if not self._cluster.run_until(fill, QUIET_SECONDS):
            raise Violation(f"I43 small disks: member {machine.number} raises no alarm although its disk is full")
        self._cluster.kill(machine.number, power=rng.random() < 0.5)
        if not self._cluster.run_until(lambda: not self._alarmed(), (ABSENT_ELECTIONS + 2) * self._election):
            raise Violation(f"I43 small disks: the alarm of member {machine.number} outlasts it")
        self._put(rpc_pb2.PutRequest(key=b"probe"))

    def _rejoin(self, rng: random.Random, machine: Machine) -> None:
        cluster, disk, voters = self._cluster, machine.disk, len(self.voters())
        former = self._stop_until_compacted(machine)
        for name in disk.list(machine.data_dir.wal):
            disk.lose(os.path.join(machine.data_dir.wal, name))
        machine.rejoining = True
        old = disk.used_bytes(machine.data_dir.store)
        new = max(self._store_sizes())
        # Room for the new store, the reserve and a log, but not also for the old store.
        # The receiver estimates the reserve from the index, which is all that it knows of the keys.
        reserve = reserve_for(min(new, index_bytes(self.leader().replica.state.store)), self._reserve_bytes)
        disk.leave_free(new - old + reserve + 6 * self._reserve_bytes)
        cluster.start(machine.number)

        def promoted() -> bool:
            now = self.leader().replica.node.conf_state.voters
            return former not in now and len(now) == voters

        self._without_alarm(promoted, f"member {machine.number} does not rejoin, although one store fits")

    def _stop_until_compacted(self, machine: Machine) -> int:
        """Kill a member, and write until it needs a snapshot. Return its ID."""
        assert machine.process is not None
        member = machine.process.replica.node.id
        self._cluster.kill(machine.number, power=False)
        self._write_until_compacted()
        return member

    def _write_until_compacted(self, path: str = PUT, request: bytes = SMALL_PUT) -> None:
        cluster, last = self._cluster, self.leader().replica.node.log.last_index
        writing = Probe(cluster, self.leader().number, path, request, self._tick / 2)
        self._expect(
            lambda: all(one.replica.node.log.snapshot_index > last for one in cluster.serving()),
            "the log is not compacted",
        )
        writing.stop()

    def _alarmed(self) -> bool:
        return bool(self.leader().replica.state.alarms.get(NOSPACE))

    def _without_alarm(self, done: Callable[[], bool], problem: str) -> None:
        """Wait for a condition and a little longer. NOSPACE must not be raised meanwhile."""
        self._expect(lambda: self._alarmed() or done(), problem)
        if self._cluster.run_until(self._alarmed, 2.0):
            raise Violation("I43 small disks: a member that receives a store has raised NOSPACE")
        self._put(rpc_pb2.PutRequest(key=b"probe"))

    def _put(self, request: rpc_pb2.PutRequest) -> None:
        if self._call(PUT, request) is None:
            raise Violation("I43 small disks: a put fails although a majority has room")

    def _try_put(self, request: rpc_pb2.PutRequest) -> bool:
        """Return whether a put succeeds. Only an alarm may fail it, and that can end before the response arrives."""
        call, alarmed = self._begin(PUT, request, self.leader().number), False

        def ended() -> bool:
            nonlocal alarmed
            alarmed = alarmed or self._alarmed()
            return call.done()

        if self._cluster.run_until(ended, TRIAL_TIMEOUT_SECONDS, step=0.01) and call.result() is not None:
            return True
        self._expect(lambda: alarmed or self._alarmed(), "a put fails although there is no alarm")
        return False

    def _must(self, path: str, request: Message) -> None:
        if self._call(path, request) is None:
            raise Violation(f"I43 small disks: {path} fails")

    def _call(self, path: str, request: Message, number: int | None = None) -> bytes | None:
        """Return the response of a member, by default the leader; None if the call fails."""
        call = self._begin(path, request, self.leader().number if number is None else number)
        return call.result() if self._cluster.run_until(call.done, TRIAL_TIMEOUT_SECONDS, step=0.01) else None

    def _begin(self, path: str, request: Message, number: int) -> asyncio.Task[bytes | None]:
        loop, calls = self._cluster.client_loop, []
        call = self._cluster.caller(-1).try_call(number, path, request.SerializeToString(), TRIAL_TIMEOUT_SECONDS)
        loop.run_in(lambda: calls.append(loop.create_task(call)))
        return calls[0]

    def _expect(self, done: Callable[[], bool], problem: str) -> None:
        if not self._cluster.run_until(done, TRIAL_TIMEOUT_SECONDS):
            raise Violation(f"I43 small disks: {problem}")
