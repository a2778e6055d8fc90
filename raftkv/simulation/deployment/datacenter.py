"""The machines of a deployment. A connection goes to the machine at its URL, whichever cluster that belongs to."""

import asyncio
import logging
from collections.abc import Callable, Collection, Sequence
from functools import partial

from google.protobuf.message import Message as Request

from raftkv.backup.archive import BlockEncoder, Bucket
from raftkv.backup.archiver import ArchiveContext, ArchiveEnvironment, ArchiveOptions, Archiver
from raftkv.backup.archiver.status import ArchiveStatus
from raftkv.raft import LostEntries, Message, NodeId
from raftkv.server.config import Config, StartError
from raftkv.server.datadir.identity import Identity
from raftkv.server.member.states import State
from raftkv.simulation.checks.liveness import BeyondRepair, can_elect
from raftkv.simulation.cluster import CLIENTS, RESTART_SECONDS
from raftkv.simulation.invariants.copies import read_log
from raftkv.simulation.invariants.repairs import RepairChecks
from raftkv.simulation.options import DEPLOYMENT, MEMBER_CHANGES, Options, generator
from raftkv.simulation.world.archivers import close_archiver
from raftkv.simulation.world.bucket import BucketThread, FaultyBucket
from raftkv.simulation.world.calls import SimulatedCaller
from raftkv.simulation.world.machine import Machine, Process
from raftkv.simulation.world.network import SimulatedNetwork
from raftkv.simulation.world.scheduler import SECOND, ProcessLoop, Scheduler
from raftkv.simulation.world.sockets import Server
from raftkv.simulation.world.threads import SimulatedThread
from raftkv.simulation.world.transport import SimulatedTransport
from raftkv.simulation.world.wall_clocks import WallClocks
from raftkv.testing.checkers.violation import Violation

logger = logging.getLogger(__name__)

CALL_SECONDS = 3.0
"""Timeout of a client's call."""
PATIENCE_SECONDS = 60.0
"""Time within which each step of the operator must succeed."""
ARCHIVE_OPTIONS = ArchiveOptions(
    retention_seconds=3600.0, marker_seconds=1.0, idle_seconds=1.5, maintenance_seconds=3.0
)
"""Short pauses, because a restore watches the archive for several of them."""


class Datacenter:
    """Starts, crashes and restarts machines. It implements `MachineOwner`, which documents those methods."""

    def __init__(self, options: Options, scheduler: Scheduler) -> None:
        """Create a datacenter without machines. Of `options`, it uses only the seed and the network's conditions."""
        seed = options.seed
        self._options = Options(seed=seed, faults=frozenset({MEMBER_CHANGES}))
        self.scheduler = scheduler
        self.rng = generator(seed, DEPLOYMENT)
        self._crash_chance = self.rng.choice((0.0, 0.2, 0.6))
        self._network = SimulatedNetwork(scheduler, self.rng, options.conditions)
        self._clocks = WallClocks(seed, scheduler)
        self.bucket = FaultyBucket(scheduler, self.rng, lambda names: None)
        self.backups: dict[Machine, ArchiveStatus] = {}
        """What the newest archiver of each machine reports."""
        self.client = self.caller(-1, ProcessLoop(scheduler, CLIENTS, iteration_ns=0, on_error=self.fail))
        self.machines: list[Machine] = []
        self.healthy: set[Machine] = set()
        """The machines whose members have no reason to stop, or to give up their data."""
        self.replaced: Collection[NodeId] = ()
        self.repair_checks = RepairChecks()
        self._enabled: dict[str, Machine] = {}
        """The machines that the service manager keeps running, by peer URL."""
        self._cancel_crashes: list[Callable[[], None]] = []
        self._last_checks: list[Callable[[], None]] = []
        self._last_stops: dict[Machine, str] = {}
        self._dead: list[Process] = []
        self._violation = ""

    # Machines

    def create(self, config: Config) -> Machine:
        """Return a stopped machine with an empty disk."""
        machine = Machine(len(self.machines), config, self._options, self.scheduler, self._network, self)
        self.machines.append(machine)
        return machine

    def start(self, *machines: Machine, may_crash: bool = True) -> None:
        """Start machines in a random order, and restart them whenever they stop. Some crash soon, until `calm`."""
        for machine in self.rng.sample(machines, len(machines)):
            if may_crash:
                self.endanger(machine)
            self.enable(machine)
            self.run_for(self.rng.choice((0.0, 0.01, 1.0)) * self.rng.random())

    def enable(self, machine: Machine) -> None:
        """Start a machine without letting time pass, and restart it whenever it stops."""
        assert machine.url not in self._enabled, f"{machine.url} is in use"
        logger.info("the operator starts %s", label(machine))
        self._enabled[machine.url] = machine
        self._restart(machine)

    def stop(self, *machines: Machine) -> None:
        """Kill the processes of machines, or cut their power, and leave them down."""
        for machine in machines:
            if self._enabled.get(machine.url) is machine:
                logger.info("the operator stops %s", label(machine))
                del self._enabled[machine.url]
                self._kill(machine, power=self.rng.random() < 0.5)

    def endanger(self, machine: Machine) -> None:
        """Perhaps plan a crash of a machine: at some moment, or during one of its next disk operations."""
        if self.rng.random() >= self._crash_chance:
            return
        if self.rng.random() < 0.5:
            machine.disk.cut_power(after=self.rng.randrange(self.rng.choice((30, 120))))
            self._cancel_crashes.append(machine.disk.calm)
        else:
            crash = partial(self._crash, machine, self.rng.random(), power=self.rng.random() < 0.5)
            self._cancel_crashes.append(self.scheduler.after(self.rng.expovariate(0.5), crash).cancel)

    def calm(self) -> None:
        """Cancel the planned crashes."""
        while self._cancel_crashes:
            self._cancel_crashes.pop()()

    def close(self) -> None:
        """Kill everything."""
        for machine in self.machines:
            self._kill(machine, power=False)
        self.client.loop.kill()

    def _crash(self, machine: Machine, seconds: float, *, power: bool) -> None:
        logger.info("%s %s", label(machine), "loses power" if power else "exits")
        self._kill(machine, power=power)
        self.scheduler.after(seconds, self._restart, machine)

    def _kill(self, machine: Machine, *, power: bool) -> None:
        if machine.running is not None:
            # Keep a reference to the process, because freeing its coroutines would run their `finally` blocks.
            self._dead.append(machine.running)
        machine.kill(power=power)

    def _restart(self, machine: Machine) -> None:
        if self._enabled.get(machine.url) is machine:
            machine.start()

    # Time and calls. These methods raise Violation if a check fails meanwhile.

    def run_for(self, seconds: float) -> None:
        """Let virtual time pass."""
        self.scheduler.run(self.scheduler.now + int(seconds * SECOND))
        if self._violation:
            raise Violation(self._violation)

    def run_until(self, done: Callable[[], object], seconds: float) -> bool:
        """Let time pass until `done()` is true, for at most `seconds`. Return whether it became true."""
        until = self.scheduler.now + int(seconds * SECOND)
        while not done():
            if self.scheduler.now >= until:
                return False
            self.run_for(0.2)
        return True

    def check_if_beyond_repair(self, check: Callable[[], None]) -> None:
        """Have `require` run a check before it raises BeyondRepair."""
        self._last_checks.append(check)

    def require(self, done: Callable[[], object], problem: str) -> None:
        """Wait until `done()` is true, or report after `PATIENCE_SECONDS` that the cluster does not heal (I53).

        Raises:
            BeyondRepair: a power failure has torn the log of a member, and its election awaits an absent voter.
        """
        if self.run_until(done, PATIENCE_SECONDS):
            return
        for machine in self._enabled.values():
            if self._awaits_absent_voter(machine):
                for check in self._last_checks:
                    check()
                raise BeyondRepair(f"{label(machine)} of the deployment is recovering, and a voter is absent")
        raise Violation("\n".join([f"I53 liveness: {problem}", *map(self._describe, self._enabled.values())]))

    def _awaits_absent_voter(self, machine: Machine) -> bool:
        """Return whether a machine has a torn log, and the disks in service hold too few voters of its history."""
        if machine.process is None or not machine.disk.torn_log:
            return False
        logs = {one: read_log(one.disk.copy(one.data_dir.wal), one.data_dir.wal) for one in self._enabled.values()}
        stored = {one: Identity.decode(log.identity) for one, log in logs.items() if log is not None}
        own = stored.get(machine, machine.process.identity)
        # A member of another history may have the ID of a voter, but cannot vote.
        present = {one: identity.member_id for one, identity in stored.items() if identity.shares_history(own)}
        torn = {member for one, member in present.items() if one.disk.torn_log}
        return not can_elect({*machine.process.replica.node.conf_state.voters}, {*present.values()}, torn)

    def call(self, machine: Machine, path: str, request: Request) -> bytes | None:
        """Call the client port of a machine. Return the encoded response, or None if the call has failed."""
        call = self.client.try_call(machine.number, path, request.SerializeToString(), CALL_SECONDS)
        task: asyncio.Task[bytes | None] = self.client.loop.create_task(call)
        while not task.done():
            self.run_for(0.001)
        return task.result()

    def _describe(self, machine: Machine) -> str:
        state = machine.running.state.value if machine.running else "down"
        return f"  {label(machine)} is {state}; its last stop: {self._last_stops.get(machine, 'none')}"

    # The owner of the machines

    def at(self, url: str) -> int | None:
        return self._enabled[url].number if url in self._enabled else None

    def urls(self) -> list[str]:
        return list(self._enabled)

    def awaits_machine(self, member: NodeId) -> bool:
        return False

    def listening(self, member: NodeId, urls: Sequence[str]) -> int | None:
        return next((self.at(url) for url in urls if url in self._enabled), None)

    def transport(self, number: int) -> SimulatedTransport | None:
        process = self.machines[number].process
        return None if process is None else process.transport

    def without_replica(self, number: int) -> bool:
        return self.machines[number].process is None and self.machines[number].running is not None

    def is_rolled_back(self, number: int) -> bool:
        return False

    def flags(self, machine: Machine) -> Config:
        return machine.config

    def caller(self, endpoint: int, loop: ProcessLoop) -> SimulatedCaller:
        return SimulatedCaller(self._network, self._server, endpoint, loop)

    def _server(self, number: int) -> Server | None:
        process = self.machines[number].running
        return None if process is None else process.server

    def open_bucket(self, url: str) -> Bucket:
        return self.bucket

    def kill_and_restart(self, number: int, seconds: float) -> None:
        self._crash(self.machines[number], seconds, power=True)

    def member_started(self, process: Process) -> None:
        if not process.machine.config.backup_url:
            return
        environment = ArchiveEnvironment(
            upload_thread=BucketThread(self.bucket, process.loop, self.rng).run,
            maintenance_thread=BucketThread(self.bucket, process.loop, self.rng).run,
            proof_thread=BucketThread(self.bucket, process.loop, self.rng).run,
            store_thread=SimulatedThread(process.machine, process.loop, "archive", lambda _: None).run,
            now_us=self._clocks.true_us,
            monotonic=process.loop.time,
            rng=self.rng,
            memory=process.memory,
        )
        status = self.backups[process.machine] = ArchiveStatus()
        source = process.replica.components.archive_source
        archiver = Archiver(ArchiveContext(source, self.bucket, BlockEncoder(), ARCHIVE_OPTIONS, environment, status))
        archiver.start()
        process.replica.fail_stop.subscribe(partial(close_archiver, process, archiver))

    def member_left(self, process: Process, state: State, cause: BaseException) -> None:
        if process.machine in self.healthy:
            self.fail(f"I52: {label(process.machine)} was healthy, but is now {state.value}: {cause}")

    def member_stopped(self, number: int, reason: str, error: BaseException | None) -> None:
        machine = self.machines[number]
        self._last_stops[machine] = reason
        logger.info("%s has stopped: %s", label(machine), reason)
        if machine in self.healthy:
            self.fail(f"I52: {label(machine)} was healthy, but has stopped: {reason}")
        elif not isinstance(error, StartError | LostEntries | None):
            self.fail(f"I24: {label(machine)} has stopped with {error!r}")
        self._crash(machine, RESTART_SECONDS, power=False)

    def message_sent(self, message: Message) -> None:
        pass

    def message_accepted(self, process: Process, message: Message) -> None:
        pass

    def after_iteration(self, process: Process) -> None:
        pass

    def fail(self, problem: str) -> None:
        self._violation = self._violation or problem
        self.scheduler.stop()


def label(machine: Machine) -> str:
    """Return the name of a machine in messages. Its member's name alone would be ambiguous."""
    return f"{machine.config.name} (machine {machine.number})"
