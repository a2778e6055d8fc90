"""What a member serves to the other members: with a replica, before it has one, and without an ID."""

from collections.abc import Mapping, Sequence
from functools import partial

from raftkv import errors
from raftkv.pb import peer_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import NodeId
from raftkv.replica.replica import Replica
from raftkv.server.assembly import answer_rejoin, known_members
from raftkv.server.datadir.identity import Identity, RestoredToken
from raftkv.server.datadir.known_peers import KnownPeers
from raftkv.server.gateway import Router, peer_pages
from raftkv.server.member.host import Listening, Network, Remember
from raftkv.server.member.resource_scope import ResourceScope
from raftkv.server.peer_calls import peer_methods
from raftkv.transport.grpc import App, Context, Method, Multiplexer, Requests
from raftkv.transport.grpc.framing import decode
from raftkv.transport.http import ServerLoad
from raftkv.transport.peer import PeerAuthenticator
from raftkv.transport.peer import snapshot as peer_snapshot
from raftkv.transport.peer.addresses import AddressBook, Announcement
from raftkv.transport.peer.authentication import (
    announcement,
    claimed_cluster,
    claimed_history,
    claimed_sender,
    same_history,
)
from raftkv.transport.peer.paths import INTRODUCE, MEMBERS, MESSAGES, REJOIN, SNAPSHOT, VOTE

PEER_MESSAGE_BYTES = 512 << 20
"""Maximum size of a message from an authenticated member, as in etcd: a leader may have a larger --max-request-bytes.

Other requests on the peer port are read before the sender is known, and are small.
"""
PEER_INFLIGHT_BYTES = 64 << 20
"""Maximum bytes buffered for incomplete requests on the peer port."""
PEER_STREAMS = 4096
"""Maximum number of incomplete requests on the peer port; the streams of members do not count."""
MAX_ANNOUNCEMENTS = 64
"""Number of callers' announcements that are remembered. The one that was repeated longest ago is dropped first."""


class PeerPort:
    """The peer port. Each `serve` lasts until the end of the resource scope."""

    def __init__(self, listeners: Listening, scope: ResourceScope) -> None:
        self._listeners = listeners
        self._scope = scope
        self._replica: Replica | None = None
        self._network: Network | None = None
        self._record: Remember | None = None
        self._announcements: dict[tuple[NodeId, Announcement], None] = {}
        """Callers and their URLs, in the order of their last streams."""

    @property
    def announced(self) -> set[str]:
        """The peer URLs that callers have announced, including callers whose streams were refused.

        They are hints about where to look for the cluster. If all other members have moved, there is no other trace.
        """
        return {url for _, announced in self._announcements for url in announced.urls}

    def moved(self, listed: Mapping[NodeId, Sequence[str]]) -> dict[NodeId, tuple[str, ...]]:
        """Return the URLs of the callers that have announced other ones than those `listed`, by member."""
        return AddressBook(listed).moved(self._announcements)

    def attach(self, replica: Replica, network: Network, record: Remember) -> None:
        """Pass the calls of other members to a replica from now on.

        When the resource scope ends, the port stops before the resources opened so far are closed. `record` durably
        adds a new member to the known peers, which makes this member its witness.
        """
        self._replica, self._network, self._record = replica, network, record
        self._scope.closing.callback(self._detach)
        self._scope.closing.push_async_callback(self._listeners.stop)

    def _detach(self) -> None:
        self._replica = self._network = self._record = None

    async def serve(
        self, identity: Identity, known_peers: KnownPeers, instead: Mapping[str, Method] | None = None
    ) -> None:
        """Serve the calls of other members. The methods in `instead` replace the usual ones, by path.

        Until `attach`, only those methods and `INTRODUCE` are answered.
        """
        cluster_id, member_id = identity.cluster_id, identity.member_id
        authenticator = PeerAuthenticator(
            cluster_id, member_id, lambda: (self._network.authenticator if self._network else identity).history
        )
        methods = {
            INTRODUCE: Method.unary(partial(self._answer_introduction, authenticator, known_peers)),
            MEMBERS: Method.unary(partial(self._answer_members, identity)),
            REJOIN: Method.unary(partial(self._answer_rejoin, identity)),
            MESSAGES: Method.client_stream(partial(self._receive, authenticator), PEER_MESSAGE_BYTES, limited=False),
            VOTE: Method.client_stream(self._exchange_votes, PEER_MESSAGE_BYTES, limited=False),
            SNAPSHOT: Method.client_stream(self._receive_snapshot, limited=False),
            **peer_methods(authenticator, lambda: self._replica),
            **(instead or {}),
        }
        if not same_history("", identity.history):
            of_flags = RestoredToken.decode(identity.cluster_token).cluster_id_of_flags or cluster_id
            methods[INTRODUCE] = _recognising(of_flags, methods[INTRODUCE])
        pages = peer_pages(cluster_id, lambda: self._replica.state.membership.members if self._replica else ())
        await self._serve(methods, Router(pages))

    async def serve_without_identity(self, methods: Mapping[str, Method] | None = None) -> None:
        """Answer only `methods`. Refuse the messages of other members, and note the URLs that they announce."""

        async def refuse(batches: Requests, context: Context) -> bytes:
            self._note_urls(context)
            raise StatusError(Code.UNAVAILABLE, "raftkv: this member has no data")

        await self._serve({MESSAGES: Method.client_stream(refuse), **(methods or {})}, Router({}))

    async def _serve(self, methods: Mapping[str, Method], pages: Router) -> None:
        load = ServerLoad(PEER_INFLIGHT_BYTES, max_streams=PEER_STREAMS)
        self._scope.closing.push_async_callback(self._listeners.stop)
        await self._listeners.serve(Multiplexer(App(methods, load=load, urgent=methods), pages), load)

    def _note_urls(self, context: Context) -> None:
        caller = claimed_sender(context), announcement(context)
        self._announcements.pop(caller, None)
        self._announcements[caller] = None
        if len(self._announcements) > MAX_ANNOUNCEMENTS:
            del self._announcements[next(iter(self._announcements))]

    def _started(self) -> tuple[Replica, Network]:
        if self._replica is None or self._network is None:
            raise StatusError(Code.UNAVAILABLE, "raftkv: this member has not started yet")
        return self._replica, self._network

    async def _receive(self, authenticator: PeerAuthenticator, batches: Requests, context: Context) -> bytes:
        # A replica refuses a stream that is meant for its successor, but needs the caller's URLs to find out that it
        # has been replaced.
        if self._replica is None or authenticator.is_own(claimed_cluster(context), claimed_history(context)):
            self._note_urls(context)
        return await self._started()[1].receive(batches, context)

    async def _exchange_votes(self, batches: Requests, context: Context) -> bytes:
        replica, network = self._started()
        return await replica.components.votes.exchange(await network.admit(context), batches)

    async def _receive_snapshot(self, parts: Requests, context: Context) -> bytes:
        replica, network = self._started()
        sender = await network.admit(context)
        checked = network.authenticator.checked(parts, context)
        return await peer_snapshot.receive_snapshot(checked, sender, replica.node.id, replica.components.incoming.begin)

    async def _answer_members(self, identity: Identity, request: bytes, context: Context) -> bytes:
        """Return the member list to a joining member."""
        if self._replica is None:
            raise errors.Stopped
        if claimed_sender(context):
            self._started()[1].authenticator.sender(context)
        return known_members(identity, self._replica).SerializeToString()

    async def _answer_rejoin(self, identity: Identity, request: bytes, context: Context) -> bytes:
        if self._replica is None:
            raise errors.Stopped
        return await answer_rejoin(identity, self._replica, request)

    async def _answer_introduction(
        self, authenticator: PeerAuthenticator, known_peers: KnownPeers, request: bytes, context: Context
    ) -> bytes:
        """Tell a member without data whether it has taken part before, or become the witness of a new member."""
        sender = authenticator.sender(context)
        if decode(peer_pb2.Introduction, request).has_data:
            if self._replica is None or self._record is None:
                raise errors.Stopped
            membership = self._replica.state.membership
            await self._record(sender)
            answer = peer_pb2.Acquaintance(members=membership.members, changed_at=membership.changed_at)
            return answer.SerializeToString()
        empty = self._replica is None or self._replica.empty
        return peer_pb2.Acquaintance(empty=empty, took_part=sender in known_peers).SerializeToString()


def _recognising(cluster_id_of_flags: int, introduce: Method) -> Method:
    """Return `introduce` for a restored or forced cluster, whose IDs an empty member cannot derive from its flags.

    If that member were refused as a stranger, it could found a second cluster with other empty members.
    """

    async def answer(request: bytes, context: Context) -> bytes:
        founder = claimed_cluster(context) == cluster_id_of_flags and not claimed_history(context)
        if founder and not decode(peer_pb2.Introduction, request).has_data:
            return peer_pb2.Acquaintance(took_part=True).SerializeToString()
        response: bytes = await introduce.handler(request, context)
        return response

    return Method.unary(answer)
