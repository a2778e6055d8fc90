"""One member in the simulation: a machine with a disk, and the processes that run on it one after another.

A process runs the lifecycle of a real member (`raftkv.server.member.lifecycle`), and is its `Host`. Opening the data
takes no time, but a power failure may interrupt it.

This module starts and kills processes, and reports what they do to the checks of the cluster. `hardware`, `threads` and
`host` model what they run on.
"""

import errno
import os
import random
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import partial
from typing import Protocol

from raftkv.backup.archive import Bucket
from raftkv.pb import peer_pb2
from raftkv.raft import LostEntries, Message, NodeId, RaftConfig
from raftkv.replica.driver.availability import Outage
from raftkv.replica.environment import Environment
from raftkv.replica.replica import Replica
from raftkv.replica.runtime.background import Blocking
from raftkv.replica.state.membership import Membership
from raftkv.server.assembly import assemble, replica_options
from raftkv.server.config import Config, StartError
from raftkv.server.datadir import markers
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.datadir.identity import DataLost, Identity
from raftkv.server.datadir.known_peers import KnownPeers
from raftkv.server.datadir.quarantine import DIFFERED, Quarantine
from raftkv.server.member.host import Network, OpenData
from raftkv.server.member.lifecycle import MemberLifecycle
from raftkv.server.member.starter import Refused
from raftkv.server.member.states import State
from raftkv.server.peer_calls import known_members
from raftkv.server.repair.rejoin import RejoinRefused
from raftkv.server.repair.status import RepairStatus
from raftkv.server.start.cases import Case
from raftkv.simulation.options import MEMBER_CHANGES, Options
from raftkv.simulation.world.calls import SimulatedCaller
from raftkv.simulation.world.disk import FaultyDisk, PowerCut
from raftkv.simulation.world.hardware import Hardware
from raftkv.simulation.world.host import SimulatedHost
from raftkv.simulation.world.network import SimulatedNetwork
from raftkv.simulation.world.observed_wal import ObservedWal
from raftkv.simulation.world.scheduler import ITERATION_NS, ProcessLoop, Scheduler
from raftkv.simulation.world.transport import Peers, SimulatedTransport
from raftkv.simulation.world.trigger import Trigger
from raftkv.store.engine import Backend, StoreDamaged
from raftkv.store.wal import Wal, WalContents, WalError
from raftkv.store.wal.log import segment_name
from raftkv.testing.checkers.violation import Violation
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.client import CallUrl, PeerClient
from raftkv.transport.peer.connection import Metadata

LOSSES = (Case.LOST, Case.RAN_BEFORE, Case.TOOK_PART)
"""The refusals of a member that has lost its data."""


def _is_intact(disk: FaultyDisk, data_dir: DataDir, backend: Backend) -> bool:
    """Return whether the files of an open store are as it has written them. The check reads a copy of them."""
    copy = disk.copy(data_dir.store)
    try:
        found = Backend(data_dir.store, copy)
        list(found.view().records())
    except StoreDamaged:
        return False
    return found.durable.manifest == backend.durable.manifest and backend.damage is None


class RepairObserver(Protocol):
    """Judges the repairs that the machines report."""

    def repaired(self, member: NodeId, disk: FaultyDisk, data_dir: DataDir, before: WalContents) -> None:
        """Check a completed repair, and raise `Violation` if it has lost something.

        Args:
            disk: the disk of the repaired member's machine.
            before: the contents of that member's log when the repair began.
        """

    def quarantined(self, disk: FaultyDisk, directory: str, files: dict[str, bytes]) -> None:
        """Record that these files, by their former paths, have been moved to a directory because they differed."""


class MachineOwner(Peers, Protocol):
    """What a machine needs of its cluster: it finds other members there, and reports what its process does."""

    @property
    def replaced(self) -> Collection[NodeId]:
        """Members that have been replaced."""

    @property
    def repair_checks(self) -> RepairObserver:
        """The checks of all repairs."""

    def at(self, url: str) -> int | None:
        """Return the number of the machine at a peer URL."""

    def urls(self) -> list[str]:
        """Return the peer URLs of the machines in service."""

    def is_rolled_back(self, number: int) -> bool:
        """Return whether a machine has an older copy of its volume, and its member has not noticed that."""

    def flags(self, machine: Machine) -> Config:
        """Return the settings with which the next process of a machine starts."""

    def caller(self, endpoint: int, loop: ProcessLoop) -> SimulatedCaller:
        """Return access to the network for calls from `loop`."""

    def open_bucket(self, url: str) -> Bucket:
        """Return the archive at a URL."""

    def kill_and_restart(self, number: int, seconds: float) -> None:
        """Cut the power of a machine, and start it again after a delay."""

    def member_started(self, process: Process) -> None:
        """Begin to observe the replica of a process, which has not applied anything yet."""

    def member_left(self, process: Process, state: State, cause: BaseException) -> None:
        """Record that a member begins to repair its store, or to rejoin."""

    def member_stopped(self, number: int, reason: str, error: BaseException | None) -> None:
        """Record that a member has stopped by itself, or has refused to start."""

    def message_accepted(self, process: Process, message: Message) -> None:
        """Record that a message is about to reach the replica of a process."""

    def after_iteration(self, process: Process) -> None:
        """Check a process after an iteration of its event loop."""

    def fail(self, problem: str) -> None:
        """End the run with a violation."""


class Machine(Hardware):
    """A computer that runs at most one process of its member at a time, and what survives the processes."""

    def __init__(
        self,
        number: int,
        config: Config,
        options: Options,
        scheduler: Scheduler,
        network: SimulatedNetwork,
        owner: MachineOwner,
    ) -> None:
        """Create a machine with an empty disk and no process.

        Args:
            number: the machine's index in its cluster, and its endpoint in the network.
            config: the member's initial settings.
            options: the seed and the limits of the run.
            owner: the cluster, to which the machine reports what its processes do.
        """
        super().__init__(
            number, DataDir(config.data_dir), options, scheduler, lambda: owner.kill_and_restart(number, 0.5)
        )
        self.config = config
        self.url = config.initial_advertise_peer_urls[0]
        """The only address at which other members reach this one."""
        self.network = network
        self.owner = owner
        self.running: Process | None = None
        """The current process, even while it starts, repairs or rejoins; None if there is none."""
        self.process: Process | None = None
        """The current process if it has a replica; otherwise None."""
        self.rejoining = False
        """Whether the member has to rejoin or has begun to, and has not run a replica since."""
        self.rolled_back: NodeId = 0
        """The member ID on a rolled-back volume, until the member notices the rollback; otherwise 0.

        While this is set, the member's Raft messages are dropped.
        """
        self.condemned: set[tuple[FaultyDisk, NodeId]] = set()
        """Volume and member ID of each rollback that the member has noticed. No replica may run on these again."""
        self.iteration_ns = ITERATION_NS
        self.lives = 0
        """Number of processes started so far."""
        self.starts = 0
        """Number of replicas started so far."""
        self.states: set[State] = set()
        """The states that its processes have been in."""
        self.jobs: Counter[str] = Counter()
        """Number of jobs, by the name of their thread."""
        self.on_store_job: Trigger[Process] = Trigger()
        """Fires when a thread begins to flush, to rewrite a segment or to transfer a snapshot."""
        self.needs_repair = False
        """Whether the store may have damage that the simulation does not undo."""
        self.on_repair_job: Trigger[Process] = Trigger()
        """Fires when a thread begins a step of a repair."""
        self.known_peers: dict[NodeId, set[NodeId]] = {}
        """For each ID that the member has had: the senders of the messages that it has accepted."""
        self.snapshots = 0
        """Number of snapshots received completely."""
        self.on_snapshot_received: Trigger[Process] = Trigger()
        """Fires when a snapshot is complete and about to be installed."""

    def start(self) -> None:
        """Start a process, unless one runs.

        On return, the process has a replica, unless it has refused to start or is waiting for other members: for a
        first start, a repair or a rejoin.
        """
        if self.running is None:
            self.lives += 1
            self.running = Process(self)
            self.states.add(self.running.state)
            self.running.start()

    def replica_started(self, process: Process) -> None:
        """Record that the process has opened its data."""
        self.flipped, self.rejoining = None, False
        self.starts += 1
        self.process = process
        self.is_sound()
        member = process.identity.member_id
        if not process.replica.node.recovering:
            # Not every torn write shows. Forget this one, so that it does not excuse a later recovery.
            self.disk.torn_log = False
        elif not self.disk.torn_log:
            self.owner.fail(f"I42: {member:x} is recovering, although no fault has torn or damaged its log")
        if (self.disk, member) in self.condemned:
            self.owner.fail(f"I44: {member:x} runs again, although it has noticed that its data was rolled back")
        if member != self.rolled_back:
            self.rolled_back = 0
        if member not in self.owner.replaced and not self.rolled_back:
            self.unmounted = None

    def kill(self, *, power: bool) -> None:
        """Kill the process, if there is one, or cut the power. Jobs in progress may be interrupted halfway."""
        had_replica = self.process is not None
        process, self.process, self.running = self.running, None, None
        if process is not None:
            process.kill(self._interrupt)
            process.server.break_calls(5.0 if power else 0.0)
            if not power and had_replica:
                process.transport.close_streams()
        if power:
            self.disk.crash()
        else:
            self.disk.kill()

    def is_sound(self) -> bool:
        """Return whether the store is free of lasting damage, and clear `needs_repair` if it is."""
        if self.needs_repair and self.process is not None and not self.repairs:
            self.needs_repair = not _is_intact(self.disk, self.data_dir, self.process.replica.state.store.backend)
        return not self.needs_repair

    def call_url(self, caller: SimulatedCaller) -> CallUrl:
        """Return the function that calls the peer port at a URL, from `caller`."""

        async def call(url: str, path: str, request: bytes, metadata: Metadata = (), *, timeout: float) -> bytes:
            target = self.owner.at(url)
            if target is None:
                raise ConnectionError(f"no machine is at {url}")
            if path == rpcs.VOTE.path and (self.rolled_back or self.owner.is_rolled_back(target)):
                raise ConnectionError("this call carries Raft messages, which are lost during an unnoticed rollback")
            return await caller.call(target, path, [request], timeout, port="peer", metadata=metadata)

        return call

    def remount(self) -> None:
        """Undo `mount`, which also ends a rollback."""
        super().remount()
        self.rolled_back = 0

    def snapshot_received(self, process: Process) -> None:
        """Record that the process has received a snapshot completely."""
        self.snapshots += 1
        self.on_snapshot_received.fire(process)

    def move(self, url: str) -> None:
        """Change the address at which other members reach this one."""
        self.url = url

    def restore_bit(self) -> None:
        """Undo `flip_bit`, unless a process has started despite it."""
        flipped, self.flipped = self.flipped, None
        if self.process is None and flipped is not None:
            flipped()

    def explains(self, error: BaseException | None) -> bool:
        """Return whether a fault of this machine's disk justifies a stop, or a refusal to start, with this error."""
        store = self.data_dir.store
        case = error.case if isinstance(error, Refused) else None
        if isinstance(error, RejoinRefused) or case in (Case.NO_PEERS, Case.UNREACHABLE, Case.OTHER_MEMBERS):
            # A refusal is always allowed, because the membership may have changed since the process got its flags. The
            # final checks notice a member that never joins.
            return True
        if (isinstance(error, (DataLost, LostEntries)) or case in LOSSES) and (
            self.unmounted is not None or self.rejoining
        ):
            return True
        if (
            self.process is None
            and self.needs_repair
            and (isinstance(error, StoreDamaged) or case is Case.DAMAGED_ALONE)
        ):
            return True
        if isinstance(error, StartError) and f"{segment_name(0)}.tmp: no space" in str(error) and not self.disk.failed:
            # A new log checks the free space first, so no operation has failed.
            return self.disk.free_bytes(self.data_dir.wal) < self.options.segment_bytes
        if self.process is None:
            faulty = self.disk.failed or self.flipped is not None or (bool(self.repairs) and store in str(error))
            return faulty and isinstance(error, (StartError, StoreDamaged, WalError))
        if isinstance(error, StoreDamaged):
            return error.path in self.disk.damaged
        # ENOSPC in the store justifies no failure: a member must survive a full disk as long as it can write its log.
        return isinstance(error, (OSError, WalError)) and any(
            failure.errno != errno.ENOSPC or os.path.dirname(failure.filename) != store
            for failure in self.disk.failures
        )

    def calm(self) -> None:
        """End all faults of the disk and the processor, except a flipped bit."""
        super().calm()
        self.on_store_job.disarm()
        self.on_repair_job.disarm()
        self.on_snapshot_received.disarm()
        self.set_iteration_ns(ITERATION_NS)

    def set_iteration_ns(self, iteration_ns: int) -> None:
        """Set the duration of an event loop iteration."""
        self.iteration_ns = iteration_ns
        if self.running is not None:
            self.running.loop.set_iteration_ns(iteration_ns)


class Process(SimulatedHost):
    """One process of a member: it runs a `MemberLifecycle` and implements `Host`, where those methods are documented.

    `identity`, `replica`, `wal` and `transport` are those of its newest replica.
    """

    def __init__(self, machine: Machine) -> None:
        owner, options = machine.owner, machine.options
        self.machine = machine
        self.number = machine.number
        self._owner = owner
        self.rng = random.Random(f"{machine.rng.getrandbits(64)}")
        loop = ProcessLoop(
            machine.scheduler,
            self.number,
            rate=options.rates[self.number % options.nodes],
            offset=options.offsets[self.number % options.nodes],
            iteration_ns=machine.iteration_ns,
            on_error=lambda problem: owner.fail(f"member {self.number}: {problem}"),
            after_iteration=self._after_iteration,
        )
        super().__init__(machine, loop, owner.flags(machine), self._job_began)
        self._caller = owner.caller(self.number, self.loop)
        self.booting = True
        """Whether `start` has not returned yet."""
        self.has_chosen_to_leave = False
        """Whether the replica stops voluntarily for a repair: its store is damaged, but it could keep serving."""
        self._repairing: tuple[int, WalContents] | None = None
        """The number of repairs, and the contents of the log, when the last attempt at a repair began."""

        self._repairs = RepairStatus()
        self._current.subscribe(self._state_changed)
        self._lifecycle = MemberLifecycle(
            self._config, self, self._scope, self._peer_port, self._current, self._repairs
        )

    # Control and observation by the simulation

    def start(self) -> None:
        """Run the lifecycle until it has a replica, or has to wait."""
        self._tasks = [self.loop.create_task(work) for work in (self._live(), self._stop_when_removed())]
        for task in self._tasks:
            task.add_done_callback(lambda done: done.result())
        self.loop.settle(self._serving.is_set)
        self.booting = False

    async def save_timers(self) -> None:
        """Take the first step of an orderly stop."""
        await self._lifecycle.save_timers()

    async def _live(self) -> None:
        await self._lifecycle.live()

    async def _stop_when_removed(self) -> None:
        await self._lifecycle.removed.wait()
        self.stopped("it was removed")

    def stopped(self, reason: str, error: BaseException | None = None) -> None:
        """Report that this process stops by itself."""
        self._owner.member_stopped(self.number, reason, error)

    def known_members(self) -> peer_pb2.KnownMembers:
        """Return the members as this one describes them to a member that joins."""
        return known_members(self.replica)

    def _job_began(self, thread: str) -> None:
        self.machine.jobs[thread] += 1
        if thread in ("flush", "background", "reclaim"):
            self.machine.on_store_job.fire(self)
        elif self.state is State.REPAIRING:
            self.machine.on_repair_job.fire(self)

    def waits_with_old_url(self) -> bool:
        """Return whether the member waits to join or rejoin, and a restart would give it another peer URL."""
        urls = self.machine.owner.flags(self.machine).initial_advertise_peer_urls
        return self.state in (State.WAITING, State.REJOINING) and urls != self._config.initial_advertise_peer_urls

    def _after_iteration(self) -> None:
        if self is self.machine.process:
            self._owner.after_iteration(self)

    def _state_changed(self) -> None:
        machine, state, cause = self.machine, self._current.state, self._current.cause
        machine.states.add(state)
        if cause is None or self.loop.dead:
            return
        # A power cut can also end the lifecycle of a healthy replica.
        has_failed = self is machine.process and self.replica.fail_stop.failed.done()
        if has_failed and isinstance(self.replica.fail_stop.failed.result(), LostEntries):
            machine.rolled_back = 0
            machine.condemned.add((machine.disk, self.identity.member_id))
        if isinstance(cause, PowerCut):
            self._owner.kill_and_restart(self.number, 0.5)
        elif state is State.STOPPED:
            self.stopped(repr(cause) if self is machine.process else f"refused to start: {cause}", cause)
        else:
            self._owner.member_left(self, state, cause)
            machine.process = None

    def _outage_changed(self, outage: Outage | None) -> None:
        self.has_chosen_to_leave = outage is Outage.DAMAGED and not self.replica.fail_stop.stopped

    def _accepted(self, message: Message) -> None:
        if not self.machine.rolled_back:
            self.machine.known_peers.setdefault(message.to, set()).add(message.sender)
            self._owner.message_accepted(self, message)

    def _check_known_peers(self, membership: Membership, contents: WalContents) -> None:
        """Check that the file `known-peers` has every current member whose messages were ever accepted (I37)."""
        machine, member = self.machine, self.identity.member_id
        if contents.hard_state.term and not machine.rolled_back:
            known = KnownPeers(machine.disk.copy(machine.data_dir.path), machine.data_dir.path)
            for peer in sorted(machine.known_peers.get(member, set()) & membership.peers.keys()):
                if peer not in known:
                    self._owner.fail(f"I37: {member:x} has forgotten its known peer {peer:x}")

    def _check_repair(self) -> None:
        """Check that no repair since the last call has lost an applied entry, a term or a vote (I34)."""
        repairing, self._repairing, machine = self._repairing, None, self.machine
        if repairing is None:
            return
        repairs, log = repairing
        if repairs != self._repairs.repairs:
            member = Identity.decode(log.identity).member_id
            try:
                self._owner.repair_checks.repaired(member, machine.disk, machine.data_dir, log)
            except Violation as violation:
                self._owner.fail(str(violation))

    # The host

    async def blocking[T](self, work: Callable[[], T]) -> T:
        machine, store = self.machine, self.machine.data_dir.store
        differing = None
        if markers.DIFFERS in machine.disk.list(store):
            # Undo temporary damage now. At the end of its fault, that would change files that are already quarantined.
            machine.repair_store()
            differing = machine.disk.synced_files(store)
        self._check_repair()
        try:
            result = work()
        except PowerCut:
            self._owner.kill_and_restart(self.number, 0.5)
            # Wait forever instead of raising: nothing may run in a dead process, not even exception handlers.
            await self.loop.create_future()
        if differing is not None and markers.DIFFERS not in machine.disk.list(store):
            quarantined = Quarantine(machine.disk, machine.data_dir.path).directories(DIFFERED)[-1]
            self._owner.repair_checks.quarantined(machine.disk, quarantined, differing)
        return result

    def repair_thread(self) -> Blocking:
        if self.state is State.REPAIRING:
            wal = self.machine.data_dir.wal
            _, contents = Wal.open(self.machine.disk.copy(wal), wal)
            self._repairing = self._repairs.repairs, contents
        return self._threads[-1].run

    def open_bucket(self, url: str) -> Bucket:
        return self._owner.open_bucket(url)

    def caller(self) -> CallUrl:
        return self.machine.call_url(self._caller)

    def assemble(self, data: OpenData) -> tuple[Replica, Network]:
        identity, contents, membership = data.identity, data.contents, data.membership
        config, drawn = self._config, self.machine.options
        self.identity = identity
        self.wal = ObservedWal(data.wal, contents, self.machine.disk)
        self.transport = SimulatedTransport(
            self.number,
            identity.authenticator(membership),
            self._caller,
            self._owner,
            on_wire=drawn.on_wire,
            connects=MEMBER_CHANGES in drawn.faults or config.auto_rejoin,
            on_accepted=self._accepted,
        )
        options = replace(
            replica_options(config),
            apply_budget=drawn.apply_budget,
            read_budget=drawn.large_keys,
            watch_budget=drawn.large_keys,
            max_pending_bytes=drawn.pending_bytes,
        )
        raft_config = RaftConfig(
            id=identity.member_id,
            random=self.rng,
            election_ticks=options.election_ticks,
            max_message_bytes=drawn.message_bytes,
            max_inflight_messages=drawn.inflight_messages,
            max_inflight_bytes=drawn.inflight_bytes,
            max_uncommitted_bytes=drawn.uncommitted_bytes,
            max_early_bytes=drawn.early_bytes,
            max_apply_bytes=drawn.message_bytes,
            fetches_entries=drawn.fetches_entries,
        )
        environment = self._environment()
        replica = assemble(identity, self.wal, contents, data.store, membership, environment, options, raft_config)
        self.replica, self.has_chosen_to_leave = replica, False
        replica.components.availability.subscribe(self._outage_changed)
        self._check_known_peers(membership, contents)
        self.machine.replica_started(self)
        self._owner.member_started(self)
        return replica, self.transport

    def _environment(self) -> Environment:
        wal_thread, flush_thread, background_thread, reclaim_thread, read_thread, auth_thread = (
            thread.run for thread in self._threads[:-1]
        )
        return Environment(
            send=self._send,
            peers=PeerClient(self.caller(), self.transport.authenticator.metadata, self.transport.url),
            send_snapshot=self.transport.send_snapshot,
            wal_thread=wal_thread,
            flush_thread=flush_thread,
            background_thread=background_thread,
            reclaim_thread=reclaim_thread,
            read_threads=read_thread,
            auth_threads=auth_thread,
            rng=self.rng,
            clock=self.loop.time,
            memory=self.memory,
            scheduler=self.server.ports["client"].load.scheduler,
            volume=self.volume,
            is_connected=self.transport.is_connected,
            set_addresses=self.transport.set_addresses,
            on_snapshot_received=partial(self.machine.snapshot_received, self),
        )

    def _send(self, messages: Sequence[Message]) -> None:
        if not self.machine.rolled_back:
            self.transport.send(messages)
