"""Starting a replica with the open data of a member."""

import asyncio
from typing import NamedTuple

from raftkv import errors
from raftkv.raft import NodeId
from raftkv.replica.members.standing import Fact
from raftkv.replica.replica import Replica
from raftkv.replica.state.membership import Membership
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.datadir.identity import Identity
from raftkv.server.datadir.known_peers import KnownPeers
from raftkv.server.member.first_election import hold_first_election
from raftkv.server.member.host import Host
from raftkv.server.member.peer_port import PeerPort, ReplicaCalls
from raftkv.server.member.resource_scope import ResourceScope
from raftkv.server.member.yielding import Yielding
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
    data_dir: DataDir
    facts: list[Fact]
    """What the marker files say about other histories."""


async def launch(data: OpenData, host: Host, scope: ResourceScope, peer_port: PeerPort) -> Replica:
    """Start a replica.

    Args:
        data: its log and its store.
        host: provides threads and the network.
        scope: stops the replica when it ends.
        peer_port: passes the calls of other members to it.
    """
    replica, network = host.assemble(data.identity, data.wal, data.contents, data.store, data.membership)
    started = asyncio.Event()
    search: asyncio.Task[None] | None = None

    async def record(peer: NodeId) -> None:
        try:
            await data.known_peers.remember(peer)
        except OSError as error:
            replica.fail_stop.fail(error)
            raise errors.Stopped from error

    async def admit(peer: NodeId) -> None:
        """Hold back a peer's first message until that peer is recorded, and this member has its witnesses."""
        await record(peer)
        await started.wait()
        if search is not None:
            await asyncio.wait([search])
            if search.cancelled() or search.exception():
                raise errors.Stopped

    replica.api.standing.saved(data.facts)
    replica.api.standing.add(data.facts)
    yielding = Yielding(replica, network.authenticator, host, data.data_dir)
    network.authenticator.follow(replica.components.founding)
    network.attach(replica, admit)
    scope.closing.push_async_callback(replica.components.incoming.close)
    scope.closing.push_async_callback(replica.close)
    scope.closing.push_async_callback(replica.components.outgoing.close)
    calls = ReplicaCalls(data.identity, replica, network, data.known_peers, yielding, record, host.answer_relayed)
    await peer_port.serve(calls)
    # Closed first: the server of the peer port waits for the streams of other members to end.
    scope.closing.push_async_callback(network.close)
    if replica.empty and needs_witnesses(data.identity.member_id, data.membership):
        witnesses = Witnesses(network.authenticator, data.membership, host.caller(), network.announced_urls)
        search = scope.task(witnesses.find())
    started.set()
    network.start()
    replica.start()
    scope.task(hold_first_election(replica.node, network.is_connected, replica.components.wakeup.set, replica.until))
    scope.task(yielding.ask())
    scope.task(yielding.save())
    return replica
