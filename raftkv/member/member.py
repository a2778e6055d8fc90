"""A running member: a replica bound to real sockets, disks and threads.

Order of a start: bind every port, lock the data directory, open the log and the store, then serve. A port in use or a
data directory of another cluster is found before anything is written. A member without data first asks the others
whether it may take part (`raftkv.member.rejoin_check`), and only then creates its data. That can take long, so
--listen-metrics-urls are served before it.

Ports and the lock last as long as the member. Everything else belongs to one *run*: a replica, or a repair of the store
between two replicas (`raftkv.member.repair`), or a rejoin (`raftkv.member.rejoin`).
"""

import asyncio
import contextlib
import itertools
import logging
import os
import random
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, TypeVar

from raftkv import errors
from raftkv.api.audit_log import AuditLog, RotatingFile
from raftkv.api.away import served_without_replica
from raftkv.api.peer_calls import peer_methods, repair_methods
from raftkv.api.rate_limits import URGENT, check_rate_limits
from raftkv.api.services import client_methods
from raftkv.auth.tokens import JwtTokens, SimpleTokens, parse_auth_token
from raftkv.config import Config, StartError
from raftkv.config.tls import check_files, dial_tls, make_files
from raftkv.disk import OsDisk, free_bytes
from raftkv.gateway import (
    Gateway,
    HealthChecks,
    Router,
    client_pages,
    gateway_paths,
    metrics_pages,
    peer_pages,
    variables_page,
)
from raftkv.gateway.metrics import Metrics, starting_metrics
from raftkv.http import ServerLoad
from raftkv.http.asgi import Receive, Scope, Send
from raftkv.http.away import Away
from raftkv.http.limits import connections_allowed
from raftkv.member import join, rejoin, rejoin_check
from raftkv.member.assembly import (
    REJOIN,
    REQUEST_OVERHEAD_BYTES,
    answer_rejoin,
    assemble,
    known_members,
    publish,
    replica_options,
    watch_for_damage,
)
from raftkv.member.away import ClientDiversion
from raftkv.member.data_dir import DataDir, disk_error, member_directory
from raftkv.member.first_election import hold_first_election
from raftkv.member.first_start import (
    DamagedStore,
    bootstrap,
    check_store_follows,
    check_store_unused,
    continue_from_store,
    etcd_import_command,
    force_new_cluster,
    open_log,
    open_store,
)
from raftkv.member.host_names import spelled_like, with_listed_urls
from raftkv.member.identity import DataLost, Identity, check_settings, first_members
from raftkv.member.kept import Kept
from raftkv.member.known_peers import KnownPeers
from raftkv.member.listeners import Listeners
from raftkv.member.repair import StoreRepair, calls_for_repair, keep_differing_store, known_peers
from raftkv.member.repair_status import RepairStatus
from raftkv.mvcc import Store
from raftkv.observe.histogram import Histogram
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.peer import MESSAGES, SNAPSHOT, PeerAuthenticator, PeerClient, PeerTransport
from raftkv.peer import snapshot as peer_snapshot
from raftkv.peer.authentication import announcement, call_metadata
from raftkv.peer.connection import Dialer
from raftkv.peer.unary import ConnectionPool
from raftkv.raft import InstallSnapshot, LostEntries
from raftkv.replica.api import ReplicaApi
from raftkv.replica.background import Blocking, WorkerThread, in_thread
from raftkv.replica.compaction import AutoCompactor
from raftkv.replica.failures import Replaced, StateDiffers
from raftkv.replica.membership import Membership
from raftkv.replica.ports import Ports
from raftkv.replica.replica import Replica
from raftkv.replica.snapshot_files import StoreCopy
from raftkv.rpc import App, ClientVersionCounter, Context, Method, Multiplexer, Requests
from raftkv.rpc.responses import send_status
from raftkv.status import Code, StatusError
from raftkv.storage import StoreDamaged
from raftkv.wal import Wal, WalContents

logger = logging.getLogger(__name__)

T = TypeVar("T")

PEER_MESSAGE_BYTES = 512 << 20
"""Maximum size of a message from an authenticated member, as in etcd: a leader may have a larger --max-request-bytes.
Other requests on the peer port are read before the sender is known, and are small."""
PEER_INFLIGHT_BYTES = 64 << 20
"""Maximum bytes buffered for incomplete requests on the peer port."""
PEER_STREAMS = 4096
"""Maximum number of incomplete requests on the peer port; the streams of members do not count."""
MAX_ANNOUNCED_URLS = 64
"""Number of URLs after which a member without data ignores those of further callers."""
PASSWORD_THREADS = 4
READ_THREADS = 4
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
        on_repair: Callable[[], None] = lambda: None,
    ) -> None:
        """Describe a member. `clock` returns monotonic seconds, for leases and rate limits. `on_repair` is called
        before a repair, when the previous replica has become garbage."""
        self.config = config
        self._on_repair = on_repair
        self._clock = clock
        self._disk = OsDisk()
        self._flush_seconds = Histogram()
        self._rng = random.Random()
        self._exit = contextlib.AsyncExitStack()
        self._run_exit = contextlib.AsyncExitStack()
        """Ends the current run."""
        self._supervisor: asyncio.Task[BaseException] | None = None
        self._stopping = False
        self._stay_seconds = 0.0
        """Time for which the next replica does not leave for a repair, unless it must."""
        self._removed = asyncio.Event()
        self._hints: set[str] = set()
        """Peer URLs, besides those in the flags, at which a member without data looks for its cluster."""
        self._repairs = RepairStatus()
        self._diversion = ClientDiversion(self._send_clients_away)
        self._dialer = Dialer(dial_tls(config))
        self._ready = asyncio.Event()
        self._checks = HealthChecks(lambda: self._serving, self._repairs.absence)
        self._serving: ReplicaApi | None = None
        """The replica's interface, once the client port is about to be served."""
        self._replica_metrics: Callable[[], bytes] = starting_metrics
        self._identity: Identity | None = None
        self._replica: Replica | None = None
        self._transport: PeerTransport | None = None
        self._peers: Listeners | None = None
        self._clients: Listeners | None = None

    @property
    def identity(self) -> Identity:
        """IDs of the cluster and of this member, known once started."""
        assert self._identity is not None, "call start() first"
        return self._identity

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
        return self._clients.addresses if self._clients is not None else ()

    @property
    def peer_addresses(self) -> tuple[str, ...]:
        """`host:port` of each peer URL, known once started."""
        return self._peers.addresses if self._peers is not None else ()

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
            self._make_tokens()
        except ValueError as error:
            raise StartError(str(error)) from error
        self._clients = Listeners(config, "listen-client-urls", "client", self._exit)
        self._peers = Listeners(config, "listen-peer-urls", "peer", self._exit)
        monitors = Listeners(config, "listen-metrics-urls", "client", self._exit)
        data_dir = self._data_dir = DataDir(config.data_dir, etcd_import_command(config))
        data_dir.lock()
        self._exit.callback(data_dir.close)
        for warning in data_dir.warnings():
            logger.warning(warning)
        make_files(config)
        self._audit = self._open_audit_log()
        self._exit.push_async_callback(self._end_run)
        self._exit.push_async_callback(monitors.stop)
        for listeners in (self._clients, self._peers, monitors):
            # First, so that connections are refused while the member stops.
            self._exit.callback(listeners.unbind)
        self._count_kept()
        await monitors.serve(Router(metrics_pages(self._checks, self._render_metrics)))
        await self._begin_replica()
        self._supervisor = asyncio.get_running_loop().create_task(self._supervise())

    def _make_tokens(self) -> SimpleTokens | JwtTokens:
        config, clock = self.config, asyncio.get_running_loop().time
        return parse_auth_token(
            config.auth_token, ttl_seconds=config.auth_token_ttl_seconds, clock=clock, now=time.time
        )

    def _render_metrics(self) -> bytes:
        return self._replica_metrics() + self._repairs.render() + self._diversion.render()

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
        self._serving = None
        await _completed(self._end_run())
        self._replica = self._transport = None
        self._on_repair()
        if isinstance(error, StateDiffers):
            keep = partial(keep_differing_store, self._disk, self._data_dir, str(error))
            logger.warning("the store that differed is kept in %s", await _completed(asyncio.to_thread(keep)))
            await self._begin_replica()
        elif isinstance(error, StoreDamaged):
            await self._begin_replica(error)
        else:
            await self._rejoin(DataLost(f"member {self.identity.member_id:x}: {error}", former=self.identity))
            await self._begin_replica()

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
                await _completed(self._end_run())
            try:
                await self._run_replica()
            except DamagedStore as refusal:
                damage = refusal.damage.with_traceback(None)
                await _completed(self._end_run())
            else:
                self._repairs.returned()
                return

    async def _end_run(self) -> None:
        try:
            await self._run_exit.aclose()
        finally:
            self._serving, self._replica_metrics = None, starting_metrics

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
        wal, contents = self._open_log()
        urls = known_peers(disk, config, data_dir, contents)
        if urls is None or config.force_new_cluster:
            raise DamagedStore(damage)
        logger.warning("%s; fetching a store from another member", damage.problem)
        self._repairs.left(damage.problem)
        self._count_kept()
        wal.repair()
        connections = ConnectionPool(self._dialer)
        self._run_exit.callback(connections.close)
        thread = self._thread("repair")
        # It may still be writing the log, or removing files.
        self._run_exit.push_async_callback(in_thread, thread, lambda: None)
        repair = StoreRepair(damage, disk, data_dir, wal, contents, urls=urls, call=connections.call, thread=thread)
        await self._serve_peers(repair.methods)
        await self._serve_without_replica()
        if await repair.run():
            self._repairs.repaired()
        self._count_kept()

    # Rejoining

    @property
    def _may_rejoin(self) -> bool:
        return self.config.auto_rejoin and not self.config.force_new_cluster

    def _rejoiner(self, hints: Callable[[], Iterable[str]] = tuple) -> rejoin.Rejoiner:
        connections = ConnectionPool(self._dialer)
        self._run_exit.callback(connections.close)
        return rejoin.Rejoiner(self.config, connections.call, lambda: [*self._hints, *hints()], spelled_like)

    async def _rejoin(self, lost: DataLost) -> None:
        """Get a new ID, and create its data.

        Raises:
            StartError: the cluster has no place for this member, or the disk is full.
        """
        self._repairs.left(lost.problem, rejoining=True)
        await _completed(self._end_run())
        self._hints.update(rejoin.stored_urls(self._disk, self._data_dir))
        await self._serve_without_identity()
        identity, known = await self._rejoiner().replace(lost)
        await _completed(asyncio.to_thread(rejoin.start_anew, self._disk, self._data_dir, lost, identity, known))
        logger.warning("member %s (%x) has rejoined as a learner", self.config.name, identity.member_id)
        self._count_kept()
        await _completed(self._end_run())

    async def _check_first_start(self) -> None:
        """Raise DataLost if the files or the other members show that a missing log is a loss."""
        check_store_unused(self._data_dir, self._open_store(self._data_dir, None))
        await self._serve_without_identity()
        rejoiner = self._rejoiner()
        await rejoiner.wait_for_cluster()
        await rejoiner.check_first_start()
        await _completed(self._end_run())

    async def _serve_without_identity(self) -> None:
        """Serve health checks, and note the URLs that other members announce when they call the peer port."""

        async def refuse(batches: Requests, context: Context) -> bytes:
            if len(self._hints) < MAX_ANNOUNCED_URLS:
                self._hints.update(announcement(context).urls)
            raise StatusError(Code.UNAVAILABLE, "raftkv: this member has no data")

        load = ServerLoad(PEER_INFLIGHT_BYTES, max_streams=PEER_STREAMS)
        assert self._peers is not None
        self._run_exit.push_async_callback(self._peers.stop)
        await self._peers.serve(Multiplexer(App({MESSAGES: Method.client_stream(refuse)}, load=load), Router({})), load)
        await self._serve_without_replica()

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

        self._run(when_told())
        self._run(when_not_told())

    # A replica

    async def _run_replica(self) -> None:
        config, closing = self.config, self._run_exit
        rejoin.check_not_interrupted(self._disk, self._data_dir)
        if self._may_rejoin and not self._data_dir.has_log():
            await self._check_first_start()
        self._known_peers = KnownPeers(self._disk, self._data_dir.path)
        wal, contents, store = await self._open(self._data_dir)
        # Not earlier, because a refused start must not change anything.
        wal.repair()
        store.backend.tidy()
        membership = Membership(store)
        self._known_peers.mend(membership, contents)
        if contents is not None:
            continue_from_store(wal, contents, store)
        if config.force_new_cluster and contents is not None and self._supervisor is None:
            force_new_cluster(config, wal, contents, membership, self.identity.member_id)
        identity = self.identity
        transport = self._transport = self._make_transport(membership)
        peer_client = PeerClient(identity.cluster_id, identity.member_id, transport.url, self._dialer)
        ports = self._make_ports(transport, peer_client)
        options = replace(replica_options(config), tokens=self._make_tokens())
        replica = self._replica = assemble(identity, wal, contents, store, membership, ports, options)
        closing.push_async_callback(replica.parts.incoming.close)
        closing.push_async_callback(replica.close)
        closing.push_async_callback(replica.parts.outgoing.close)
        if contents is not None:
            await self._serve_peers()
        assert self._peers is not None
        closing.push_async_callback(self._peers.stop)
        closing.push_async_callback(peer_client.close)
        # Closed first: the server of the peer port waits for the streams of other members to end.
        closing.push_async_callback(transport.close)
        transport.start()
        replica.start()
        await self._serve_clients(replica, transport, self._audit)
        self._run(hold_first_election(replica.node, transport.is_connected, replica.parts.wakeup.set))
        self._run_tasks(replica)

    def _run_tasks(self, replica: Replica) -> None:
        config = self.config
        self._run(self._publish(replica))
        self._watch_for_removal(replica)
        api = replica.api
        compactor = AutoCompactor(replica.node, replica.state.store, api.consensus.propose)
        self._run(compactor.run(config.auto_compaction_mode, config.auto_compaction_retention))
        for work in watch_for_damage(config, replica, stay_seconds=self._stay_seconds):
            self._run(work)
        self._run(api.member_changes.promote_learners(every=config.auto_promote_learners))

    async def _publish(self, replica: Replica) -> None:
        await publish(self.config, replica)
        self._ready.set()

    def _run(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a task until the end of the run."""
        self._run_exit.callback(asyncio.get_running_loop().create_task(work).cancel)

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

    # Data

    async def _open(self, data_dir: DataDir) -> tuple[Wal, WalContents | None, Store]:
        """Open the data directory, or create its contents at the first start."""
        if not data_dir.has_log():
            wal, store = await self._first_start(data_dir)
            return wal, None, store
        wal, contents = self._open_log()
        return wal, contents, self._later_start(data_dir, contents)

    def _open_log(self) -> tuple[Wal, WalContents]:
        wal, contents = open_log(self._disk, self._data_dir)
        self._run_exit.callback(wal.close)
        if contents.repaired:
            logger.warning("%s", contents.repaired)
        self._identity = Identity.decode(contents.identity)
        return wal, contents

    def _open_store(self, data_dir: DataDir, contents: WalContents | None) -> Store:
        store = open_store(OsDisk("store"), data_dir, contents)
        # An installed snapshot replaces the backend.
        self._run_exit.callback(lambda: store.backend.close())
        return store

    async def _first_start(self, data_dir: DataDir) -> tuple[Wal, Store]:
        founders: Sequence[rpc_pb2.Member]
        voters: Sequence[rpc_pb2.Member]
        members: Sequence[rpc_pb2.Member] = ()
        config = await with_listed_urls(self.config)
        if config.initial_cluster_state == "existing":
            config, known = await join.ask_members(config, self._dialer)
            self._identity = join.joined_identity(config, known)
            founders, members = known.founders, known.members
            voters = [one for one in members if not one.isLearner]
        else:
            self._identity, founders = first_members(config)
            voters = founders
        await self._serve_peers()
        also_check = self._rejoiner().check_first_start if self._may_rejoin else None
        await rejoin_check.check_rejoin(config, self._identity, voters, self._dialer, also_check)
        store = self._open_store(data_dir, None)
        wal = bootstrap(self._disk, data_dir, store, self._identity, founders, introduced=members)
        self._run_exit.callback(wal.close)
        return wal, store

    def _later_start(self, data_dir: DataDir, contents: WalContents) -> Store:
        store = self._open_store(data_dir, contents)
        check_store_follows(data_dir, store, contents)
        membership = Membership(store)
        join.check_not_removed(self.config, membership, self.identity)
        for warning in check_settings(self.config, self.identity, membership.members):
            logger.warning(warning)
        return store

    # The peer port

    async def _serve_peers(self, instead: Mapping[str, Method] | None = None) -> None:
        """Serve the peer port. Without a replica, only introductions and the methods in `instead` are answered."""
        identity = self.identity
        authenticator = PeerAuthenticator(identity.cluster_id, identity.member_id)
        methods = {
            rejoin_check.INTRODUCE: Method.unary(partial(self._answer_introduction, authenticator)),
            join.MEMBERS: Method.unary(self._answer_members),
            REJOIN: Method.unary(self._answer_rejoin),
            MESSAGES: Method.client_stream(self._receive, PEER_MESSAGE_BYTES, limited=False),
            SNAPSHOT: Method.client_stream(self._receive_snapshot, limited=False),
            **peer_methods(
                identity.cluster_id, identity.member_id, lambda: self._replica.api if self._replica else None
            ),
            **repair_methods(
                identity.cluster_id, identity.member_id, lambda: self._replica.parts.repairs if self._replica else None
            ),
            **(instead or {}),
        }
        load = ServerLoad(PEER_INFLIGHT_BYTES, max_streams=PEER_STREAMS)
        app = App(methods, load=load, urgent=methods)
        http = Router(
            peer_pages(identity.cluster_id, lambda: self._replica.state.membership.members if self._replica else ())
        )
        assert self._peers is not None
        self._run_exit.push_async_callback(self._peers.stop)
        await self._peers.serve(Multiplexer(app, http), load)

    async def _receive(self, batches: Requests, context: Context) -> bytes:
        return await self._started_transport().receive(batches, context)

    async def _receive_snapshot(self, parts: Requests, context: Context) -> bytes:
        sender = await self._started_transport().admit(context)
        return await peer_snapshot.receive_snapshot(
            parts, sender, self.identity.member_id, self.replica.parts.incoming.begin
        )

    def _started_transport(self) -> PeerTransport:
        if self._transport is None or self._replica is None:
            raise StatusError(Code.UNAVAILABLE, "raftkv: this member has not started yet")
        return self._transport

    async def _answer_members(self, request: bytes, context: Context) -> bytes:
        """Return the member list to a joining member."""
        if self._replica is None:
            raise errors.Stopped
        return known_members(self.identity, self._replica).SerializeToString()

    async def _answer_rejoin(self, request: bytes, context: Context) -> bytes:
        if self._replica is None:
            raise errors.Stopped
        return await answer_rejoin(self.identity, self._replica, request)

    async def _answer_introduction(self, authenticator: PeerAuthenticator, request: bytes, context: Context) -> bytes:
        """Tell a member without data whether it has taken part before."""
        sender = authenticator.sender(context)
        if self.repairing:
            raise errors.Stopped
        blank = self._replica is None or self._replica.blank
        took_part = not blank and sender in self._known_peers
        return peer_pb2.Acquaintance(blank=blank, took_part=took_part).SerializeToString()

    async def _remember_peer(self, member: int) -> None:
        """Record durably that this member accepts messages from another one, before it accepts the first."""
        try:
            await self._known_peers.remember(member)
        except OSError as error:
            self.replica.lifecycle.fail(error)
            raise errors.Stopped from error

    def _make_transport(self, membership: Membership) -> PeerTransport:
        return PeerTransport(
            self.identity.cluster_id,
            self.identity.member_id,
            on_messages=lambda *messages: self.replica.inbox.receive(*messages),
            on_unreachable=lambda peer: self.replica.inbox.unreachable(peer),
            on_down=lambda peer: self.replica.inbox.down(peer),
            admit=self._remember_peer,
            rng=self._rng,
            on_snapshot=lambda message: self.replica.parts.outgoing.send(message),
            is_removed=membership.is_removed,
            on_removed=lambda: self.replica.lifecycle.set_removed(),
            dial=self._dialer,
        )

    def _make_ports(self, transport: PeerTransport, peer_client: PeerClient) -> Ports:
        return Ports(
            send=transport.send,
            call_peer=peer_client.call,
            send_snapshot=partial(self._send_snapshot, transport),
            wal_thread=self._thread("wal"),
            flush_thread=self._thread("flush", self._flush_seconds),
            background_thread=self._thread("background"),
            reclaim_thread=self._thread("reclaim"),
            read_threads=self._threads("read", READ_THREADS),
            auth_threads=self._threads("auth", min(PASSWORD_THREADS, os.cpu_count() or 1)),
            rng=self._rng,
            clock=self._clock,
            free_bytes=partial(free_bytes, member_directory(self.config.data_dir)),
            is_connected=transport.is_connected,
            set_addresses=transport.update,
        )

    async def _send_snapshot(
        self,
        transport: PeerTransport,
        message: InstallSnapshot,
        copy: StoreCopy,
        read: Callable[[int, int], Awaitable[bytes]],
    ) -> None:
        url = transport.url(message.to)
        if url is None:
            raise ConnectionError(f"member {message.to:x} is not known")
        await peer_snapshot.send_snapshot(
            url,
            call_metadata(self.identity.cluster_id, self.identity.member_id, message.to),
            message,
            copy.size_bytes,
            read,
            bytes_per_second=self.config.snapshot_send_bytes_per_second,
            dial=self._dialer,
        )

    # The client port

    async def _serve_clients(self, replica: Replica, transport: PeerTransport, audit: AuditLog | None) -> None:
        config = self.config
        methods = client_methods(config, replica.api, audit=audit, clock=self._clock)
        checks = self._checks
        self._serving = replica.api
        versions = ClientVersionCounter(b"client-api-version")
        load = ServerLoad(
            config.max_inflight_bytes, config.max_connections or connections_allowed(), config.max_streams
        )
        metrics = Metrics(
            config, replica.parts, transport, checks, methods, versions, self._disk.times, self._flush_seconds, load
        )
        self._replica_metrics = metrics.render
        max_receive_bytes = config.max_request_bytes + REQUEST_OVERHEAD_BYTES
        urgent = {*URGENT, *gateway_paths(URGENT)}
        app = App(methods, max_receive_bytes=max_receive_bytes, client_versions=versions, load=load, urgent=urgent)
        gateway = Gateway(app, max_receive_bytes=max_receive_bytes, load=load) if config.enable_grpc_gateway else None
        pages = client_pages(checks, self._render_metrics, debug=config.enable_pprof)
        http = Router(
            pages | {"/debug/vars": partial(variables_page, replica.api)},
            gateway=gateway,
            origins=config.cors,
            auth_enabled=lambda: replica.state.auth.enabled,
        )
        assert self._clients is not None
        self._run_exit.push_async_callback(self._clients.stop)
        await self._clients.serve(Multiplexer(app, http), load, ping_seconds=config.grpc_keepalive_min_time_seconds)
        self._diversion.end()
        replica.parts.availability.subscribe(partial(self._diversion.follow, app))
        replica.lifecycle.subscribe(partial(self._leave_for_repair, replica))

    def _leave_for_repair(self, replica: Replica) -> None:
        """Send clients away before a replica that has just failed refuses their next call."""
        error = replica.lifecycle.failed.result()
        if isinstance(error, StoreDamaged | StateDiffers) and len(replica.state.membership.peers) > 1:
            replica.parts.availability.damaged()

    def _send_clients_away(self, away: Away | None) -> None:
        assert self._clients is not None
        self._clients.send_away(away)

    async def _serve_without_replica(self) -> None:
        """Serve health checks and metrics on the client port, and send gRPC clients to the other members."""
        pages = Router(client_pages(self._checks, self._render_metrics, debug=self.config.enable_pprof))

        async def app(scope: Scope, receive: Receive, send: Send) -> None:
            if dict(scope["headers"]).get(b"content-type", b"").startswith(b"application/grpc"):
                await send_status(
                    send, StatusError(Code.UNAVAILABLE, f"raftkv: {self._repairs.absence()}"), started=False
                )
            else:
                await pages(scope, receive, send)

        assert self._clients is not None
        self._run_exit.push_async_callback(self._clients.stop)
        await self._clients.serve(app)
        self._diversion.begin(self._repairs.absence(), served_without_replica)

    # Threads

    def _thread(self, name: str, seconds: Histogram | None = None) -> Blocking:
        """Start a thread for one kind of blocking work; `seconds` observes how long each job takes."""
        worker = WorkerThread(name)
        self._run_exit.callback(worker.stop)
        if seconds is None:
            return worker.run
        return lambda work, done: worker.run(partial(_timed, work, seconds), done)

    def _threads(self, name: str, count: int) -> Blocking:
        """Start several threads that take jobs in rotation."""
        threads = itertools.cycle([self._thread(f"{name}-{number}") for number in range(count)])
        return lambda work, done: next(threads)(work, done)


async def _completed(work: Awaitable[T]) -> T:
    """Wait for work that must not be left half done, even if the caller is cancelled."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    finally:
        await asyncio.wait([task])


def _timed(work: Callable[[], None], seconds: Histogram) -> None:
    started = time.perf_counter()
    work()
    seconds.observe(time.perf_counter() - started)
