"""The life of a member: one state machine, which real members and the simulation both run.

Normally a member opens its data once, and its replica runs until the member is stopped. If the data cannot be opened,
or the replica stops because of it, the problem selects the next state:

    the store is damaged, or differs     repairing   fetch a store from the others (`raftkv.server.recovery.repair`)
    the log or the votes are lost        rejoining   get a new ID, with --auto-rejoin (`raftkv.server.recovery.rejoin`)
    the cluster does not list it         waiting     join once it is added, with --wait-to-join (the same module)
    anything else                        stopped

With --restore-from, a member without data is first restoring (`raftkv.server.restore.restorer`).

After a repair or a rejoin, the member opens its data again, exactly as at a start. Neither passes anything on in
memory, so a crash at any point leaves a case that the next start handles in the same way.
"""

import asyncio
import itertools
import logging
from functools import partial
from typing import Any, NamedTuple

from raftkv.raft import ConflictingHistories, LostEntries
from raftkv.replica.persistence.compaction import AutoCompactor
from raftkv.replica.replica import Replica
from raftkv.replica.runtime.failures import Removed, Replaced, StateDiffers, explain_conflict
from raftkv.server.assembly import confirm_cluster_versions, publish, watch_for_damage
from raftkv.server.config import Config, StartError
from raftkv.server.datadir.data_dir import DataDir, disk_error
from raftkv.server.datadir.first_start import DamagedStore
from raftkv.server.datadir.host_names import spelled_like, with_listed_urls
from raftkv.server.datadir.identity import DataLost, Identity, NotAMember, TookPart
from raftkv.server.datadir.known_peers import KnownPeers
from raftkv.server.datadir.quarantine import Quarantine
from raftkv.server.member.host import Host
from raftkv.server.member.launcher import Launcher
from raftkv.server.member.peer_port import PeerPort
from raftkv.server.member.resource_scope import ResourceScope
from raftkv.server.member.states import START_WAIT_SECONDS, CurrentState, State
from raftkv.server.recovery import markers, rejoin
from raftkv.server.recovery.repair import StoreRepair, other_urls, quarantine_differing_store
from raftkv.server.recovery.repair_status import RepairStatus
from raftkv.server.restore.prepared import PreparedRestore
from raftkv.server.restore.restorer import Restorer
from raftkv.store.engine import StoreDamaged

logger = logging.getLogger(__name__)

HEALTHY_SECONDS = 60.0
"""Time after which a replica counts as healthy. Repairs that follow each other more closely are slowed down."""
PROMPT_REPAIRS = 3
"""Number of consecutive repairs that begin without a delay."""
MAX_REPAIR_PAUSE_SECONDS = 600.0
JOINING_POLL_SECONDS = 0.02
"""Interval at which a joining member checks whether it has caught up."""
MARKER_RETRY_SECONDS = 1.0
"""Pause between attempts to write a marker file."""
_DIFFERED = "its store differed from the others"


class _Next(NamedTuple):
    """The state that follows a problem."""

    state: State
    cause: BaseException


class MemberLifecycle:
    """Takes one member through its states.

    Invariants:
    1. `replica` is set while the member is joining, serving or draining, and not while it repairs itself or rejoins.
    2. A problem that the next start could not find again is marked on disk before the state changes.
    """

    def __init__(
        self,
        config: Config,
        data_dir: DataDir,
        host: Host,
        scope: ResourceScope,
        current: CurrentState,
        repairs: RepairStatus,
    ) -> None:
        """Describe a member that is starting. `live` runs it.

        Args:
            config: the member's settings.
            data_dir: the locked data directory.
            host: provides disks, threads and the network.
            scope: collects the open resources. The caller ends it after `live` has returned or was cancelled.
            current: updated with each change of state.
            repairs: updated with each repair, for metrics.
        """
        self._config = config
        self._data_dir = data_dir
        self._host = host
        self._scope = scope
        self._current = current
        self._repairs = repairs
        self._peer_port = PeerPort(host.peer_port, scope)
        self._launcher = Launcher(config, data_dir, host, scope, self._peer_port)
        self._stopping = False
        self._relapses = 0
        """Number of replicas in a row that have stopped before they counted as healthy."""
        self._hints: set[str] = set()
        """Peer URLs from a store that was given up, at which a member without data looks for its cluster."""
        self._wait_until = 0.0
        """Time until which connections to the client port may wait, on the event loop's clock."""
        self._caught_up = asyncio.Event()
        self.replica: Replica | None = None
        self.started = asyncio.Event()
        """Set once the first replica runs."""
        self.ready = asyncio.Event()
        """Set once the member has published its name, and has thus applied all that was committed before its start."""
        self.removed = asyncio.Event()
        """Set once the member has been removed from its cluster. The caller should stop it then."""

    @property
    def identity(self) -> Identity:
        """IDs of the cluster and of this member, known once its log has been opened or created."""
        return self._launcher.identity

    def prepare_to_stop(self) -> None:
        """Let the next problem stop the member, instead of beginning a repair or a rejoin."""
        self._stopping = True

    async def live(self) -> BaseException:
        """Run the member until a problem stops it, and return the problem. A refusal to start is a StartError."""
        self._wait_until = asyncio.get_running_loop().time() + START_WAIT_SECONDS
        cause: BaseException | None = None
        while True:
            try:
                if cause is not None:
                    await self._recover(cause)
                state, cause = await self._serve(await self._open())
            except Exception as error:
                # Write no marker file for StateDiffers: it is raised here only for a store that already has one.
                if isinstance(error, TookPart | ConflictingHistories):
                    await self._write_marker(error)
                state, cause = self._after_refusal(error)
            if state is State.STOPPED or self._stopping:
                self._current.enter(State.STOPPED, cause)
                return cause
            # Drop the traceback and chained errors, whose frames would keep the previous replica and store in memory.
            cause.__traceback__ = cause.__context__ = cause.__cause__ = None
            self._current.enter(state, cause, _describe(cause))
            self.replica = None

    # Transitions

    @property
    def _may_rejoin(self) -> bool:
        return self._config.auto_rejoin and not self._config.force_new_cluster

    @property
    def _may_wait(self) -> bool:
        return self._may_rejoin and self._config.wait_to_join

    def _after_refusal(self, error: Exception) -> _Next:
        """Return the member's next state if the data cannot be opened, or a repair or a rejoin fails."""
        if isinstance(error, StoreDamaged | StateDiffers):
            return _Next(State.REPAIRING, error)
        if isinstance(error, DataLost) and self._may_rejoin:
            return _Next(State.REJOINING, error)
        if isinstance(error, NotAMember) and self._may_wait:
            return _Next(State.WAITING, error)
        if isinstance(error, ConflictingHistories):
            return _Next(State.STOPPED, StartError(explain_conflict(str(error))))
        return _Next(State.STOPPED, disk_error(error, self._config.data_dir) if isinstance(error, OSError) else error)

    def _after_failure(self, replica: Replica) -> _Next:
        """Return the member's next state after its replica has failed: repairing, rejoining, waiting or stopped."""
        error = replica.fail_stop.failed.result()
        if isinstance(error, StoreDamaged | StateDiffers) and len(replica.state.membership.peers) > 1:
            return _Next(State.REPAIRING, error)
        if isinstance(error, LostEntries | Replaced) and self._may_rejoin:
            lost = DataLost(f"member {self.identity.member_id:x}: {error}", former=self.identity)
            return _Next(State.REJOINING, lost)
        if isinstance(error, Removed):
            return _Next(State.WAITING, NotAMember(f"member {self.identity.member_id:x} was removed"))
        return _Next(State.STOPPED, error)

    # Starting

    async def _open(self) -> Replica:
        """Open or create the data, and start a replica. The errors are those of `Launcher.open`."""
        disk, data_dir = self._host.disk, self._data_dir
        await self._count_quarantined()
        await self._host.blocking(Quarantine(disk, data_dir.path).check_differences)
        # Apply --force-new-cluster only once per process: members may have been added since.
        force = self._config.force_new_cluster and not self.started.is_set()
        if not force:
            await self._host.blocking(partial(markers.check_no_conflict, disk, data_dir))
        await self._host.blocking(partial(rejoin.check_not_interrupted, disk, data_dir))
        if self._current.state is State.STARTING:
            await self._restore()
        if self._config.initial_cluster_state == "new":
            await self._host.blocking(partial(markers.check_may_bootstrap, disk, data_dir))
        also_check = None
        if self._may_rejoin and not await self._host.blocking(partial(data_dir.has_log, disk)):
            await self._check_first_start()
            also_check = self._rejoiner().check_first_start
        data = await self._launcher.open(force=force, also_check=also_check)
        await self._host.stop_refusing()
        return await self._launcher.launch(data)

    async def _restore(self) -> None:
        """Carry out --restore-from, unless this member has data. The errors are those of `Restorer.run`."""
        host, data_dir, prepared = self._host, self._data_dir, PreparedRestore(self._host.disk, self._data_dir)
        offer = await host.blocking(prepared.recover)
        if not self._config.restore_from:
            if offer is not None:
                raise StartError(
                    f"{data_dir.root} holds an unfinished restore: set --restore-from again, or delete {prepared.path}"
                )
            return
        if await host.blocking(partial(data_dir.has_log, host.disk)):
            logger.info("--restore-from is ignored, because this member has data")
            return
        await host.blocking(self._launcher.check_store_unused)
        if await host.blocking(partial(host.disk.list, data_dir.wal)):
            problem = f"{data_dir.wal} is not empty, but the log is missing"
            raise DataLost(problem, f"{problem}: to restore, move {data_dir.path} away")
        config = await with_listed_urls(self._config, host.look_up)
        restorer = Restorer(config, prepared, offer, host, lambda: self._peer_port.announced)
        self._current.enter(State.RESTORING)
        await self._peer_port.serve_without_identity(restorer.methods)
        await restorer.run()
        await self._release_resources()

    async def _check_first_start(self) -> None:
        """Raise DataLost if the files or the other members show that this member once had a log.

        With --wait-to-join, raise NotAMember unless this member is to found a cluster.
        """
        await self._host.blocking(self._launcher.check_store_unused)
        await self._peer_port.serve_without_identity()
        rejoiner = self._rejoiner()
        await rejoiner.wait_for_cluster()
        await rejoiner.check_first_start()
        if self._may_wait and self._config.initial_cluster_state == "existing":
            raise NotAMember(f"there is no data in {self._config.data_dir}")
        await self._scope.end()

    async def _count_quarantined(self) -> None:
        await self._host.blocking(partial(self._repairs.count, Quarantine(self._host.disk, self._data_dir.path)))

    # Joining, serving and draining

    async def _serve(self, replica: Replica) -> _Next:
        """Serve with a replica until it fails."""
        clock = asyncio.get_running_loop().time
        began, self.replica = clock(), replica
        self._caught_up.clear()
        self._repairs.returned()
        self._current.enter(State.JOINING if lacks_data(replica) else State.SERVING)
        replica.components.availability.subscribe(lambda _: self._follow(replica))
        replica.fail_stop.subscribe(partial(self._drain_before_leaving, replica))
        stay_seconds = min(2.0 ** min(max(0, self._relapses - PROMPT_REPAIRS), 10) - 1, MAX_REPAIR_PAUSE_SECONDS)
        self._start_tasks(replica, stay_seconds)
        if self._current.state is State.JOINING:
            await self._let_clients_wait(replica)
        if self._current.state is State.JOINING:
            logger.info("this member serves no data until it has caught up with its cluster")
        await self._host.serve_clients(replica)
        self.started.set()

        error = await asyncio.shield(replica.fail_stop.failed)
        if markers.needs_marker(error):
            # Refuse calls explicitly, because a failed replica would still answer serializable reads.
            self._current.withhold_data("this member has found that its data is wrong")
            await self._write_marker(error)
        self._relapses = self._relapses + 1 if clock() - began < HEALTHY_SECONDS + stay_seconds else 0
        return self._after_failure(replica)

    async def _let_clients_wait(self, replica: Replica) -> None:
        """Delay serving until the member has caught up, but at most until `START_WAIT_SECONDS` after its start."""
        seconds = self._wait_until - asyncio.get_running_loop().time()
        if seconds > 0:
            caught_up = self._scope.task(self._caught_up.wait())
            ends: list[asyncio.Future[Any]] = [caught_up, replica.fail_stop.failed]
            await asyncio.wait(ends, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)

    def _follow(self, replica: Replica) -> None:
        """Enter the state that the replica is in now."""
        if replica is self.replica and self._current.state is not State.STOPPED:
            if self._current.state is State.JOINING and lacks_data(replica):
                return
            self._current.enter(State.SERVING if replica.components.availability.outage is None else State.DRAINING)
            self._caught_up.set()

    def _drain_before_leaving(self, replica: Replica) -> None:
        """Drain clients from a replica that has just failed, unless the process exits at once."""
        following = self._after_failure(replica).state
        if following is State.WAITING:
            self._current.withhold_data("this member has been removed from its cluster")
        elif following is not State.STOPPED or markers.needs_marker(replica.fail_stop.failed.result()):
            replica.components.availability.damaged()

    def _start_tasks(self, replica: Replica, stay_seconds: float) -> None:
        """Start the background tasks of a replica.

        During the first `stay_seconds`, the replica stops for a repair only if it cannot serve with the damage.
        """
        config, api, task = self._config, replica.api, self._scope.task
        task(self._publish(replica))
        task(self._finish_joining(replica))
        task(self._end_if_removed(replica))
        if self._may_rejoin:
            task(self._notice_removal(replica))
        compactor = AutoCompactor(replica.node, replica.state.store, api.consensus.propose)
        task(compactor.run(config.auto_compaction_mode, config.auto_compaction_retention))
        for work in watch_for_damage(config, replica, stay_seconds=stay_seconds):
            task(work)
        task(api.member_changes.promote_learners())

    async def _publish(self, replica: Replica) -> None:
        await publish(self._config, replica, self._host.version)
        self._follow(replica)
        self.ready.set()
        await confirm_cluster_versions(replica)

    async def _finish_joining(self, replica: Replica) -> None:
        while self._current.state is State.JOINING:
            await asyncio.sleep(JOINING_POLL_SECONDS)
            self._follow(replica)

    async def _end_if_removed(self, replica: Replica) -> None:
        """Wait for this member's removal, and set `removed`, unless it may rejoin or wait to be added again."""
        await asyncio.shield(replica.fail_stop.removed)
        if self._may_rejoin and await self._rejoiner(replica).was_replaced(self.identity, replica.state.membership):
            replica.fail_stop.fail(Replaced("another process has replaced it"))
        elif self._may_wait:
            replica.fail_stop.fail(Removed())
        else:
            self.removed.set()

    async def _notice_removal(self, replica: Replica) -> None:
        await self._rejoiner(replica).wait_until_removed(self.identity, lambda: bool(replica.node.leader))
        replica.fail_stop.set_removed()

    async def _write_marker(self, error: BaseException) -> None:
        """Write the marker file for an error, retrying until that succeeds.

        If the member exited without the file, a restart would use the wrong data again.
        """
        for attempt in itertools.count():
            try:
                return await self._host.blocking(partial(markers.write_marker, self._host.disk, self._data_dir, error))
            except OSError as failure:
                if not attempt:
                    logger.error(
                        "cannot mark the data as unusable: %s. Retrying until that succeeds. Repair the disk, and do "
                        "not restart this member until then, because it would use that data again",
                        failure,
                    )
            await asyncio.sleep(MARKER_RETRY_SECONDS)
        return None

    # Repairing and rejoining

    async def _recover(self, cause: BaseException) -> None:
        """Do the work of the states repairing, rejoining and waiting, in a resource scope of its own."""
        await self._release_resources()
        await self._host.refuse_clients()
        if isinstance(cause, DataLost | NotAMember):
            await self._rejoin(cause)
        elif isinstance(cause, StoreDamaged):
            await self._repair(cause)
        else:
            # The store differs from the majority's. Once it is quarantined, `_open` finds it missing, which begins an
            # ordinary repair.
            quarantine = partial(quarantine_differing_store, self._host.disk, self._data_dir, str(cause))
            logger.warning("the store that differed is quarantined in %s", await self._host.blocking(quarantine))
        await self._release_resources()

    async def _release_resources(self) -> None:
        await self._scope.end()
        self._host.collect_garbage()

    async def _repair(self, damage: StoreDamaged) -> None:
        """Try to replace the store. If no member provides one, the old store is still there.

        Raises:
            StartError: there is no other member. The errors of `StoreRepair.run` are passed on too.
        """
        host, data_dir, disk = self._host, self._data_dir, self._host.store_disk
        if not await host.blocking(partial(data_dir.has_log, disk)):
            # The files were deleted while the member ran.
            raise DataLost(f"{damage.problem}, and the log is missing", str(DamagedStore(damage)))
        wal, contents = await host.blocking(self._launcher.open_log)
        urls = await host.blocking(partial(other_urls, disk, self._config, data_dir, contents))
        if urls is None:
            raise DamagedStore(damage)
        logger.warning("%s; fetching a store from another member", damage.problem)
        await self._count_quarantined()
        await host.blocking(wal.repair)
        known_peers = await host.blocking(partial(KnownPeers, disk, data_dir.path))
        call, thread = host.caller(), host.repair_thread()
        repair = StoreRepair(
            damage,
            disk,
            data_dir,
            wal,
            contents,
            known_peers=known_peers,
            urls=urls,
            call=call,
            thread=thread,
            volume=host.volume,
        )
        self._scope.closing.push_async_callback(repair.close)
        self._repairs.attempt(repair.space)
        await self._peer_port.serve(self.identity, known_peers, repair.methods)
        if await repair.run():
            self._repairs.repaired()

    async def _rejoin(self, lost: DataLost | NotAMember) -> None:
        """Get a new ID, and create its data. A member that the cluster does not list waits until it is added.

        Raises:
            StartError: the cluster has no place for this member, or the disk is full.
        """
        host, data_dir = self._host, self._data_dir
        self._hints.update(await host.blocking(partial(rejoin.stored_urls, host.disk, data_dir)))
        await self._peer_port.serve_without_identity()
        if isinstance(lost, DataLost):
            identity, known = await self._rejoiner().replace(lost)
        else:
            has_data = await host.blocking(partial(data_dir.has_log, host.disk))
            identity, known = await self._rejoiner().wait_until_added(has_data=has_data)
        await host.blocking(partial(rejoin.start_anew, host.disk, data_dir, lost, identity, known, host.segment_bytes))
        what = "has rejoined as a learner" if isinstance(lost, DataLost) else "has been added, and joins its cluster"
        logger.warning("member %s (%x) %s", self._config.name, identity.member_id, what)

    def _rejoiner(self, replica: Replica | None = None) -> rejoin.Rejoiner:
        def hints() -> list[str]:
            listed = () if replica is None else itertools.chain(*replica.state.membership.peers.values())
            return [*self._hints, *self._peer_port.announced, *listed]

        spell = partial(spelled_like, resolve=self._host.look_up)
        return rejoin.Rejoiner(self._config, self._host.caller(), hints, spell)


def lacks_data(replica: Replica) -> bool:
    """Return whether a replica has never caught up with its cluster, so that its store may be empty.

    A member publishes its name through the log. Once its own store has that name, it also has all that was committed
    before. A member that has replaced a voter must also have been promoted: clients still use its address, and would
    not try another member after the error of a learner.
    """
    member, membership = replica.node.id, replica.state.membership
    if membership.conf_state.voters == (member,):
        return False
    own = next((one for one in membership.members if member == one.ID), None)
    return own is None or not own.name or membership.lineage(member).promote


def _describe(cause: BaseException) -> str:
    return cause.problem if isinstance(cause, StoreDamaged | DataLost | NotAMember) else _DIFFERED
