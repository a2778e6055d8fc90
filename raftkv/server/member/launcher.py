"""Starting a replica with the open data of a member."""

import asyncio

from raftkv import errors
from raftkv.raft import NodeId
from raftkv.replica.replica import Replica
from raftkv.server.member.first_election import hold_first_election
from raftkv.server.member.host import Host, OpenData
from raftkv.server.member.other_members import OtherMembers
from raftkv.server.member.peer_port import PeerPort, ReplicaCalls
from raftkv.server.member.resource_scope import ResourceScope
from raftkv.server.member.supersession import Supersession
from raftkv.server.start.registration import Registration, must_register


async def launch(data: OpenData, host: Host, scope: ResourceScope, peer_port: PeerPort) -> Replica:
    """Start a replica.

    Args:
        data: its log and its store.
        scope: stops the replica when it ends.
        peer_port: passes the calls of other members to it.
    """
    replica, network = host.assemble(data)
    started = asyncio.Event()
    registering: asyncio.Task[None] | None = None

    async def record(peer: NodeId) -> None:
        try:
            await data.known_peers.remember(peer)
        except OSError as error:
            replica.fail_stop.fail(error)
            raise errors.Stopped from error

    async def admit(peer: NodeId) -> None:
        """Hold back a peer's first message until that peer is recorded, and this member has registered."""
        await record(peer)
        await started.wait()
        if registering is not None:
            await asyncio.wait([registering])
            if registering.cancelled() or registering.exception():
                raise errors.Stopped

    supersession = Supersession(replica, network.authenticator, host, data)
    network.authenticator.follow(replica.components.founding, OtherMembers(replica))
    network.attach(replica, admit)
    scope.closing.push_async_callback(replica.components.incoming.close)
    scope.closing.push_async_callback(replica.close)
    scope.closing.push_async_callback(replica.components.outgoing.close)
    calls = ReplicaCalls(
        data.identity, replica, network, data.known_peers, supersession, record, host.answer_relayed, host.caller
    )
    await peer_port.serve(calls)
    # Closed first: the server of the peer port waits for the streams of other members to end.
    scope.closing.push_async_callback(network.close)
    if replica.empty and must_register(data.identity.member_id, data.membership):
        registration = Registration(network.authenticator, data.membership, host.caller(), network.announced_urls)
        registering = scope.task(registration.run())
    started.set()
    network.start()
    replica.start()
    scope.task(hold_first_election(replica.node, network.is_connected, replica.components.wakeup.set, replica.until))
    scope.task(supersession.ask())
    scope.task(supersession.save())
    return replica
