"""One member in the simulation: a machine with a disk, and the processes that run on it one after another.

A process is assembled exactly as `raftkv` assembles it (`raftkv.member.assembly`), with simulated ports. Work that
belongs in a thread is an event that takes some time, and the process may die in the middle of it.

The log and the store are on the simulated disk, which loses unsynced data.
"""

import asyncio
import errno
import os
import random
from collections import Counter, deque
from collections.abc import Callable, Collection, Coroutine
from dataclasses import replace
from functools import partial
from typing import Any, Protocol

from raftkv.api.peer_calls import peer_methods, repair_methods
from raftkv.api.services import client_methods
from raftkv.checkers.violation import Violation
from raftkv.config import Config, StartError
from raftkv.member.assembly import (
    REJOIN,
    answer_rejoin,
    assemble,
    known_members,
    publish,
    replica_options,
    watch_for_damage,
)
from raftkv.member.contacts import CallUrl
from raftkv.member.data_dir import DataDir
from raftkv.member.first_start import (
    DamagedStore,
    bootstrap,
    check_store_follows,
    continue_from_store,
    open_log,
    open_store,
)
from raftkv.member.identity import DataLost, Identity, first_members
from raftkv.member.join import MEMBERS, check_not_removed, joined_identity
from raftkv.member.known_peers import KnownPeers
from raftkv.member.rejoin import Rejoiner, StaysOut, check_not_interrupted, start_anew
from raftkv.member.repair import StoreRepair, keep_differing_store, other_urls
from raftkv.member.volume import DataVolume
from raftkv.mvcc import Store
from raftkv.observe import failpoints
from raftkv.pb import peer_pb2
from raftkv.peer import SNAPSHOT, PeerAuthenticator
from raftkv.peer.connection import Metadata
from raftkv.raft import Config as RaftConfig
from raftkv.raft import Message, NodeId
from raftkv.replica.background import Done, Work, in_thread
from raftkv.replica.failures import StateDiffers
from raftkv.replica.membership import Membership
from raftkv.replica.ports import Ports
from raftkv.replica.vote_exchange import PEER_VOTE
from raftkv.rpc import App, Context, Method, Requests
from raftkv.simulation.calls import Caller, Server
from raftkv.simulation.disk import FaultyDisk, PowerCut
from raftkv.simulation.network import Network
from raftkv.simulation.observed_wal import ObservedWal
from raftkv.simulation.options import MEMBER_CHANGES, Options
from raftkv.simulation.rejoin_checks import ReplacementCheck
from raftkv.simulation.repair_checks import RepairChecks, is_intact
from raftkv.simulation.scheduler import ITERATION_NS, SECOND, ProcessLoop, ScheduledEvent, Scheduler
from raftkv.simulation.transport import Peers, Transport
from raftkv.simulation.trigger import Trigger
from raftkv.steps import SLICE_ITEMS
from raftkv.storage import StoreDamaged
from raftkv.wal import RefusedLog, Wal, WalContents, WalError

SYNC_SECONDS = 0.0008
HELD_SECONDS = 0.02
"""Interval at which a held thread checks whether it may continue."""
THREADS = {"wal": 5, "flush": 12, "background": 12, "reclaim": 5, "read": 1, "auth": 1, "repair": 25}
"""The threads of a process, each with the number of disk operations within which a crash may interrupt its job."""


class Supervisor(Peers, Protocol):
    """What a machine needs of its cluster: it finds other members there, and reports what its process does."""

    @property
    def replaced(self) -> Collection[NodeId]:
        """Members that have been replaced."""

    @property
    def repair_checks(self) -> RepairChecks:
        """The checks of all repairs."""

    def at(self, url: str) -> int | None:
        """Return the number of the machine at a peer URL."""

    def urls(self) -> list[str]:
        """Return the peer URLs of the machines in service."""

    def caller(self, endpoint: int, loop: ProcessLoop) -> Caller:
        """Return access to the network for calls from `loop`."""

    def kill_and_restart(self, number: int, seconds: float) -> None:
        """Cut the power of a machine, and start it again after a delay."""

    def member_started(self, process: "Process") -> None:
        """Begin to observe a process, which has not applied anything yet."""

    def member_stopped(self, number: int, reason: str, error: BaseException | None) -> None:
        """Record that a member has stopped by itself, or has refused to start."""

    def after_iteration(self, process: "Process") -> None:
        """Check a process after an iteration of its event loop."""

    def fail(self, problem: str) -> None:
        """End the run with a violation."""


class SimulatedThread:
    """Runs jobs one after another, each of which takes virtual time."""

    def __init__(self, machine: "Machine", loop: ProcessLoop, name: str, on_job: Callable[[str], None]) -> None:
        """`on_job` is called with `name` whenever a job begins."""
        self._machine = machine
        self._loop = loop
        self.name = name
        self._on_job = on_job
        self.held_until = 0
        """Time (ns) before which no job ends."""
        self.jobs: deque[tuple[Work, Done]] = deque()

    def run(self, work: Work, done: Done) -> None:
        """Run `work` after earlier jobs, and then call `done` in the event loop."""
        self.jobs.append((work, done))
        if len(self.jobs) == 1:
            self._begin()

    def _begin(self) -> None:
        if not self._loop.dead:
            when = self._loop.scheduler.now + int(self._machine.disk_seconds() * SECOND)
            self._loop.scheduler.plan(when, ScheduledEvent(self._loop, self._finish, ()))
            self._on_job(self.name)

    def _finish(self) -> None:
        if self._loop.scheduler.now < self.held_until:
            self._loop.call_later(HELD_SECONDS, self._finish)
            return
        work, done = self.jobs.popleft()
        error: BaseException | None = None
        try:
            work()
        except PowerCut:
            self._machine.supervisor.kill_and_restart(self._machine.number, 0.5)
            return
        except Exception as raised:
            error = raised
        if self.jobs:
            self._begin()
        done(error)


class Machine:
    """A computer that runs at most one process of its member at a time, and what survives the processes."""

    def __init__(
        self,
        number: int,
        config: Config,
        options: Options,
        scheduler: Scheduler,
        network: Network,
        supervisor: Supervisor,
        known: peer_pb2.KnownMembers | None = None,
    ) -> None:
        self.number = number
        self.config = config
        self.data_dir = DataDir(config.data_dir)
        self.url = config.initial_advertise_peer_urls[0]
        """The only address at which other members reach this one."""
        self.options = options
        self.scheduler = scheduler
        self.network = network
        self.supervisor = supervisor
        self.rng = random.Random(f"{options.seed}/machine/{number}")
        self.disk = FaultyDisk(f"{options.seed}/{number}")
        self.disk.cold = self.rng.choice((0.0, 0.3, 1.0))
        self._damaged_before: set[str] = set()
        """Paths that faults have damaged on this machine's earlier volumes."""
        self.process: Process | None = None
        self.rejoining: Process | None = None
        """Instead of `process`: one that has no replica, and asks for a new ID or a new store."""
        self.unmounted: FaultyDisk | None = None
        """The volume with the member's current data, while the machine has another one."""
        self.iteration_ns = ITERATION_NS
        self._sync_seconds = SYNC_SECONDS
        self._stall_until = 0
        self.lives = 0
        """Number of processes started so far."""
        self.starts = 0
        """Number of those that did not refuse to start."""
        self.jobs: Counter[str] = Counter()
        """Number of jobs, by the name of their thread."""
        self.on_store_job: Trigger[Process] = Trigger()
        """Fires when a thread begins to flush, to rewrite a segment or to transfer a snapshot."""
        self.repairs: list[Callable[[], None]] = []
        """Undo the current damage to the store."""
        self.needs_repair = False
        """Whether the store may have damage that the simulation does not undo."""
        self.on_repair_job: Trigger[Process] = Trigger()
        """Fires when a thread begins a step of a repair."""
        self.heard: dict[NodeId, set[NodeId]] = {}
        """For each ID that the member has had: the senders of the messages that it has accepted."""
        self.snapshots = 0
        """Number of snapshots received completely."""
        self.on_snapshot_received: Trigger[Process] = Trigger()
        """Fires when a snapshot is complete and about to be installed."""
        self.flipped: tuple[str, int, int] | None = None
        """Position of a flipped bit in the log, as for `FaultyDisk.flip`."""
        self.known = known
        """For a member that joins a running cluster: the members as an existing one describes them."""

    def start(self, cause: BaseException | None = None) -> None:
        """Start a process, unless one runs. It is ready when this returns, unless it refuses to start, rejoins or
        repairs its store. It does one of the latter if the previous process has stopped for a `cause`."""
        if self.process is None and self.rejoining is None:
            self.lives += 1
            process = Process(self)
            if cause is None:
                process.loop.run_in(self._boot, process)
            else:
                process.loop.run_in(process.rejoin if isinstance(cause, DataLost) else process.repair, cause)

    def _boot(self, process: "Process") -> None:
        if process.start():
            self.flipped = None
            self.starts += 1
            self.process = process
            self.is_sound()
            if process.identity.member_id not in self.supervisor.replaced:
                self.unmounted = None

    def kill(self, *, power: bool) -> None:
        """Kill the process, if there is one, or cut the power. Jobs in progress may be interrupted halfway."""
        had_replica = self.process is not None
        process, self.process, self.rejoining = self.process or self.rejoining, None, None
        if process is not None:
            process.kill(self._interrupt)
            process.server.break_calls(5.0 if power else 0.0)
            if not power and had_replica:
                process.transport.close_streams()
        if power:
            self.disk.crash()
        else:
            self.disk.kill()

    def expect_repair(self) -> None:
        """Record that the store is unusable until a repair has ended."""
        self.needs_repair = True
        self.repair_store()

    def is_sound(self) -> bool:
        """Return whether the store is free of lasting damage, and end `needs_repair` if it is."""
        if self.needs_repair and self.process is not None and not self.repairs:
            self.needs_repair = not is_intact(self.disk, self.data_dir, self.process.replica.state.store.backend)
        return not self.needs_repair

    def call_url(self, caller: Caller) -> CallUrl:
        """Return the function that calls the peer port at a URL, from `caller`."""

        async def call(url: str, path: str, request: bytes, metadata: Metadata = (), *, timeout: float) -> bytes:
            target = self.supervisor.at(url)
            if target is None:
                raise ConnectionError(f"no machine is at {url}")
            return await caller.call(target, path, [request], timeout, port="peer", metadata=metadata)

        return call

    def volume(self) -> DataVolume | None:
        """Return the disk as `Ports.volume` and as the volume of a repair."""
        reserve = self.options.reserve_bytes
        return None if reserve is None else DataVolume(self.disk, self.data_dir.path, reserve)

    def mount(self, disk: FaultyDisk) -> None:
        """Give a stopped machine another volume, and put its own away."""
        self._damaged_before |= self.disk.damaged | self.disk.briefly_unreadable
        self.disk.outage, disk.cold = None, self.disk.cold
        self.disk, self.unmounted = disk, self.disk

    def remount(self) -> None:
        """Undo `mount`."""
        self.disk, self.unmounted = self.unmounted or self.disk, None

    def rejoiner(self, caller: Caller) -> Rejoiner:
        """Return the member's side of a rejoin, with this machine's flags. Its calls come from `caller`."""
        config = replace(self.config, initial_advertise_peer_urls=(self.url,))
        return Rejoiner(config, self.call_url(caller), self.supervisor.urls)

    def snapshot_received(self, process: "Process") -> None:
        """Record that the process has received a snapshot completely."""
        self.snapshots += 1
        self.on_snapshot_received.fire(process)

    def move(self, url: str) -> None:
        """Change the address at which other members reach this one."""
        self.url = url

    def stall(self, seconds: float) -> None:
        """Let the disk finish no job that begins within `seconds` from now before that time is over."""
        self._stall_until = self.scheduler.now + int(seconds * SECOND)

    def set_sync_seconds(self, seconds: float) -> None:
        """Set the mean duration of a thread's job."""
        self._sync_seconds = seconds

    def flip_bit(self, rng: random.Random) -> None:
        """Flip a random bit in the log."""
        self.flipped = self.disk.flip_somewhere(rng, self.data_dir.wal)

    def restore_bit(self) -> None:
        """Undo `flip_bit`, unless a process has started despite it."""
        flipped, self.flipped = self.flipped, None
        if self.process is None and flipped is not None:
            self.disk.flip(*flipped)

    def repair_store(self) -> None:
        """Undo all damage to the files of the store."""
        while self.repairs:
            self.repairs.pop()()

    def names_damage(self, message: str) -> bool:
        """Return whether a message names a file of this machine that a fault has damaged."""
        paths = self.disk.damaged | self.disk.briefly_unreadable | self._damaged_before
        return any(f"{path} " in message for path in paths)

    def explains(self, error: BaseException | None) -> bool:
        """Return whether a fault of this machine's disk justifies a stop, or a refusal to start, with this error."""
        store = self.data_dir.store
        if isinstance(error, StaysOut):
            # Its URL may have changed meanwhile. The checks at the end notice if it stays out for good.
            return True
        if isinstance(error, DamagedStore) and self.needs_repair:
            return True
        if self.process is None:
            return self.disk.failed or self.flipped is not None or (bool(self.repairs) and store in str(error))
        if isinstance(error, StoreDamaged):
            return error.path in self.disk.damaged
        # A member must survive a full disk, as long as it can write its log.
        return isinstance(error, (OSError, WalError)) and any(
            failure.errno != errno.ENOSPC or os.path.dirname(failure.filename) != store
            for failure in self.disk.failures
        )

    def calm(self) -> None:
        """End all faults of the disk and the processor, except a flipped bit."""
        self._sync_seconds = SYNC_SECONDS
        self._stall_until = 0
        self.disk.calm()
        self.disk.outage = None
        self.repair_store()
        self.on_store_job.disarm()
        self.on_repair_job.disarm()
        self.on_snapshot_received.disarm()
        self.set_iteration_ns(ITERATION_NS)

    def set_iteration_ns(self, iteration_ns: int) -> None:
        """Set the duration of an event loop iteration."""
        self.iteration_ns = iteration_ns
        if self.process is not None:
            self.process.loop.set_iteration_ns(iteration_ns)

    def disk_seconds(self) -> float:
        """Draw the duration of a thread's next job."""
        seconds = self._sync_seconds * (0.5 + self.rng.random())
        return seconds + max(0, self._stall_until - self.scheduler.now) / SECOND

    def _interrupt(self, work: Work, operations: int) -> None:
        """Run all, none or a part of a job."""
        chance = self.rng.random()
        if chance < 0.3:
            return
        if chance < 0.8:
            self.disk.cut_power(after=self.rng.randrange(operations))
            countdown = iter(range(self.rng.randrange(4)))

            def reached(failpoint: str) -> None:
                if next(countdown, None) is None:
                    raise PowerCut(failpoint)

            failpoints.on_reached = reached
        try:
            work()
        except (PowerCut, Exception):
            # The process that would handle it is dead.
            pass
        finally:
            failpoints.on_reached = None


class Process:
    """One process of a member."""

    def __init__(self, machine: Machine) -> None:
        supervisor, options = machine.supervisor, machine.options
        self.machine = machine
        self.number = machine.number
        self._supervisor = supervisor
        self._rng = random.Random(f"{machine.rng.getrandbits(64)}")
        self.loop = ProcessLoop(
            machine.scheduler,
            self.number,
            rate=options.rates[self.number % options.nodes],
            offset=options.offsets[self.number % options.nodes],
            iteration_ns=machine.iteration_ns,
            on_error=lambda problem: supervisor.fail(f"member {self.number}: {problem}"),
            after_iteration=self._after_iteration,
        )
        self.server = Server(self.loop)
        self._caller = supervisor.caller(self.number, self.loop)
        self._threads = [SimulatedThread(machine, self.loop, name, self._job_began) for name in THREADS]
        self.transport = Transport(
            self.number,
            self.loop,
            machine.network,
            self._caller,
            supervisor,
            on_wire=options.on_wire,
            receive=self._receive,
            run=self._run,
        )
        self.replacements: ReplacementCheck | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._leaving: asyncio.Task[None] | None = None
        self._known_peers: KnownPeers | None = None
        self._heard: set[NodeId] = set()
        """The members whose messages this process accepts."""
        self.loop.executor = partial(in_thread, self._threads[-1].run)

    @property
    def idle(self) -> bool:
        """Whether no thread has a job."""
        return not any(thread.jobs for thread in self._threads)

    def hold_flushes(self, seconds: float) -> None:
        """Let no flush end within `seconds` from now, instead of any earlier such time. Other threads continue."""
        self._threads[list(THREADS).index("flush")].held_until = self.machine.scheduler.now + int(seconds * SECOND)

    def _job_began(self, thread: str) -> None:
        self.machine.jobs[thread] += 1
        if thread in ("flush", "background", "reclaim"):
            self.machine.on_store_job.fire(self)
        elif self is self.machine.rejoining:
            self.machine.on_repair_job.fire(self)

    def known_members(self) -> peer_pb2.KnownMembers:
        """Return the members as this one describes them to a member that joins."""
        return known_members(self.identity, self.replica)

    def start(self) -> bool:
        """Open the data directory, start the replica, and return whether that succeeded. Runs in the event loop."""
        try:
            self._start()
        except (StartError, OSError, RefusedLog, PowerCut) as error:
            if isinstance(error, DamagedStore) and self.machine.options.repairs and self.machine.explains(error):
                self.repair(error.damage)
            else:
                self._rejoin_or_refuse(error)
            return False
        return True

    def _rejoin_or_refuse(self, error: Exception) -> None:
        # A flipped bit is restored later, so its file must stay.
        if isinstance(error, DataLost) and self.machine.config.auto_rejoin and self.machine.flipped is None:
            self.server.apps.clear()
            self.rejoin(error)
        else:
            self._refuse_to_start(error)

    def repair(self, cause: StoreDamaged | StateDiffers) -> None:
        """Try to replace the store. The next process opens the new one, or the old one. Runs in the event loop."""
        self.machine.rejoining = self
        self._run(self._repair_and_end(cause))

    async def _repair_and_end(self, cause: StoreDamaged | StateDiffers) -> None:
        machine = self.machine
        try:
            if isinstance(cause, StateDiffers):
                await asyncio.to_thread(self._keep_store, str(cause))
            else:
                await self._fetch_store(cause)
        except (StartError, OSError, WalError, PowerCut) as error:
            self._rejoin_or_refuse(error)
        except Violation as violation:
            self._supervisor.fail(str(violation))
        else:
            machine.kill(power=False)
            machine.scheduler.after(0.0, machine.start)

    def _keep_store(self, reason: str) -> None:
        disk, data_dir = self.machine.disk, self.machine.data_dir
        self.machine.expect_repair()
        files = disk.synced_files(data_dir.store)
        self._supervisor.repair_checks.kept(disk, keep_differing_store(disk, data_dir, reason), files)

    async def _fetch_store(self, damage: StoreDamaged) -> None:
        machine = self.machine
        disk, data_dir = machine.disk, machine.data_dir
        if not any(name.endswith(".wal") for name in disk.list(data_dir.wal)):
            raise DataLost(f"{damage.problem}, and the log is missing")
        wal, contents = open_log(disk, data_dir, machine.options.segment_bytes)
        urls = other_urls(disk, machine.config, data_dir, contents)
        if urls is None:
            raise DamagedStore(damage)
        wal.repair()
        log, call = ObservedWal(wal, contents, machine.expect_repair), machine.call_url(self._caller)
        thread, volume = self._threads[-1].run, machine.volume()
        repair = StoreRepair(damage, disk, data_dir, log, contents, urls=urls, call=call, thread=thread, volume=volume)
        self.server.apps["peer"] = App(repair.methods)
        if await repair.run():
            self._supervisor.repair_checks.repaired(
                Identity.decode(contents.identity).member_id, disk, data_dir, contents
            )

    def has_chosen_to_leave(self) -> bool:
        """Return whether the replica has stopped for damage with which it could have kept serving."""
        return self._leaving is not None and self._leaving.done()

    def _run(self, work: Coroutine[Any, Any, None]) -> "asyncio.Task[None]":
        """Start a task that must not fail."""
        task = self.loop.create_task(work)
        task.add_done_callback(lambda done: done.result())
        self._tasks.append(task)
        return task

    def _refuse_to_start(self, error: Exception) -> None:
        self.kill()
        if isinstance(error, PowerCut):
            self._supervisor.kill_and_restart(self.number, 0.5)
        else:
            self._supervisor.member_stopped(self.number, f"refused to start: {error}", error)

    def rejoin(self, lost: DataLost) -> None:
        """Get a new ID and create its data, which the next process opens. Runs in the event loop."""
        machine = self.machine

        async def rejoin() -> None:
            try:
                identity, known = await machine.rejoiner(self._caller).replace(lost)
                machine.repair_store()
                start_anew(machine.disk, machine.data_dir, lost, identity, known, machine.options.segment_bytes)
            except (StartError, OSError, PowerCut) as error:
                self._refuse_to_start(error)
            else:
                machine.kill(power=False)
                machine.scheduler.after(0.0, machine.start)

        machine.rejoining = self
        self._rejoining = self.loop.create_task(rejoin())

    def _after_iteration(self) -> None:
        if self is self.machine.process:
            self._supervisor.after_iteration(self)

    def stopped(self, reason: str, error: BaseException | None = None) -> None:
        """Report that this process stops by itself."""
        if self is self.machine.process:
            self._supervisor.member_stopped(self.number, reason, error)

    def kill(self, interrupt: Callable[[Work, int], None] = lambda work, operations: None) -> None:
        """Stop immediately. `interrupt` is called with each thread's job in progress."""
        self.loop.kill()
        for thread in self._threads:
            if thread.jobs:
                interrupt(thread.jobs[0][0], THREADS[thread.name])
                thread.jobs.clear()

    def _start(self) -> None:
        config, disk, segment_bytes = self.machine.config, self.machine.disk, self.machine.options.segment_bytes
        data_dir = self.machine.data_dir
        slice_keys = min(SLICE_ITEMS, self.machine.options.large_keys)
        contents: WalContents | None = None
        check_not_interrupted(disk, data_dir)
        if any(name.endswith(".wal") for name in disk.list(data_dir.wal)):
            wal, contents = open_log(disk, data_dir, segment_bytes)
            identity = Identity.decode(contents.identity)
            store = open_store(disk, data_dir, contents, slice_keys=slice_keys)
            check_store_follows(data_dir, store, contents)
            check_not_removed(config, Membership(store), identity)
        elif self.machine.starts:
            # A real member learns this from the others.
            raise DataLost("this member has taken part before")
        else:
            known = self.machine.known
            if known is None:
                identity, founders = first_members(config)
            else:
                identity, founders = joined_identity(config, known), known.founders
            members = () if known is None else known.members
            store = open_store(disk, data_dir, None, slice_keys=slice_keys)
            wal = bootstrap(disk, data_dir, store, identity, founders, introduced=members, segment_bytes=segment_bytes)
        wal.repair()
        store.backend.tidy()
        if self.machine.options.repairs:
            self._load_known_peers(identity.member_id, Membership(store), contents)
        if contents is not None:
            continue_from_store(wal, contents, store)
        self._assemble(identity, wal, contents, store)

    def _load_known_peers(self, member: NodeId, membership: Membership, contents: WalContents | None) -> None:
        """Read the file `heard`, and check that no current member that was ever heard is missing (I37)."""
        known = self._known_peers = KnownPeers(self.machine.disk, self.machine.data_dir.path)
        known.mend(membership, contents)
        heard = self.machine.heard.setdefault(member, set())
        for peer in sorted(heard & membership.peers.keys()):
            if peer not in known and contents is not None and contents.hard_state[0]:
                self._supervisor.fail(f"I37: {member:x} has forgotten that it has heard {peer:x}")

    def _receive(self, message: Message) -> None:
        if self._known_peers is not None and message.sender not in self._heard:
            self._run(self._hear(self._known_peers, message))
            return
        if self.replacements is not None:
            self.replacements.received(message)
        self.replica.inbox.receive(message)

    async def _hear(self, known: KnownPeers, message: Message) -> None:
        try:
            await known.remember(message.sender)
        except OSError as error:
            self.replica.lifecycle.fail(error)
        else:
            self._heard.add(message.sender)
            self.machine.heard[self.identity.member_id].add(message.sender)
            self._receive(message)

    def _assemble(self, identity: Identity, wal: Wal, contents: WalContents | None, store: Store) -> None:
        config, drawn = self.machine.config, self.machine.options
        self.identity = identity
        self.wal = ObservedWal(wal, contents)
        options = replace(
            replica_options(config),
            apply_budget=drawn.apply_budget,
            read_budget=drawn.large_keys,
            watch_budget=drawn.large_keys,
            max_pending_bytes=drawn.pending_bytes,
        )
        raft_config = RaftConfig(
            id=identity.member_id,
            random=self._rng,
            election_ticks=options.election_ticks,
            max_message_bytes=drawn.message_bytes,
            max_inflight_messages=drawn.inflight_messages,
            max_inflight_bytes=drawn.inflight_bytes,
            max_uncommitted_bytes=drawn.uncommitted_bytes,
            max_apply_bytes=drawn.message_bytes,
        )
        replica = self.replica = assemble(
            identity, self.wal, contents, store, Membership(store), self._ports(), options, raft_config
        )
        self.transport.attach(identity, replica)
        self.server.apps["client"] = App(client_methods(config, replica.api))
        calls = peer_methods(identity.cluster_id, identity.member_id, lambda: replica.api)
        calls |= repair_methods(identity.cluster_id, identity.member_id, lambda: replica.parts.repairs)
        calls[PEER_VOTE] = Method.client_stream(self._exchange_votes)
        calls[MEMBERS] = Method.unary(self._answer_members)
        if config.auto_rejoin:
            calls |= self._take_part_in_rejoins()
        self.server.apps["peer"] = App({SNAPSHOT: Method.client_stream(self.transport.receive_snapshot), **calls})
        replica.lifecycle.failed.add_done_callback(lambda failed: self.stopped(repr(failed.result()), failed.result()))
        replica.lifecycle.removed.add_done_callback(lambda _: self.stopped("it was removed"))
        self._supervisor.member_started(self)
        replica.start()
        if MEMBER_CHANGES in drawn.faults or config.auto_rejoin:
            self.transport.connect()
        self._publishing = self.loop.create_task(publish(config, replica))
        if drawn.repairs:
            self._leaving = [self._run(work) for work in watch_for_damage(config, replica)][-1]

    async def _exchange_votes(self, batches: Requests, context: Context) -> bytes:
        voter = PeerAuthenticator(self.identity.cluster_id, self.identity.member_id).sender(context)
        return await self.replica.parts.votes.exchange(voter, batches)

    async def _answer_members(self, request: bytes, context: Context) -> bytes:
        return self.known_members().SerializeToString()

    def _take_part_in_rejoins(self) -> dict[str, Method]:
        """Start the tasks of a member with --auto-rejoin, and return its methods for others that rejoin."""
        replica = self.replica

        async def rejoin(request: bytes, context: Context) -> bytes:
            return await answer_rejoin(self.identity, replica, request)

        async def notice_replacement() -> None:
            rejoiner = self.machine.rejoiner(self._caller)
            await rejoiner.wait_until_replaced(self.identity, lambda: bool(replica.node.leader))
            replica.lifecycle.set_removed()

        self.replacements = ReplacementCheck(replica)
        work = replica.api.member_changes.promote_learners(every=False), notice_replacement()
        self._rejoin_tasks = [self.loop.create_task(one) for one in work]
        return {REJOIN: Method.unary(rejoin)}

    def _ports(self) -> Ports:
        wal_thread, flush_thread, background_thread, reclaim_thread, read_thread, auth_thread = (
            thread.run for thread in self._threads[:-1]
        )
        return Ports(
            send=self.transport.send,
            call_peer=self.transport.call_peer,
            send_snapshot=self.transport.send_snapshot,
            wal_thread=wal_thread,
            flush_thread=flush_thread,
            background_thread=background_thread,
            reclaim_thread=reclaim_thread,
            read_threads=read_thread,
            auth_threads=auth_thread,
            rng=self._rng,
            clock=self.loop.time,
            volume=self.machine.volume(),
            is_connected=self.transport.is_connected,
            set_addresses=self.transport.set_addresses,
            on_snapshot_received=partial(self.machine.snapshot_received, self),
        )
