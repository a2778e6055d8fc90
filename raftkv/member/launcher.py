"""Starting a replica on real sockets, disks and threads.

A member without data first asks the others whether it may take part (`raftkv.member.rejoin_check`), and only then
creates its data.
"""

import asyncio
import logging
import os
import random
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial

from raftkv import errors
from raftkv.api.audit_log import AuditLog
from raftkv.auth.tokens import JwtTokens, SimpleTokens, parse_auth_token
from raftkv.config import Config
from raftkv.disk import OsDisk
from raftkv.member import join, rejoin_check
from raftkv.member.assembly import (
    assemble,
    replica_options,
)
from raftkv.member.backup import Backup
from raftkv.member.client_port import ClientPort
from raftkv.member.data_dir import DataDir
from raftkv.member.first_election import hold_first_election
from raftkv.member.first_start import (
    bootstrap,
    check_store_follows,
    check_store_unused,
    continue_from_store,
    force_new_cluster,
    open_log,
    open_store,
)
from raftkv.member.host_names import with_listed_urls
from raftkv.member.identity import Identity, check_settings, first_members
from raftkv.member.known_peers import KnownPeers
from raftkv.member.peer_port import PeerPort
from raftkv.member.run import Run
from raftkv.member.volume import DataVolume
from raftkv.mvcc import Store
from raftkv.observe.failpoints import failpoint
from raftkv.observe.histogram import Histogram
from raftkv.pb import rpc_pb2
from raftkv.peer import PeerClient, PeerTransport
from raftkv.peer import snapshot as peer_snapshot
from raftkv.peer.authentication import call_metadata
from raftkv.raft import InstallSnapshot
from raftkv.replica.membership import Membership
from raftkv.replica.ports import Ports
from raftkv.replica.replica import Replica
from raftkv.replica.snapshot_files import StoreCopy
from raftkv.wal import Wal, WalContents

logger = logging.getLogger(__name__)

PASSWORD_THREADS = 4
READ_THREADS = 4

AlsoCheck = Callable[[], Awaitable[None]] | None
"""A further check while a first start waits for the other members."""


def make_tokens(config: Config) -> SimpleTokens | JwtTokens:
    """Return the tokens of one replica.

    Raises:
        ValueError: --auth-token is not valid.
    """
    clock = asyncio.get_running_loop().time
    return parse_auth_token(config.auth_token, ttl_seconds=config.auth_token_ttl_seconds, clock=clock, now=time.time)


class Launcher:
    """Opens the data of a member, and starts a replica that lasts until the end of the run."""

    def __init__(
        self,
        config: Config,
        data_dir: DataDir,
        run: Run,
        peers: PeerPort,
        clients: ClientPort,
        backup: Backup,
        *,
        audit: AuditLog | None,
        clock: Callable[[], float],
    ) -> None:
        self._config = config
        self._data_dir = data_dir
        self._run = run
        self._peers = peers
        self._clients = clients
        self._backup = backup
        self._audit = audit
        self._clock = clock
        self._disk = OsDisk()
        self._flush_seconds = Histogram()
        self._rng = random.Random()
        self._identity: Identity | None = None

    @property
    def identity(self) -> Identity:
        """IDs of the cluster and of this member, known once its log is open or has been created."""
        assert self._identity is not None, "the log has not been opened"
        return self._identity

    async def launch(self, *, force: bool, also_check: AlsoCheck) -> Replica:
        """Start a replica, and serve both ports. `force` is --force-new-cluster.

        Raises:
            DamagedStore, DataLost: the data cannot be used, but the other members may be able to help.
            StartError, OSError: the start is refused for another reason, or the disk fails.
        """
        config, closing = self._config, self._run.closing
        self._known_peers = KnownPeers(self._disk, self._data_dir.path)
        wal, contents, store = await self._open(also_check)
        # Not earlier, because a refused start must not change anything.
        await self._run.blocking(wal.repair)
        await self._run.blocking(store.backend.tidy)
        await self._clients.stop()
        identity, membership = self.identity, Membership(store)
        self._known_peers.mend(membership, contents)
        if contents is not None:
            continue_from_store(wal, contents, store)
            if force:
                force_new_cluster(config, wal, contents, membership, identity.member_id)
        transport = self._make_transport(membership, lambda: replica)
        peer_client = PeerClient(identity.cluster_id, identity.member_id, transport.url, self._run.dial)
        ports = self._make_ports(transport, peer_client)
        options = replace(replica_options(config), tokens=make_tokens(config))
        replica = assemble(identity, wal, contents, store, membership, ports, options)
        # Closed after the replica, so that its last upload has every applied entry.
        self._backup.attach(replica)
        closing.push_async_callback(replica.parts.incoming.close)
        closing.push_async_callback(replica.close)
        closing.push_async_callback(replica.parts.outgoing.close)
        self._peers.attach(replica, transport)
        if contents is not None:
            await self._peers.serve(identity, self._known_peers)
        closing.push_async_callback(peer_client.close)
        # Closed first: the server of the peer port waits for the streams of other members to end.
        closing.push_async_callback(transport.close)
        transport.start()
        replica.start()
        await self._clients.serve(replica, transport, self._audit, self._disk.times, self._flush_seconds)
        self._run.task(hold_first_election(replica.node, transport.is_connected, replica.parts.wakeup.set))
        return replica

    # Data

    async def _open(self, also_check: AlsoCheck) -> tuple[Wal, WalContents | None, Store]:
        """Open the data directory, or create its contents at the first start."""
        if not self._data_dir.has_log():
            wal, store = await self._first_start(also_check)
            return wal, None, store
        wal, contents = await self._run.blocking(self.open_log)
        return wal, contents, await self._run.blocking(partial(self._later_start, contents))

    def open_log(self) -> tuple[Wal, WalContents]:
        """Open the log for this run, and take the identity from it, with the errors of `first_start.open_log`.
        Blocks."""
        wal, contents = open_log(self._disk, self._data_dir)
        self._run.closing.callback(wal.close)
        if contents.repaired:
            logger.warning("%s", contents.repaired)
        self._identity = Identity.decode(contents.identity)
        return wal, contents

    def check_store_unused(self) -> None:
        """Raise DataLost if there is a used store, although there is no log. Blocks."""
        check_store_unused(self._data_dir, self._open_store(None))

    def _open_store(self, contents: WalContents | None) -> Store:
        failpoint("store-open")
        store = open_store(OsDisk("store"), self._data_dir, contents)
        # An installed snapshot replaces the backend.
        self._run.closing.callback(lambda: store.backend.close())
        return store

    async def _first_start(self, also_check: AlsoCheck) -> tuple[Wal, Store]:
        founders: Sequence[rpc_pb2.Member]
        voters: Sequence[rpc_pb2.Member]
        members: Sequence[rpc_pb2.Member] = ()
        config = await with_listed_urls(self._config)
        if config.initial_cluster_state == "existing":
            config, known = await join.ask_members(config, self._run.dial)
            self._identity = join.joined_identity(config, known)
            founders, members = known.founders, known.members
            voters = [one for one in members if not one.isLearner]
        else:
            self._identity, founders = first_members(config)
            voters = founders
        await self._peers.serve(self.identity, self._known_peers)
        await rejoin_check.check_rejoin(config, self.identity, voters, self._run.dial, also_check)
        store = self._open_store(None)
        wal = bootstrap(self._disk, self._data_dir, store, self.identity, founders, introduced=members)
        self._run.closing.callback(wal.close)
        return wal, store

    def _later_start(self, contents: WalContents) -> Store:
        store = self._open_store(contents)
        check_store_follows(self._data_dir, store, contents)
        membership = Membership(store)
        join.check_not_removed(self._config, membership, self.identity)
        for warning in check_settings(self._config, self.identity, membership.members):
            logger.warning(warning)
        return store

    # The other members

    async def _remember_peer(self, replica: Callable[[], Replica], member: int) -> None:
        """Record durably that this member accepts messages from another one, before it accepts the first."""
        try:
            await self._known_peers.remember(member)
        except OSError as error:
            replica().lifecycle.fail(error)
            raise errors.Stopped from error

    def _make_transport(self, membership: Membership, replica: Callable[[], Replica]) -> PeerTransport:
        """`replica` is called only after the transport has been started."""
        return PeerTransport(
            self.identity.cluster_id,
            self.identity.member_id,
            on_messages=lambda *messages: replica().inbox.receive(*messages),
            on_unreachable=lambda peer: replica().inbox.unreachable(peer),
            on_down=lambda peer: replica().inbox.down(peer),
            admit=partial(self._remember_peer, replica),
            rng=self._rng,
            on_snapshot=lambda message: replica().parts.outgoing.send(message),
            is_removed=membership.is_removed,
            on_removed=lambda: replica().lifecycle.set_removed(),
            dial=self._run.dial,
        )

    def _make_ports(self, transport: PeerTransport, peer_client: PeerClient) -> Ports:
        return Ports(
            send=transport.send,
            call_peer=peer_client.call,
            send_snapshot=partial(self._send_snapshot, transport),
            wal_thread=self._run.thread("wal"),
            flush_thread=self._run.thread("flush", self._flush_seconds),
            background_thread=self._run.thread("background"),
            reclaim_thread=self._run.thread("reclaim"),
            read_threads=self._run.threads("read", READ_THREADS),
            auth_threads=self._run.threads("auth", min(PASSWORD_THREADS, os.cpu_count() or 1)),
            rng=self._rng,
            clock=self._clock,
            volume=DataVolume(self._disk, self._data_dir.path),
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
            bytes_per_second=self._config.snapshot_send_bytes_per_second,
            dial=self._run.dial,
        )
