"""A whole cluster in virtual time: its machines, the network between them, and the checks after every event."""

import contextlib
import random
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from raftkv.backup.archive import ArchiveError, Bucket
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft import ConfState, Message, NodeId, RaftNode, Role
from raftkv.replica.runtime.failures import Removed, StateDiffers
from raftkv.replica.state.changes import EntryChanges
from raftkv.server.config import Config
from raftkv.server.datadir import known_peers
from raftkv.server.datadir.identity import DataLost, member_id
from raftkv.server.member.starter import Refused
from raftkv.server.member.states import State
from raftkv.server.start.cases import Case
from raftkv.simulation.invariants.copies import lost_change
from raftkv.simulation.invariants.repairs import RepairChecks
from raftkv.simulation.invariants.replacements import ReplacementCheck
from raftkv.simulation.invariants.safety import VOTES, Invariants
from raftkv.simulation.options import BACKUP, REJOINS, Options
from raftkv.simulation.world.archivers import Archivers
from raftkv.simulation.world.calls import SimulatedCaller
from raftkv.simulation.world.disk import PowerCut
from raftkv.simulation.world.machine import LOSSES, Machine, Process
from raftkv.simulation.world.network import SimulatedNetwork
from raftkv.simulation.world.scheduler import SECOND, ProcessLoop, Scheduler
from raftkv.simulation.world.sockets import Server
from raftkv.simulation.world.transport import SimulatedTransport
from raftkv.simulation.world.trigger import Trigger
from raftkv.store.wal import RefusedLog, Wal
from raftkv.testing.checkers.violation import Violation

CLIENTS = 1000
"""Number of the event loop that all clients share. Their endpoints are negative."""
RESTART_SECONDS = 1.0
"""Delay before a member that has stopped by itself is restarted, as a service manager would do."""


class SimulatedCluster:
    """Machines 0 to n-1 and what connects them. The first violation ends the run."""

    def __init__(self, options: Options, trace: Callable[[Message], None] | None = None) -> None:
        """`trace` is called for every Raft message."""
        self.options = options
        self.scheduler = Scheduler()
        self.audits: dict[Process, Callable[[], None]] = {}
        """Further checks that run after each iteration of a process, and may raise `Violation`."""
        self.violation = ""
        self.network = SimulatedNetwork(self.scheduler, random.Random(f"{options.seed}/network"), options.conditions)
        self.invariants = Invariants(self.scheduler)
        self.repair_checks = RepairChecks()
        self._replacements: dict[Process, ReplacementCheck] = {}
        self.archivers: Archivers | None = None
        if BACKUP in options.faults:
            self.archivers = Archivers(options.seed, self.scheduler, self.invariants.committed_at, self.fail)
        self._trace = trace
        self.on_message: Trigger[Message] = Trigger()
        """Fires for every Raft message."""
        self.on_vote: Trigger[int] = Trigger()
        """Fires with the number of a member that sends its vote or requests one."""
        self.on_replica: Trigger[int] = Trigger()
        """Fires with the number of a member that has opened its data, after a start or a repair."""
        self.on_paused_entry: Trigger[Process] = Trigger()
        """Fires when an event loop iteration ends in the middle of an entry."""
        self.on_lost_change: Trigger[list[Process]] = Trigger()
        """Fires with the members that are about to be stopped because of `lost_change`."""
        self.paused_entries = self.paused_notifications = 0
        """Number of iterations that ended with an entry half applied, and with watchers still to be notified."""

        self._dead: list[Process] = []
        self.lost_tails = 0
        """Number of times that a fault has damaged the end of a log."""
        self.lost_change = 0
        """Index of a committed membership change that a new leader lacks because all its voters lost it; 0: none."""
        self.leader_without_change: NodeId | None = None
        """That leader."""
        self._judged: set[tuple[int, NodeId]] = set()
        """Term and ID of the leaders that have already been checked for a lost change."""
        self.stops = 0
        """Number of members that stopped by themselves, as they must when their disk fails."""
        self.client_loop = ProcessLoop(
            self.scheduler, CLIENTS, iteration_ns=0, on_error=lambda problem: self.fail(f"{problem}, at a client")
        )
        cluster = [(f"m{number}", (f"http://m{number}:2380",)) for number in range(options.nodes)]
        configs = [self._config(number, urls, cluster) for number, (_, urls) in enumerate(cluster)]
        self.machines = [self._machine(number, config) for number, config in enumerate(configs)]
        self.members: dict[NodeId, int] = {
            member_id(config.initial_advertise_peer_urls, config.initial_cluster_token): number
            for number, config in enumerate(configs)
        }
        """Machine number of each member."""
        self._listed_at = 0
        self._listed_urls = {
            member: configs[number].initial_advertise_peer_urls for member, number in self.members.items()
        }
        """The newest member list that any member has applied: its log index, and the URLs of each member."""
        self.replaced: set[NodeId] = set()
        """Members that have been replaced. The new member has the same machine."""
        self.in_service = list(range(options.nodes))
        """Numbers of the machines whose members are not known to be removed."""

    def _machine(self, number: int, config: Config) -> Machine:
        return Machine(number, config, self.options, self.scheduler, self.network, self)

    def _config(
        self, number: int, urls: Sequence[str], cluster: Sequence[tuple[str, Sequence[str]]], state: str = "new"
    ) -> Config:
        options = self.options
        return Config(
            name=f"m{number}",
            data_dir=f"/simulation/m{number}",
            initial_advertise_peer_urls=tuple(urls),
            initial_cluster=tuple((name, tuple(urls)) for name, urls in cluster),
            initial_cluster_state=state,
            initial_cluster_token="simulation",
            heartbeat_interval_ms=options.heartbeat_ms,
            election_timeout_ms=options.heartbeat_ms * options.election_ticks,
            auto_rejoin=bool(REJOINS & options.faults),
            initial_corrupt_check=options.repairs,
            corrupt_check_time_seconds=options.check_seconds if options.repairs else 0.0,
            scrub_interval_seconds=options.scan_seconds if options.repairs else 0.0,
            watch_progress_notify_interval_seconds=5.0,
            snapshot_count=options.snapshot_count,
            snapshot_catchup_entries=options.catch_up_entries,
        )

    def needs_machine(self, member: rpc_pb2.Member) -> bool:
        """Return whether a listed member should get a machine.

        An old list may name a removed member whose URL now belongs to another. Two machines cannot have one address.
        """
        is_reused = any(urls == tuple(member.peerURLs) for one, urls in self._listed_urls.items() if one != member.ID)
        return self.awaits_machine(member.ID) and not (is_reused and member.ID in self.invariants.removed)

    def join(self, member: NodeId, known: peer_pb2.KnownMembers) -> int:
        """Start a new machine for an added member and return its number. An existing member provides `known`."""
        number = len(self.machines)
        urls = next(one.peerURLs for one in known.members if member == one.ID)
        config = self._config(number, urls, [(f"m{number}", urls)], "existing")
        self.machines.append(self._machine(number, config))
        self.members[member] = number
        self.in_service.append(number)
        # Start the machine in a separate event, because the caller may be in the middle of a loop iteration.
        self.scheduler.after(0.0, self.start, number)
        return number

    def flags(self, machine: Machine) -> Config:
        """Return the settings of a machine as a careful operator keeps them, with the current members.

        The flags of an initial member stay as they were for as long as that is safe (docs/design.md#wiped-members).
        """
        config = machine.config
        if config.initial_cluster_state == "new":
            others = [other for other in self.machines if other is not machine]
            remembered = any(other.known_peers and other.unmounted is None for other in others)
            # With --auto-rejoin, the cluster recognizes a member without data by its URL, which must then be current.
            outdated = config.auto_rejoin and machine.url not in config.initial_advertise_peer_urls
            first_start = not (machine.starts or outdated)
            if first_start or not self.invariants.elections or (remembered and not self._listed_at):
                return config
        listed = {f"m{self.members.get(one, one)}": urls for one, urls in self._listed_urls.items()}
        return replace(
            config,
            initial_advertise_peer_urls=(machine.url,),
            initial_cluster=tuple((listed | {config.name: (machine.url,)}).items()),
            initial_cluster_state="existing",
        )

    # Lookups

    def any_member(self, rng: random.Random) -> int:
        """Draw the number of a member in service."""
        return self.in_service[rng.randrange(len(self.in_service))]

    def awaits_machine(self, member: NodeId) -> bool:
        """Return whether a member was added, but has no machine yet."""
        return member not in self.members

    def listening(self, member: NodeId, urls: Sequence[str]) -> int | None:
        """Return the machine number of a member, if it is at one of these URLs."""
        number = self.members.get(member)
        return number if number is not None and self.machines[number].url in urls else None

    def at(self, url: str) -> int | None:
        """Return the number of the newest machine at a peer URL."""
        return next((machine.number for machine in reversed(self.machines) if machine.url == url), None)

    def urls(self) -> list[str]:
        """Return the peer URLs of the machines in service."""
        return [self.machines[number].url for number in self.in_service]

    def machine_of(self, member: NodeId) -> Machine | None:
        """Return the machine of a member, if it has one."""
        return self.machines[self.members[member]] if member in self.members else None

    def process(self, number: int) -> Process | None:
        """Return the process that runs a replica on a machine."""
        return self.machines[number].process

    def transport(self, number: int) -> SimulatedTransport | None:
        """Return the transport of the process that runs a replica on a machine."""
        process = self.machines[number].process
        return None if process is None else process.transport

    def processes(self) -> list[Process]:
        """Return all processes that run a replica."""
        return [machine.process for machine in self.machines if machine.process is not None]

    def serving(self) -> list[Process]:
        """Return the processes whose members are not known to be removed."""
        removed = self.invariants.removed
        return [process for process in self.processes() if process.replica.node.id not in removed]

    def caller(self, endpoint: int, loop: ProcessLoop | None = None) -> SimulatedCaller:
        """Return access to the network for calls from `loop`, by default that of the clients."""
        return SimulatedCaller(self.network, self._server, endpoint, loop or self.client_loop)

    def _server(self, number: int) -> Server | None:
        process = self.machines[number].running
        return None if process is None else process.server

    def repairing(self, number: int) -> bool:
        """Return whether the process on a machine is repairing its store."""
        process = self.machines[number].running
        return process is not None and process.state is State.REPAIRING

    def is_rolled_back(self, number: int) -> bool:
        """Return whether a machine has an older copy of its volume, and its member has not noticed that."""
        return bool(self.machines[number].rolled_back)

    def without_replica(self, number: int) -> bool:
        """Return whether a process runs on a machine, but has no replica."""
        machine = self.machines[number]
        return machine.process is None and machine.running is not None

    def unsound(self) -> list[int]:
        """Return the numbers of the machines in service that need a repair.

        Their store has lasting damage, or the mark with which a fault makes a state differ (`invariants.repairs`).
        """
        current = {number: member for member, number in self.members.items()}
        marks = self.repair_checks.marks
        return [one for one in self.in_service if not self.machines[one].is_sound() or marks.get(current[one])]

    def configurations(self) -> list[ConfState]:
        """Return the configurations that may be in force: the newest, and those that its voters still use."""
        newest, nodes = self.repair_checks.conf_state, [process.replica.node for process in self.serving()]
        return [newest, *(node.conf_state for node in nodes if node.id in newest.voters)]

    def _too_few_agree(self) -> bool:
        """Return whether lasting faults leave no majority that could answer with the right hash."""
        unsound, marks = self.unsound(), self.repair_checks.marks
        absent = {
            member
            for member, number in self.members.items()
            if number in unsound and (marks.get(member) or self.process(number) is None)
        }
        return not all(one.has_quorum({*one.voters} - absent) for one in self.configurations())

    def leader(self) -> Process | None:
        """Return the member that considers itself leader in the highest term."""
        leading = [process for process in self.processes() if process.replica.node.role is Role.LEADER]
        return max(leading, key=lambda process: process.replica.node.term, default=None)

    # Starting and stopping members, and running the cluster

    def start(self, number: int) -> None:
        """Start a process on a machine that has none, as `Machine.start` does."""
        if not self.lost_change:
            self.machines[number].start()

    def kill(self, number: int, *, power: bool) -> None:
        """Kill the process on a machine, if there is one, or cut the power of the machine.

        Jobs in progress may be interrupted halfway.
        """
        machine = self.machines[number]
        if machine.running is not None:
            # Keep a reference to the process, because freeing its coroutines would run their `finally` blocks.
            self._dead.append(machine.running)
        if machine.process is not None:
            self.invariants.died(machine.process.replica.node.id)
        machine.kill(power=power)

    def open_bucket(self, url: str) -> Bucket:
        """Raise ArchiveError: this cluster has a single history, so its members never restore."""
        raise ArchiveError(f"there is no archive at {url}")

    def kill_and_restart(self, number: int, seconds: float) -> None:
        """Cut the power of a machine, and start it again after a delay."""
        self.kill(number, power=True)
        self.scheduler.after(seconds, self.start, number)

    def member_started(self, process: Process) -> None:
        """Check a replica that has just opened its data, and attach the observers and the archiver."""
        try:
            self.invariants.started(process)
        except Violation as violation:
            self.fail(str(violation))
        if process.machine.config.auto_rejoin:
            self._replacements[process] = ReplacementCheck(process.replica)
        if self.options.compares_changes:
            process.replica.state.subscribe(partial(self._entry_applied, process))
        if self.archivers is not None:
            self.archivers.attach(process)
        self.on_replica.fire(process.number)

    def _entry_applied(self, process: Process, changes: EntryChanges) -> None:
        try:
            self.invariants.check_changes(process.replica.node.id, changes)
        except Violation as violation:
            self.fail(str(violation))

    def member_left(self, process: Process, state: State, cause: BaseException) -> None:
        """Record that a member begins to repair its store or to rejoin, which only a fault may cause."""
        machine, checks, had_replica = process.machine, self.repair_checks, process is process.machine.process
        try:
            if had_replica:
                self.after_iteration(process)
                node = process.replica.node
                self.invariants.died(node.id)
                self.stops += 1
                if isinstance(cause, StateDiffers):
                    checks.differs(node.id)
                elif process.has_chosen_to_leave:
                    checks.leaves(node.id, node.conf_state)
            # A member may have been removed or replaced before its first start, or while it was cut off.
            removed = any(self.members.get(member) == machine.number for member in self.invariants.removed)
            replaced = isinstance(cause, DataLost | Removed) and (not machine.starts or removed)
            if not (replaced or isinstance(cause, StateDiffers) or machine.explains(cause)):
                raise Violation(f"I24: member {machine.number} is {state.value} without a reason: {cause}")
        except Violation as violation:
            self.fail(str(violation))
        if state is State.REPAIRING:
            # A crash in the middle of a repair leaves a store that cannot be opened.
            machine.needs_repair = True
        elif state is State.WAITING and self._is_retired(machine.number):
            # The member would wait to be added again. Its operator stops it.
            self.scheduler.after(0.0, self.member_stopped, machine.number, "it was removed", None)
        elif state is State.REJOINING:
            machine.rejoining = True
            machine.repair_store()

    def _is_retired(self, number: int) -> bool:
        return any(self.members.get(member) == number for member in self.invariants.removed - self.replaced)

    def member_stopped(self, number: int, reason: str, error: BaseException | None) -> None:
        """Record that a member has stopped by itself, which only a removal or a failed disk may cause."""
        machine = self.machines[number]
        if machine.process is not None:
            # Check the member once more, because its last iteration may have applied its own removal.
            self.after_iteration(machine.process)
        lost = isinstance(error, Refused) and error.case in LOSSES
        if self._is_retired(number):
            if number in self.in_service:
                self.in_service.remove(number)
        elif lost and not machine.starts and self.has_lost_a_known_peers_file():
            # This member has never started, but a peer that lost its `known-peers` file must assume that it has. Enable
            # --auto-rejoin, as the error advises the operator.
            machine.config = replace(machine.config, auto_rejoin=True)
            self.scheduler.after(RESTART_SECONDS, self.start, number)
        elif isinstance(error, Refused) and error.case is Case.LOST_WRITES and self.lost_tails and not machine.flipped:
            self.scheduler.after(RESTART_SECONDS, self._accept_loss, machine)
        elif not machine.explains(error) and not self._allows_another_repair(machine, error):
            self.fail(f"I24: member {number} stopped by itself: {reason}")
        elif machine.running is not None and not (machine.running.booting and machine.explains(error)):
            # A member that a fault keeps from booting is restarted when that fault ends. Restart all others here.
            self.scheduler.after(RESTART_SECONDS, self.start, number)
        self.stops += 1
        self.kill(number, power=False)

    def _accept_loss(self, machine: Machine) -> None:
        """Drop the lost end of a sole voter's log, and start the member, as its operator would."""
        if machine.running is None:
            with contextlib.suppress(PowerCut, RefusedLog, OSError):
                wal, _ = Wal.open(machine.disk, machine.data_dir.wal)
                wal.repair()
            machine.disk.kill()
            self.start(machine.number)

    def has_lost_a_known_peers_file(self) -> bool:
        """Return whether a fault has ever made the file `known-peers` of a machine unreadable."""
        return any(one.names_damage(f"{one.data_dir.path}/{known_peers.FILE} ") for one in self.machines)

    def _allows_another_repair(self, machine: Machine, error: BaseException | None) -> bool:
        """Clear the quarantine of a member that stopped because its state differed twice, as its operator would.

        Return whether that was the reason for the stop.
        """
        try:
            differed = "differed from a majority again" in str(error)
            return differed and self.repair_checks.clear_differed(machine.disk, machine.data_dir)
        except Violation as violation:
            self.fail(str(violation))
            return True

    def run_for(self, seconds: float) -> None:
        """Let virtual time pass.

        Raises:
            Violation: the cluster has broken an invariant.
        """
        self.scheduler.run(self.scheduler.now + int(seconds * SECOND))
        if self.violation:
            raise Violation(self.violation)

    def run_until(self, done: Callable[[], bool], seconds: float, step: float = 0.1) -> bool:
        """Let time pass until `done()` is true, for at most `seconds`. Return whether it became true.

        Raises:
            Violation: the cluster has broken an invariant.
        """
        until = self.scheduler.now + int(seconds * SECOND)
        while not done():
            if self.scheduler.now >= until:
                return False
            self.run_for(step)
        return True

    def close(self) -> None:
        """Kill everything."""
        for machine in self.machines:
            if machine.running is not None:
                machine.running.kill()
        self.client_loop.kill()

    # Checks

    def fail(self, problem: str) -> None:
        """End the run with a violation, unless there was one before."""
        self.violation = self.violation or problem
        self.scheduler.stop()

    def after_iteration(self, process: Process) -> None:
        """Check a process after an iteration of its event loop."""
        if process.machine.rolled_back:
            # Skip a rolled-back member. Its old log would violate the invariants, but cannot affect other members,
            # because its messages are dropped.
            return
        if self.lost_tails and self._has_lost_change(process.replica.node):
            self.scheduler.after(0.0, self._stop_all)
            return
        membership = process.replica.state.membership
        if membership.changed_at > self._listed_at:
            self._listed_at = membership.changed_at
            self._listed_urls = {one.ID: tuple(one.peerURLs) for one in membership.members}
        try:
            if process in self.audits:
                self.audits[process]()
            if process in self._replacements:
                self._replacements[process].check()
            for heir in membership.lineages.values():
                self.members.setdefault(heir.member, self.members[heir.predecessors[0]])
                self.replaced.update(heir.predecessors)
            self.invariants.check(process)
            self.repair_checks.observe(process.replica, self._too_few_agree)
        except Violation as violation:
            self.fail(str(violation))
        self.paused_notifications += process.replica.components.watches.busy
        if process.replica.state.applying:
            self.paused_entries += 1
            self.on_paused_entry.fire(process)

    def _stop_all(self) -> None:
        """Kill all members, because no guarantee holds after a lost membership change.

        The run then ends with the checks of what happened before.
        """
        for machine in self.machines:
            machine.calm()
        try:
            self.on_lost_change.fire(self.serving())
        except Violation as violation:
            self.fail(str(violation))
        for machine in self.machines:
            self.kill(machine.number, power=False)

    def _has_lost_change(self, node: RaftNode) -> bool:
        if not self.lost_change and node.role is Role.LEADER and (node.term, node.id) not in self._judged:
            self._judged.add((node.term, node.id))
            self.lost_change = lost_change(node, self.invariants, self.machine_of)
            self.leader_without_change = node.id if self.lost_change else None
        return bool(self.lost_change)

    def message_accepted(self, process: Process, message: Message) -> None:
        """Record that a Raft message is about to reach the replica of a process."""
        self.invariants.accepted(message)
        if process in self._replacements:
            self._replacements[process].received(message)

    def message_sent(self, message: Message) -> None:
        """Check a Raft message, and pass it to faults and to the trace."""
        try:
            self.invariants.sent(message)
        except Violation as violation:
            self.fail(str(violation))
        if isinstance(message, VOTES) and not message.pre_vote:
            self.on_vote.fire(self.members[message.sender])
        self.on_message.fire(message)
        if self._trace is not None:
            self._trace(message)
