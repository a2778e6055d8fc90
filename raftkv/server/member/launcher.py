"""Starting a replica with the open data of a member."""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from raftkv import errors
from raftkv.raft import NodeId
from raftkv.replica.replica import Replica
from raftkv.replica.state.membership import Membership
from raftkv.server.datadir.identity import Identity
from raftkv.server.datadir.known_peers import KnownPeers
from raftkv.server.member.first_election import hold_first_election
from raftkv.server.member.host import Host
from raftkv.server.member.peer_port import PeerPort, ReplicaCalls
from raftkv.server.member.resource_scope import ResourceScope
from raftkv.server.recovery.witnesses import Witnesses, needs_witnesses
from raftkv.store.mvcc import Store
from raftkv.store.wal import Wal, WalContents


class OpenData(NamedTuple):
    """The data of a member, ready for a replica."""

    identity: Identity
    wal: Wal
    contents: WalContents
    """What the log held when it was opened."""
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


async def launch(data: OpenData, host: Host, scope: ResourceScope, peer_port: PeerPort) -> Replica:
    """Start a replica.

    Args:
        data: its log and its store.
        host: provides threads and the network.
        scope: stops the replica when it ends.
        peer_port: passes the calls of other members to it.
    """
    replica, network = host.assemble(data.identity, data.wal, data.contents, data.store, data.membership)
    admission = _Admission(data.known_peers, replica.fail_stop.fail)
    network.attach(replica, admission.admit)
    scope.closing.push_async_callback(replica.components.incoming.close)
    scope.closing.push_async_callback(replica.close)
    scope.closing.push_async_callback(replica.components.outgoing.close)
    await peer_port.serve(ReplicaCalls(data.identity, replica, network, data.known_peers, admission.record))
    # Closed first: the server of the peer port waits for the streams of other members to end.
    scope.closing.push_async_callback(network.close)
    if replica.empty and needs_witnesses(data.identity.member_id, data.membership):
        witnesses = Witnesses(network.authenticator, data.membership, host.caller(), network.announced_urls)
        admission.open_after(scope.task(witnesses.find()))
    else:
        admission.open()
    network.start()
    replica.start()
    scope.task(hold_first_election(replica.node, network.is_connected, replica.components.wakeup.set, replica.until))
    return replica
