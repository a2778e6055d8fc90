"""A running member: it binds the ports, locks the data directory, and then runs one replica after another.

A port in use or a data directory of another cluster is found before anything is written. A start can take long, so
--listen-metrics-urls are served first. Normally one replica lasts as long as the member. If it stops because its store
is damaged or its data is lost, a repair (`raftkv.member.repair`) or a rejoin (`raftkv.member.rejoin`) leads to the
next one.
"""

import asyncio
import contextlib
import itertools
import logging
import time
from collections.abc import Callable, Iterable

from raftkv import __version__
from raftkv.api.audit_log import AuditLog, RotatingFile
from raftkv.api.rate_limits import check_rate_limits
from raftkv.config import Config, StartError
from raftkv.config.tls import check_files, dial_tls, make_files
from raftkv.disk import OsDisk
from raftkv.member import rejoin
from raftkv.member.assembly import (
    confirm_levels,
    publish,
    watch_for_damage,
)
from raftkv.member.backup import Backup
from raftkv.member.client_port import ClientPort
from raftkv.member.data_dir import DataDir, disk_error
from raftkv.member.first_start import (
    DamagedStore,
    etcd_import_command,
)
from raftkv.member.host_names import spelled_like
from raftkv.member.identity import DataLost, Identity
from raftkv.member.kept import Kept
from raftkv.member.launcher import Launcher, make_tokens
from raftkv.member.listeners import Listeners
from raftkv.member.peer_port import PeerPort
from raftkv.member.repair import StoreRepair, calls_for_repair, keep_differing_store, other_urls
from raftkv.member.repair_status import RepairStatus
from raftkv.member.run import Run, completed
from raftkv.member.volume import DataVolume
from raftkv.peer.connection import Dialer
from raftkv.raft import LostEntries
from raftkv.replica.background import WorkerThread
from raftkv.replica.compaction import AutoCompactor
from raftkv.replica.failures import Replaced, StateDiffers
from raftkv.replica.replica import Replica
from raftkv.storage import StoreDamaged

logger = logging.getLogger(__name__)

HEALTHY_SECONDS = 60.0
"""Time after which a replica counts as healthy. Repairs that follow each other more closely are slowed down."""
PROMPT_REPAIRS = 3
MAX_REPAIR_PAUSE_SECONDS = 600.0


class Member:
    """One running member: `start`, then `stop`; `wait_failed` returns when it failed by itself."""

    def __init__(
        self,
        config: Config,
        *,
        clock: Callable[[], float] = time.monotonic,
        collect_garbage: Callable[[], None] = lambda: None,
    ) -> None:
        """Describe a member. `clock` returns monotonic seconds, for leases and rate limits. `collect_garbage` is called
        when a replica or a repair has ended."""
        self.config = config
        self._collect_garbage = collect_garbage
        self._clock = clock
        self._disk = OsDisk()
        self._exit = contextlib.AsyncExitStack()
        self._run = Run(Dialer(dial_tls(config)))
        self._supervisor: asyncio.Task[BaseException] | None = None
        self._stopping = False
        self._stay_seconds = 0.0
        """Time for which the next replica does not leave for a repair, unless it must."""
        self._hints: set[str] = set()
        """Peer URLs from a store that was given up, at which a member without data looks for its cluster."""
        self._repairs = RepairStatus()
        self._ready = asyncio.Event()
        self._removed = asyncio.Event()
        self._replica: Replica | None = None
        self._listeners: dict[str, Listeners] = {}

    @property
    def identity(self) -> Identity:
        """IDs of the cluster and of this member, known once started."""
        return self._launcher.identity

    @property
    def replica(self) -> Replica:
        """The replica, once started and unless the member is `repairing`."""
        assert self._replica is not None, "call start() first"
        return self._replica

    @property
    def repairing(self) -> bool:
        """Whether this member has left for a repair or a rejoin, and has no replica."""
        return bool(self._repairs.problem)

    @property
    def client_addresses(self) -> tuple[str, ...]:
        """`host:port` or `unix://PATH` of each client URL, known once started."""
        return self._listeners["client"].addresses if self._listeners else ()

    @property
    def peer_addresses(self) -> tuple[str, ...]:
        """`host:port` of each peer URL, known once started."""
        return self._listeners["peer"].addresses if self._listeners else ()

    async def start(self) -> None:
        """Open or create the data, serve all ports and begin to take part. A damaged store is repaired first.

        Raises:
            StartError: a port is in use; the data directory belongs to another member, is locked, not writable or
                beyond repair; or it is empty although this member took part before.
        """
        try:
            await self._start()
        except OSError as error:
            await self._exit.aclose()
            raise disk_error(error, self.config.data_dir) from error
        except BaseException:
            await self._exit.aclose()
            raise

    async def _start(self) -> None:
        config = self.config
        check_rate_limits(config.rate_limit)
        try:
            check_files(config)
            make_tokens(config)
        except ValueError as error:
            raise StartError(str(error)) from error
        backup = Backup(config, self._run)
        clients = Listeners(config, "listen-client-urls", "client", self._exit)
        peers = Listeners(config, "listen-peer-urls", "peer", self._exit)
        monitors = Listeners(config, "listen-metrics-urls", "client", self._exit)
        data_dir = self._data_dir = DataDir(config.data_dir, etcd_import_command(config))
        data_dir.lock()
        self._exit.callback(data_dir.close)
        for warning in data_dir.warnings():
            logger.warning(warning)
        make_files(config)
        self._listeners = {"client": clients, "peer": peers}
        self._peer_port = PeerPort(peers, self._run)
        self._client_port = ClientPort(config, clients, self._run, self._repairs, backup, clock=self._clock)
        self._launcher = Launcher(
            config,
            data_dir,
            self._run,
            self._peer_port,
            self._client_port,
            backup,
            audit=self._open_audit_log(),
            clock=self._clock,
        )
        self._exit.push_async_callback(self._run.end)
        self._exit.push_async_callback(self._client_port.stop)
        self._exit.push_async_callback(monitors.stop)
        for listeners in (clients, peers, monitors):
            # First, so that connections are refused while the member stops.
            self._exit.callback(listeners.unbind)
        self._count_kept()
        await self._client_port.serve_monitoring(monitors)
        await self._begin_replica()
        self._supervisor = asyncio.get_running_loop().create_task(self._supervise())

    # Runs

    async def _supervise(self) -> BaseException:
        """Repair the store, or rejoin, whenever a replica has stopped for that. Return the error that ends this
        member."""
        clock, relapses = asyncio.get_running_loop().time, 0
        while True:
            started = clock()
            error = await asyncio.shield(self.replica.lifecycle.failed)
            lost = self._may_rejoin and isinstance(error, LostEntries | Replaced)
            if self._stopping or not (lost or calls_for_repair(error, self.replica.state.membership)):
                return error
            relapses = relapses + 1 if clock() - started < HEALTHY_SECONDS + self._stay_seconds else 0
            self._stay_seconds = min(2.0 ** min(max(0, relapses - PROMPT_REPAIRS), 10) - 1, MAX_REPAIR_PAUSE_SECONDS)
            try:
                await self._recover(error)
            except OSError as failure:
                return disk_error(failure, self.config.data_dir)
            except Exception as failure:
                return failure

    async def _recover(self, error: BaseException) -> None:
        # Its traceback holds the previous replica.
        error.__traceback__ = None
        problem = "its store differed from the others" if isinstance(error, StateDiffers) else str(error)
        self._repairs.left(error.problem if isinstance(error, StoreDamaged) else problem)
        # Also during a stop: the next start must not serve a store that has differed.
        await completed(self._end_replica(error))
        await self._client_port.serve_without_replica()
        if isinstance(error, StateDiffers):
            await self._begin_replica()
        elif isinstance(error, StoreDamaged):
            await self._begin_replica(error)
        else:
            await self._rejoin(DataLost(f"member {self.identity.member_id:x}: {error}", former=self.identity))
            await self._begin_replica()

    async def _end_replica(self, error: BaseException) -> None:
        self._client_port.forget_replica()
        await self._run.end()
        self._replica = None
        if isinstance(error, StateDiffers):
            kept = await asyncio.to_thread(keep_differing_store, self._disk, self._data_dir, str(error))
            logger.warning("the store that differed is kept in %s", kept)
        self._collect_garbage()

    async def _begin_replica(self, damage: StoreDamaged | None = None) -> None:
        """Start a replica, after as many repairs and rejoins as it takes."""
        while True:
            try:
                return await self._repair_and_run(damage)
            except DataLost as refusal:
                if not self._may_rejoin:
                    raise
                lost, damage = refusal.with_traceback(None), None
            await self._rejoin(lost)

    async def _repair_and_run(self, damage: StoreDamaged | None) -> None:
        """Start a replica with the ID that this member has. After a failed repair, it tries the old store."""
        while True:
            if damage is not None:
                await self._repair(damage)
                await self._run.end()
                self._collect_garbage()
            try:
                await self._run_replica()
            except DamagedStore as refusal:
                damage = refusal.damage.with_traceback(None)
                await self._run.end()
            else:
                self._repairs.returned()
                return

    @property
    def _forcing(self) -> bool:
        """Whether --force-new-cluster applies. After the first replica, the cluster may have grown again."""
        return self.config.force_new_cluster and self._supervisor is None

    def _count_kept(self) -> None:
        self._repairs.count(Kept(self._disk, self._data_dir.path))

    async def _repair(self, damage: StoreDamaged) -> None:
        """Try to replace the store.

        Raises:
            StartError: there is no other member, or `StoreRepair.run` has raised it.
        """
        config, data_dir, disk = self.config, self._data_dir, OsDisk("store")
        if not data_dir.has_log():
            raise DataLost(f"{damage.problem}, and the log is missing", str(DamagedStore(damage)))
        wal, contents = await self._run.blocking(self._launcher.open_log)
        urls = other_urls(disk, config, data_dir, contents)
        if urls is None or self._forcing:
            raise DamagedStore(damage)
        logger.warning("%s; fetching a store from another member", damage.problem)
        self._repairs.left(damage.problem)
        self._count_kept()
        wal.repair()
        thread, call, volume = self._run.thread("repair"), self._run.caller(), DataVolume(disk, data_dir.path)
        repair = StoreRepair(damage, disk, data_dir, wal, contents, urls=urls, call=call, thread=thread, volume=volume)
        self._run.closing.push_async_callback(repair.close)
        await self._peer_port.serve(self.identity, None, repair.methods)
        await self._client_port.serve_without_replica()
        if await repair.run():
            self._repairs.repaired()
        self._count_kept()

    # Rejoining

    @property
    def _may_rejoin(self) -> bool:
        return self.config.auto_rejoin and not self.config.force_new_cluster

    def _rejoiner(self, hints: Callable[[], Iterable[str]] = tuple) -> rejoin.Rejoiner:
        return rejoin.Rejoiner(
            self.config, self._run.caller(), lambda: [*self._hints, *self._peer_port.announced, *hints()], spelled_like
        )

    async def _rejoin(self, lost: DataLost) -> None:
        """Get a new ID, and create its data.

        Raises:
            StartError: the cluster has no place for this member, or the disk is full.
        """
        self._repairs.left(lost.problem, rejoining=True)
        await self._run.end()
        self._hints.update(rejoin.stored_urls(self._disk, self._data_dir))
        await self._serve_without_identity()
        identity, known = await self._rejoiner().replace(lost)
        await completed(asyncio.to_thread(rejoin.start_anew, self._disk, self._data_dir, lost, identity, known))
        logger.warning("member %s (%x) has rejoined as a learner", self.config.name, identity.member_id)
        self._count_kept()
        await self._run.end()

    async def _check_first_start(self) -> None:
        """Raise DataLost if the files or the other members show that a missing log is a loss."""
        await self._run.blocking(self._launcher.check_store_unused)
        await self._serve_without_identity()
        rejoiner = self._rejoiner()
        await rejoiner.wait_for_cluster()
        await rejoiner.check_first_start()
        await self._run.end()

    async def _serve_without_identity(self) -> None:
        await self._peer_port.serve_without_identity()
        await self._client_port.serve_without_replica()

    def _watch_for_removal(self, replica: Replica) -> None:
        """Let a member that was removed end, and one that was replaced rejoin."""
        lifecycle, identity, replaced = replica.lifecycle, self.identity, Replaced("another process has replaced it")
        if not self._may_rejoin:
            lifecycle.removed.add_done_callback(lambda _: self._removed.set())
            return
        rejoiner = self._rejoiner(lambda: itertools.chain(*replica.state.membership.peers.values()))

        async def when_told() -> None:
            await asyncio.shield(lifecycle.removed)
            if await rejoiner.was_replaced(identity):
                lifecycle.fail(replaced)
            else:
                self._removed.set()

        async def when_not_told() -> None:
            await rejoiner.wait_until_replaced(identity, lambda: bool(replica.node.leader))
            lifecycle.fail(replaced)

        self._run.task(when_told())
        self._run.task(when_not_told())

    # A replica

    async def _run_replica(self) -> None:
        config = self.config
        rejoin.check_not_interrupted(self._disk, self._data_dir)
        also_check = None
        if self._may_rejoin and not self._data_dir.has_log():
            await self._check_first_start()
            also_check = self._rejoiner().check_first_start
        replica = self._replica = await self._launcher.launch(force=self._forcing, also_check=also_check)
        self._run.task(self._publish(replica))
        self._watch_for_removal(replica)
        api = replica.api
        compactor = AutoCompactor(replica.node, replica.state.store, api.consensus.propose)
        self._run.task(compactor.run(config.auto_compaction_mode, config.auto_compaction_retention))
        for work in watch_for_damage(config, replica, stay_seconds=self._stay_seconds):
            self._run.task(work)
        self._run.task(api.member_changes.promote_learners(every=config.auto_promote_learners))

    async def _publish(self, replica: Replica) -> None:
        await publish(self.config, replica, __version__)
        self._ready.set()
        await confirm_levels(replica)

    async def stop(self) -> None:
        """Transfer leadership, finish the calls in progress, flush and close. Safe to call twice."""
        if self.repairing and self._supervisor is not None:
            self._supervisor.cancel()
            await asyncio.wait([self._supervisor])
        self._stopping = True
        if self._replica is not None and not self._replica.lifecycle.failed.done():
            await self._replica.api.leadership.hand_over()
        await self._exit.aclose()
        if self._supervisor is not None:
            if self._replica is None or not self._replica.lifecycle.failed.done():
                self._supervisor.cancel()
            await asyncio.wait([self._supervisor])

    async def wait_ready(self) -> None:
        """Wait until this member has published its name, and has thus applied all that was committed before its
        start."""
        await self._ready.wait()

    async def wait_removed(self) -> None:
        """Wait until this member has been removed from its cluster; it should be stopped then."""
        await self._removed.wait()

    async def wait_failed(self) -> BaseException:
        """Wait until the member fails by itself beyond repair, and return the reason."""
        assert self._supervisor is not None, "call start() first"
        await asyncio.wait([self._supervisor])
        if self._supervisor.cancelled():
            # The member has been stopped, and can no longer fail.
            await asyncio.Event().wait()
        return self._supervisor.result()

    def _open_audit_log(self) -> AuditLog | None:
        """Open the audit log.

        Raises:
            StartError: the file cannot be written.
        """
        path = self.config.audit_log
        if not path:
            return None
        try:
            file = RotatingFile(path, max_bytes=self.config.audit_log_max_bytes, backups=self.config.audit_log_backups)
        except OSError as error:
            raise StartError(f"--audit-log: cannot write {path}: {error.strerror or error}") from error
        self._exit.callback(file.close)
        worker = WorkerThread("audit")
        self._exit.callback(worker.stop)
        log = AuditLog(file, worker.run, clock=time.time)
        self._exit.push_async_callback(log.close)
        return log
