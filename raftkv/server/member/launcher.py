"""Opening the data of a member, and starting a replica with it.

A member without data first asks the others whether it may take part (`raftkv.server.recovery.rejoin_check`), and only
then creates its data.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import NamedTuple

from raftkv import errors
from raftkv.pb import rpc_pb2
from raftkv.raft import NodeId
from raftkv.replica.replica import Replica
from raftkv.replica.state.membership import Membership
from raftkv.server.config import Config
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.datadir.first_start import (
    DamagedStore,
    bootstrap,
    check_store_follows,
    check_store_unused,
    continue_from_store,
    force_new_cluster,
    open_log,
    open_store,
)
from raftkv.server.datadir.host_names import with_listed_urls
from raftkv.server.datadir.identity import DataLost, Identity, check_settings, first_members
from raftkv.server.datadir.known_peers import KnownPeers
from raftkv.server.member.first_election import hold_first_election
from raftkv.server.member.host import Host
from raftkv.server.member.peer_port import PeerPort
from raftkv.server.member.resource_scope import ResourceScope
from raftkv.server.recovery import join, markers, rejoin_check
from raftkv.server.recovery.rejoin import Rejoiner
from raftkv.server.recovery.repair import other_urls
from raftkv.server.recovery.witnesses import Witnesses, needs_witnesses
from raftkv.store.mvcc import Store
from raftkv.store.wal import Wal, WalContents
from raftkv.system.failpoints import failpoint

logger = logging.getLogger(__name__)

AlsoCheck = Callable[[], Awaitable[None]] | None
"""A further check while a first start waits for the other members."""


class OpenData(NamedTuple):
    """The data of a member, ready for a replica."""

    wal: Wal
    contents: WalContents | None
    """What the log held when it was opened; None if it has just been created."""
    store: Store
    membership: Membership
    known_peers: KnownPeers


class _Admission:
    """Holds back the first message of each peer until that peer is recorded, and this member has its witnesses."""

    def __init__(self, known_peers: KnownPeers, fail: Callable[[BaseException], None]) -> None:
        self._known_peers = known_peers
        self._fail = fail
        self._opened = asyncio.Event()
        self._search: asyncio.Task[None] | None = None

    def open(self) -> None:
        """Admit peers from now on."""
        self._opened.set()

    def open_after(self, search: "asyncio.Task[None]") -> None:
        """Admit peers once the search for witnesses has succeeded."""
        self._search = search
        search.add_done_callback(lambda _: self.open())

    async def record(self, peer: NodeId) -> None:
        """Add a peer to the known peers, durably.

        Raises:
            Stopped: the disk has failed, which also stops the replica.
        """
        try:
            await self._known_peers.remember(peer)
        except OSError as error:
            self._fail(error)
            raise errors.Stopped from error

    async def admit(self, peer: NodeId) -> None:
        """Record a peer, and wait until its messages may reach the replica.

        Raises:
            Stopped: the disk has failed, or the search for witnesses has failed or was cancelled.
        """
        await self.record(peer)
        await self._opened.wait()
        if self._search is not None and (self._search.cancelled() or self._search.exception()):
            raise errors.Stopped


class Launcher:
    """Opens the data of a member, and starts a replica. Both last until the end of the resource scope."""

    def __init__(self, config: Config, data_dir: DataDir, host: Host, scope: ResourceScope, peers: PeerPort) -> None:
        """Create a launcher, which opens nothing yet.

        Args:
            config: the member's settings.
            data_dir: the locked data directory.
            host: provides disks, threads and the network.
            scope: closes everything that the launcher opens or starts.
            peers: the peer port, which is served once the member's identity is known.
        """
        self._config = config
        self._data_dir = data_dir
        self._host = host
        self._scope = scope
        self._peers = peers
        self._identity: Identity | None = None

    @property
    def identity(self) -> Identity:
        """IDs of the cluster and of this member, known once its log is open or has been created."""
        assert self._identity is not None, "the log has not been opened"
        return self._identity

    async def open(self, *, force: bool, also_check: AlsoCheck) -> OpenData:
        """Open the data directory, or create its contents at the first start. `force` is --force-new-cluster.

        A refusal leaves the directory unchanged.

        Raises:
            StoreDamaged, StateDiffers: the store cannot be used, and there are other members to repair it from.
            DataLost: the member has lost its log or its votes.
            StartError, OSError: the start is refused for another reason, or the disk fails.
        """
        host = self._host
        known_peers = await host.blocking(partial(KnownPeers, host.disk, self._data_dir.path))
        if await host.blocking(partial(self._data_dir.has_log, host.disk)):
            return await host.blocking(partial(self._later_start, known_peers, force=force))
        return await self._first_start(known_peers, also_check)

    async def launch(self, data: OpenData) -> Replica:
        """Start a replica, and let it answer on the peer port."""
        closing = self._scope.closing
        replica, network = self._host.assemble(self.identity, data.wal, data.contents, data.store, data.membership)
        admission = _Admission(data.known_peers, replica.fail_stop.fail)
        network.attach(replica, admission.admit)
        closing.push_async_callback(replica.components.incoming.close)
        closing.push_async_callback(replica.close)
        closing.push_async_callback(replica.components.outgoing.close)
        self._peers.attach(replica, network, admission.record)
        if data.contents is not None:
            await self._peers.serve(self.identity, data.known_peers)
        # Closed first: the server of the peer port waits for the streams of other members to end.
        closing.push_async_callback(network.close)
        if replica.empty and needs_witnesses(self.identity.member_id, data.membership):
            witnesses = Witnesses(network.authenticator, data.membership, self._host.caller(), network.announced_urls)
            admission.open_after(self._scope.task(witnesses.find()))
        else:
            admission.open()
        network.start()
        replica.start()
        self._scope.task(
            hold_first_election(replica.node, network.is_connected, replica.components.wakeup.set, replica.until)
        )
        return replica

    def open_log(self) -> tuple[Wal, WalContents]:
        """Open the log until the end of the resource scope, and read `identity` from it. Blocks.

        The errors are those of `raftkv.server.datadir.first_start.open_log`.
        """
        wal, contents = open_log(self._host.disk, self._data_dir, self._host.segment_bytes)
        self._scope.closing.callback(wal.close)
        if contents.repaired:
            logger.warning("%s", contents.repaired)
        self._identity = Identity.decode(contents.identity)
        return wal, contents

    def check_store_unused(self) -> None:
        """Raise DataLost if there is a used or a damaged store, although there is no log. Blocks."""
        check_store_unused(self._data_dir, self._open_store_without_log())

    def _open_store(self, contents: WalContents | None) -> Store:
        failpoint("store-open")
        store = open_store(self._host.store_disk, self._data_dir, contents, batch_keys=self._host.batch_keys)
        # Look up the backend only when closing, because installing a snapshot replaces it.
        self._scope.closing.callback(lambda: store.backend.close())
        return store

    def _open_store_without_log(self) -> Store:
        try:
            return self._open_store(None)
        except DamagedStore as refusal:
            raise DataLost(f"{refusal.damage.problem}, and the log is missing", str(refusal)) from refusal

    async def _first_start(self, known_peers: KnownPeers, also_check: AlsoCheck) -> OpenData:
        initial_members: Sequence[rpc_pb2.Member]
        members: Sequence[rpc_pb2.Member] = ()
        host = self._host
        config = await with_listed_urls(self._config, host.look_up)
        call = host.caller()
        joins = config.initial_cluster_state == "existing"
        if joins:
            config, known = await join.ask_members(config, call, host.look_up)
            self._identity = join.joined_identity(config, known)
            initial_members, members = known.initial_members, join.all_members(known)
        else:
            self._identity, initial_members = first_members(config)
        await self._peers.serve(self.identity, known_peers)
        rejoiner = Rejoiner(config, call, lambda: self._peers.announced)

        def known_voters() -> Sequence[rpc_pb2.Member]:
            return [one for one in members or initial_members if not one.isLearner]

        async def current_voters() -> Sequence[rpc_pb2.Member]:
            nonlocal members
            newer = await rejoiner.leaders_members(self.identity) if joins else None
            listed = () if newer is None else newer.members
            if own := next((one for one in listed if self.identity.member_id == one.ID), None):
                join.check_never_started(config, own)
                members = listed
                # The leader's URLs are current. Any other may be that of a copy, left at a member's former address.
                return known_voters()
            return self._with_announced_urls(known_voters())

        await rejoin_check.check_rejoin(config, self.identity, known_voters(), call, also_check, current_voters)

        def create() -> OpenData:
            store = self._open_store_without_log()
            wal = bootstrap(
                host.disk,
                self._data_dir,
                store,
                self.identity,
                initial_members,
                introduced=members,
                segment_bytes=host.segment_bytes,
            )
            self._scope.closing.callback(wal.close)
            return _tidied(OpenData(wal, None, store, Membership(store), known_peers))

        return await host.blocking(create)

    def _with_announced_urls(self, members: Sequence[rpc_pb2.Member]) -> list[rpc_pb2.Member]:
        """Return members with their listed URLs, followed by the newer ones that they have announced.

        The election may be waiting for this member, in which case no leader can tell it that the others have moved.
        """
        moved = self._peers.moved({one.ID: one.peerURLs for one in members})
        return [
            rpc_pb2.Member(ID=one.ID, peerURLs=dict.fromkeys([*one.peerURLs, *moved.get(one.ID, ())]))
            for one in members
        ]

    def _later_start(self, known_peers: KnownPeers, *, force: bool) -> OpenData:
        config, data_dir, disk = self._config, self._data_dir, self._host.disk
        wal, contents = self.open_log()
        if not force:
            markers.check_markers(disk, data_dir, self.identity)
        try:
            store = self._open_store(contents)
            check_store_follows(data_dir, store, contents)
        except DamagedStore as refusal:
            if force or other_urls(self._host.store_disk, config, data_dir, contents) is None:
                raise
            raise refusal.damage from None
        membership = Membership(store)
        join.check_not_removed(config, membership, self.identity)
        for warning in check_settings(config, self.identity, membership.members):
            logger.warning(warning)
        data = _tidied(OpenData(wal, contents, store, membership, known_peers))
        continue_from_store(wal, contents, store)
        if force:
            force_new_cluster(config, wal, contents, self._host.rng)
            self._identity = Identity.decode(contents.identity)
            markers.remove_markers(disk, data_dir)
        return data


def _tidied(data: OpenData) -> OpenData:
    """Complete or undo what a crash has interrupted. Blocks.

    Call this after all checks that can refuse the start, because a refused start must leave the data unchanged.
    """
    data.wal.repair()
    data.store.backend.tidy()
    data.known_peers.repair(data.membership, data.contents)
    return data
