"""A running member: a replica bound to real sockets, disks and threads.

Order of a start: bind every port, lock the data directory, open the log and the store, then serve. A port in use or a
data directory of another cluster is found before anything is written. A member without data first asks the others
whether it may take part (`raftkv.member.rejoin_check`), and only then creates its data. That can take long, so
--listen-metrics-urls are served before it.
"""

import asyncio
import contextlib
import itertools
import logging
import os
import random
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from raftkv import errors
from raftkv.api.audit_log import AuditLog, RotatingFile
from raftkv.api.peer_calls import peer_methods
from raftkv.api.rate_limits import URGENT, check_rate_limits
from raftkv.api.services import client_methods
from raftkv.auth.tokens import parse_auth_token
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
from raftkv.http.limits import connections_allowed
from raftkv.member import join, rejoin_check
from raftkv.member.assembly import (
    REJOIN,
    REQUEST_OVERHEAD_BYTES,
    answer_rejoin,
    assemble,
    known_members,
    publish,
    replica_options,
)
from raftkv.member.data_dir import DataDir, disk_error, member_directory
from raftkv.member.first_election import hold_first_election
from raftkv.member.first_start import (
    bootstrap,
    check_store_follows,
    continue_from_store,
    etcd_import_command,
    force_new_cluster,
    open_store,
)
from raftkv.member.host_names import with_listed_urls
from raftkv.member.identity import Identity, check_settings, first_members
from raftkv.member.known_peers import KnownPeers
from raftkv.member.listeners import Listeners
from raftkv.mvcc import Store
from raftkv.observe.histogram import Histogram
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.peer import MESSAGES, SNAPSHOT, PeerAuthenticator, PeerClient, PeerTransport
from raftkv.peer import snapshot as peer_snapshot
from raftkv.peer.authentication import call_metadata
from raftkv.peer.connection import Dialer
from raftkv.raft import InstallSnapshot
from raftkv.replica.api import ReplicaApi
from raftkv.replica.background import Blocking, WorkerThread
from raftkv.replica.compaction import AutoCompactor
from raftkv.replica.corruption import CorruptionCheck
from raftkv.replica.membership import Membership
from raftkv.replica.ports import Ports
from raftkv.replica.replica import Replica
from raftkv.replica.snapshot_files import StoreCopy
from raftkv.rpc import App, ClientVersionCounter, Context, Method, Multiplexer, Requests
from raftkv.status import Code, StatusError
from raftkv.wal import RefusedLog, Wal, WalContents

logger = logging.getLogger(__name__)

PEER_MESSAGE_BYTES = 512 << 20
"""Maximum size of a message from an authenticated member, as in etcd: a leader may have a larger --max-request-bytes.
Other requests on the peer port are read before the sender is known, and are small."""
PEER_INFLIGHT_BYTES = 64 << 20
"""Maximum bytes buffered for incomplete requests on the peer port."""
PEER_STREAMS = 4096
"""Maximum number of incomplete requests on the peer port; the streams of members do not count."""
PASSWORD_THREADS = 4
READ_THREADS = 4


class Member:
    """One running member: `start`, then `stop`; `wait_failed` returns when it failed by itself."""

    def __init__(self, config: Config, *, clock: Callable[[], float] = time.monotonic) -> None:
        """Describe a member. `clock` returns monotonic seconds, for leases and rate limits."""
        self.config = config
        self._clock = clock
        self._disk = OsDisk()
        self._flush_seconds = Histogram()
        self._rng = random.Random()
        self._exit = contextlib.AsyncExitStack()
        self._dialer = Dialer(dial_tls(config))
        self._ready = asyncio.Event()
        self._checks = HealthChecks(lambda: self._serving)
        self._serving: ReplicaApi | None = None
        """The replica's interface, once the client port is about to be served."""
        self._render_metrics: Callable[[], bytes] = starting_metrics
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
        """The replica, once started."""
        assert self._replica is not None, "call start() first"
        return self._replica

    @property
    def client_addresses(self) -> tuple[str, ...]:
        """`host:port` or `unix://PATH` of each client URL, known once started."""
        return self._clients.addresses if self._clients is not None else ()

    @property
    def peer_addresses(self) -> tuple[str, ...]:
        """`host:port` of each peer URL, known once started."""
        return self._peers.addresses if self._peers is not None else ()

    async def start(self) -> None:
        """Open or create the data, serve all ports and begin to take part.

        Raises:
            StartError: a port is in use; the data directory belongs to another member, is locked, damaged or not
                writable; or it is empty although this member took part before.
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
        clock = asyncio.get_running_loop().time
        try:
            check_files(config)
            tokens = parse_auth_token(
                config.auth_token, ttl_seconds=config.auth_token_ttl_seconds, clock=clock, now=time.time
            )
        except ValueError as error:
            raise StartError(str(error)) from error
        self._clients = Listeners(config, "listen-client-urls", "client", self._exit)
        self._peers = Listeners(config, "listen-peer-urls", "peer", self._exit)
        monitors = Listeners(config, "listen-metrics-urls", "client", self._exit)
        data_dir = DataDir(config.data_dir, etcd_import_command(config))
        data_dir.lock()
        self._exit.callback(data_dir.close)
        for warning in data_dir.warnings():
            logger.warning(warning)
        make_files(config)
        audit = self._open_audit_log()
        self._known_peers = KnownPeers(self._disk, data_dir.path)
        await monitors.serve(Router(metrics_pages(self._checks, lambda: self._render_metrics())))
        wal, contents, store = await self._open(data_dir)
        # Not earlier, because a refused start must not change anything.
        wal.repair()
        store.backend.tidy()
        membership = Membership(store)
        self._known_peers.mend(membership, contents)
        if contents is not None:
            continue_from_store(wal, contents, store)
        if config.force_new_cluster and contents is not None:
            force_new_cluster(config, wal, contents, membership, self.identity.member_id)
        identity = self.identity
        transport = self._transport = self._make_transport(membership)
        peer_client = PeerClient(identity.cluster_id, identity.member_id, transport.url, self._dialer)
        ports = self._make_ports(transport, peer_client)
        options = replace(replica_options(config), tokens=tokens)
        replica = self._replica = assemble(identity, wal, contents, store, membership, ports, options)
        self._exit.push_async_callback(replica.close)
        self._exit.push_async_callback(replica.parts.outgoing.close)
        if not self.peer_addresses:
            await self._serve_peers()
        self._exit.push_async_callback(peer_client.close)
        # Closed first: the server of the peer port waits for the streams of other members to end.
        self._exit.push_async_callback(transport.close)
        transport.start()
        replica.start()
        # From now on these pages read the store, so they must end before it closes.
        self._exit.push_async_callback(monitors.stop)
        await self._serve_clients(replica, transport, audit)
        self._run(hold_first_election(replica.node, transport.is_connected, replica.parts.wakeup.set))
        self._run_tasks(replica, peer_client)

    def _run_tasks(self, replica: Replica, peer_client: PeerClient) -> None:
        config = self.config
        self._run(self._publish(replica))
        api = replica.api
        compactor = AutoCompactor(replica.node, replica.state.store, api.consensus.propose)
        self._run(compactor.run(config.auto_compaction_mode, config.auto_compaction_retention))
        check = CorruptionCheck(
            replica.node,
            replica.state.alarms,
            hash_history=api.maintenance.hash,
            wait_for_leader=api.leadership.wait,
            call_peer=peer_client.call,
            propose=api.consensus.propose,
        )
        self._run(check.run(at_start=config.initial_corrupt_check, interval_seconds=config.corrupt_check_time_seconds))
        self._run(api.member_changes.promote_learners(every=config.auto_promote_learners))

    async def _publish(self, replica: Replica) -> None:
        await publish(self.config, replica)
        self._ready.set()

    def _run(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a task until the member stops."""
        self._exit.callback(asyncio.get_running_loop().create_task(work).cancel)

    async def stop(self) -> None:
        """Transfer leadership, finish the calls in progress, flush and close. Safe to call twice."""
        if self._replica is not None and not self._replica.lifecycle.failed.done():
            await self._replica.api.leadership.hand_over()
        await self._exit.aclose()

    async def wait_ready(self) -> None:
        """Wait until this member has published its name, and has thus applied all that was committed before its
        start."""
        await self._ready.wait()

    async def wait_removed(self) -> None:
        """Wait until this member has been removed from its cluster; it should be stopped then."""
        await asyncio.shield(self.replica.lifecycle.removed)

    async def wait_failed(self) -> BaseException:
        """Wait until the member fails by itself, and return the reason."""
        return await asyncio.shield(self.replica.lifecycle.failed)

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
        log = AuditLog(file, self._thread("audit"), clock=time.time)
        self._exit.push_async_callback(log.close)
        return log

    # Data

    async def _open(self, data_dir: DataDir) -> tuple[Wal, WalContents | None, Store]:
        """Open the data directory, or create its contents at the first start."""
        if not data_dir.has_log():
            wal, store = await self._first_start(data_dir)
            return wal, None, store
        try:
            wal, contents = Wal.open(self._disk, data_dir.wal)
        except RefusedLog as error:
            raise StartError(str(error)) from error
        self._exit.callback(wal.close)
        if contents.repaired:
            logger.warning("%s", contents.repaired)
        return wal, contents, self._later_start(data_dir, contents)

    def _open_store(self, data_dir: DataDir, contents: WalContents | None) -> Store:
        store = open_store(OsDisk("store"), data_dir, contents)
        # An installed snapshot replaces the backend.
        self._exit.callback(lambda: store.backend.close())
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
        await rejoin_check.check_rejoin(config, self._identity, voters, self._dialer)
        store = self._open_store(data_dir, None)
        wal = bootstrap(self._disk, data_dir, store, self._identity, founders, introduced=members)
        self._exit.callback(wal.close)
        return wal, store

    def _later_start(self, data_dir: DataDir, contents: WalContents) -> Store:
        self._identity = Identity.decode(contents.identity)
        store = self._open_store(data_dir, contents)
        check_store_follows(data_dir, store, contents)
        membership = Membership(store)
        join.check_not_removed(self.config, membership, self._identity.member_id)
        for warning in check_settings(self.config, self._identity, membership.members):
            logger.warning(warning)
        return store

    # The peer port

    async def _serve_peers(self) -> None:
        """Serve the peer port. Until the replica is assembled, only requests for the member list are answered."""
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
        }
        load = ServerLoad(PEER_INFLIGHT_BYTES, max_streams=PEER_STREAMS)
        app = App(methods, load=load, urgent=methods)
        http = Router(
            peer_pages(identity.cluster_id, lambda: self._replica.state.membership.members if self._replica else ())
        )
        assert self._peers is not None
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
        self._render_metrics = metrics.render
        max_receive_bytes = config.max_request_bytes + REQUEST_OVERHEAD_BYTES
        urgent = {*URGENT, *gateway_paths(URGENT)}
        app = App(methods, max_receive_bytes=max_receive_bytes, client_versions=versions, load=load, urgent=urgent)
        gateway = Gateway(app, max_receive_bytes=max_receive_bytes, load=load) if config.enable_grpc_gateway else None
        pages = client_pages(checks, metrics.render, debug=config.enable_pprof)
        http = Router(
            pages | {"/debug/vars": partial(variables_page, replica.api)},
            gateway=gateway,
            origins=config.cors,
            auth_enabled=lambda: replica.state.auth.enabled,
        )
        assert self._clients is not None
        await self._clients.serve(Multiplexer(app, http), load, ping_seconds=config.grpc_keepalive_min_time_seconds)

    # Threads

    def _thread(self, name: str, seconds: Histogram | None = None) -> Blocking:
        """Start a thread for one kind of blocking work; `seconds` observes how long each job takes."""
        worker = WorkerThread(name)
        self._exit.callback(worker.stop)
        if seconds is None:
            return worker.run
        return lambda work, done: worker.run(partial(_timed, work, seconds), done)

    def _threads(self, name: str, count: int) -> Blocking:
        """Start several threads that take jobs in rotation."""
        threads = itertools.cycle([self._thread(f"{name}-{number}") for number in range(count)])
        return lambda work, done: next(threads)(work, done)


def _timed(work: Callable[[], None], seconds: Histogram) -> None:
    started = time.perf_counter()
    work()
    seconds.observe(time.perf_counter() - started)
