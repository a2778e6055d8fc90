"""What a member serves to the other members: with a replica, and without one."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from raftkv import errors
from raftkv.load.accounts import Trust
from raftkv.load.memory import unlimited_budget
from raftkv.load.scheduler import Scheduler
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import NodeId
from raftkv.replica.members.replacement import ReplacementRefused
from raftkv.replica.replica import Replica
from raftkv.server.api.messages import decode
from raftkv.server.config.tls_settings import is_https
from raftkv.server.datadir.identity import Identity
from raftkv.server.datadir.known_peers import KnownPeers
from raftkv.server.member.host import Listening, Network, Remember
from raftkv.server.member.peer_certificates import NOT_A_MEMBER, CertificateCheck, PeerCertificates
from raftkv.server.member.resource_scope import ResourceScope
from raftkv.server.member.supersession import Supersession
from raftkv.server.monitoring.pages import peer_pages
from raftkv.server.peer_calls import absent_methods, known_members, peer_methods
from raftkv.server.router import Router
from raftkv.server.start.survey import Callers
from raftkv.transport.grpc import Admission, App, Context, Method, Multiplexer, Requests, Response
from raftkv.transport.grpc.method import Unary
from raftkv.transport.http import ServerLoad
from raftkv.transport.http.exchange import Exchange
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.addresses import Announcement
from raftkv.transport.peer.authentication import (
    announcement,
    claimed_cluster,
    claimed_history,
    claimed_sender,
    claims_membership,
)
from raftkv.transport.peer.client import CallUrl

PEER_MESSAGE_BYTES = 512 << 20
"""Maximum size of a message from an authenticated member, as in etcd: a leader may have a larger --max-request-bytes.

Other requests on the peer port are read before the sender is known, and are small.
"""
ANNOUNCEMENT_SECONDS = 30.0
"""Time for which a caller is remembered. A dead address would delay every survey."""
MAX_ANNOUNCEMENTS = 64
"""Number of callers' announcements that are remembered. The one that was repeated longest ago is dropped first."""

type PeerHook = Callable[[Mapping[str, Method]], Mapping[str, Method]]
"""Wraps the methods of a replica, by path."""


class ReplicaCalls(NamedTuple):
    """The handlers that need both a replica and its network or its files."""

    identity: Identity
    replica: Replica
    network: Network
    known_peers: KnownPeers
    supersession: Supersession
    record: Remember
    """Durably adds a new member to the known peers."""
    answer_relayed: Unary
    """Passes a relayed call to the client port."""
    caller: Callable[[], CallUrl]
    """Returns a function that calls other members."""

    async def describe(self, request: bytes, context: Context, *, is_trusted: bool = True) -> bytes:
        """Answer a survey, or a member that asks whether the majority is healthy or its history is superseded.

        Unless the caller `is_trusted`, its claim to lead is ignored, because that can stop a member that is alone.
        """
        if claimed_sender(context):
            self.network.authenticator.identify(context)
        asked = decode(rpcs.DESCRIBE.request, request)
        asked.leading &= is_trusted
        rejects_caller = await self.supersession.called(asked, context.peer)
        return peer_pb2.Description(
            identity=replace(self.identity, history=self.network.authenticator.history).message(),
            empty=self.replica.empty,
            known_peers=self.known_peers.members,
            known=known_members(self.replica),
            successor=self.replica.api.standing.encoded,
            rejects_caller=rejects_caller,
        ).SerializeToString()

    async def introduce(self, request: bytes, context: Context) -> bytes:
        """Register a new member as a known peer."""
        await self.record(self.network.authenticator.sender(context))
        membership = self.replica.state.membership
        return peer_pb2.Acquaintance(members=membership.members, changed_at=membership.changed_at).SerializeToString()

    async def rejoin(self, request: bytes, context: Context) -> bytes:
        """Give a new ID to a caller that has lost its data, or respond with the reason for refusing.

        Raises:
            ClusterIDMismatch: the caller belongs to another cluster or history.
            NotLeader: this member does not lead.
            Timeout: the outcome is unknown.
        """
        wanted = decode(rpcs.REJOIN.request, request)
        if not self.identity.authenticator(self.replica.state.membership).is_own(wanted.cluster_id, wanted.history):
            raise errors.ClusterIDMismatch
        try:
            member = await self.replica.api.member_changes.replace(wanted)
        except ReplacementRefused as refused:
            return peer_pb2.RejoinResponse(outcome=refused.outcome, reason=str(refused)).SerializeToString()
        return peer_pb2.RejoinResponse(
            outcome=peer_pb2.RejoinResponse.REPLACED, member_id=member, known=known_members(self.replica)
        ).SerializeToString()

    async def relay(self, request: bytes, context: Context) -> Response:
        """Answer a client of another member."""
        self.network.authenticator.sender(context)
        return await self.answer_relayed(request, context)

    async def vote(self, batches: Requests, context: Context) -> bytes:
        """Exchange votes with a member in repair."""
        voter, checked = await self.network.admit(context), self.network.authenticator.checked(batches, context)
        return await self.replica.components.votes.exchange(voter, checked)

    def snapshot(self, parts: Requests, context: Context) -> AsyncIterator[bytes]:
        """Receive the leader's store."""
        service, checked = self.replica.components.incoming.service, self.network.authenticator.checked(parts, context)
        return service.receive(checked, partial(self.network.admit, context), self.replica.node.id)


class PeerPort:
    """The peer port. Each way of serving it lasts until the next one, or until the end of the resource scope."""

    def __init__(
        self,
        listeners: Listening,
        scope: ResourceScope,
        hook: PeerHook = dict,
        certificates: PeerCertificates | None = None,
    ) -> None:
        """Create the port, which serves nothing yet.

        Args:
            listeners: the bound sockets of --listen-peer-urls.
            scope: ends each way of serving.
            hook: wraps the methods of each replica, outside their checks.
            certificates: tells members from users; by default, the port is not open to users.
        """
        self._certificates = certificates or PeerCertificates()
        self._hook = hook
        self._listeners = listeners
        self._scope = scope
        self._announcements: dict[tuple[NodeId, Announcement], float] = {}
        """Time of the last stream (the loop's clock) for each caller and its URLs, oldest first."""

    def callers(self) -> Callers:
        """Return the recent callers, including refused ones. They may be the only trace of members that moved."""
        oldest = asyncio.get_running_loop().time() - ANNOUNCEMENT_SECONDS
        return [caller for caller, time in self._announcements.items() if time >= oldest]

    async def serve(self, calls: ReplicaCalls) -> None:
        """Pass the calls of other members to a replica."""
        replica, authenticator = calls.replica, calls.network.authenticator
        check = CertificateCheck(self._certificates, replica, authenticator, calls.caller, self.callers, self._scope)
        messages = check.guard(Method.client_stream(calls.network.receive))

        async def describe(request: bytes, context: Context) -> bytes:
            # Nobody vouches for a member that this one does not list, but supersession depends on its calls.
            connection = context.request.connection
            if not replica.state.auth.has_user(connection.certificate_name):
                return await calls.describe(request, context)
            if not request:
                await check.require(context)
            return await calls.describe(request, context, is_trusted=await check.admits(connection))

        async def receive(batches: Requests, context: Context) -> bytes:
            # A replica refuses a stream that is meant for its successor, but needs the caller's URLs to find out that
            # it has been replaced.
            if authenticator.is_own(claimed_cluster(context), claimed_history(context)):
                self._note_urls(context)
            response: bytes = await messages.handler(batches, context)
            return response

        for_members = {
            rpcs.INTRODUCE.path: Method.unary(calls.introduce),
            rpcs.REJOIN.path: Method.unary(calls.rejoin),
            rpcs.RELAY.path: Method.unary(calls.relay),
            rpcs.VOTE.path: Method.client_stream(calls.vote, PEER_MESSAGE_BYTES, limited=False),
            rpcs.SNAPSHOT.path: Method.bidi(calls.snapshot, limited=False),
            **peer_methods(authenticator, replica),
        }
        methods = {
            rpcs.DESCRIBE.path: Method.unary(describe),
            rpcs.VOUCH.path: Method.unary(check.answer),
            rpcs.MESSAGES.path: Method.client_stream(receive, PEER_MESSAGE_BYTES, limited=False),
            **{path: check.guard(method) for path, method in for_members.items()},
        }
        membership = replica.state.membership
        await self._serve(self._hook(methods), calls.identity.cluster_id, lambda: membership.members, check)
        # Closed first: the server waits for the calls that wait for the check.
        self._scope.closing.callback(check.close)

    async def serve_without_replica(
        self, describe: Callable[[], peer_pb2.Description], methods: Mapping[str, Method] | None = None
    ) -> None:
        """Answer only surveys and `methods`. Refuse Raft messages, but note the URLs that their senders announce."""

        async def answer(request: bytes, context: Context) -> bytes:
            return describe().SerializeToString()

        async def refuse(batches: Requests, context: Context) -> bytes:
            self._note_urls(context)
            raise StatusError(Code.UNAVAILABLE, "raftkv: the member is starting, or has no usable data")

        own = {
            rpcs.DESCRIBE.path: Method.unary(answer),
            rpcs.VOUCH.path: Method.unary(self._certificates.answer),
            rpcs.MESSAGES.path: Method.client_stream(refuse, limited=False),
        }
        await self._serve({**absent_methods(), **own, **(methods or {})}, describe().identity.cluster_id, tuple)

    async def _serve(
        self,
        methods: Mapping[str, Method],
        cluster_id: int,
        members: Callable[[], Sequence[rpc_pb2.Member]],
        check: CertificateCheck | None = None,
    ) -> None:
        # Calls are limited by the budget of their connection's account, not by this one. No metric reports refusals.
        load = ServerLoad(unlimited_budget(), Scheduler(), Trust.MEMBER, partial(claims_membership, cluster_id))
        routes = peer_pages(cluster_id, members)
        serving, refusing = Router(routes), Router(routes, page_refusal=lambda _: NOT_A_MEMBER)

        async def pages(exchange: Exchange, admission: Admission) -> None:
            is_admitted = check is None or await check.admits(exchange.request.connection)
            await (serving if is_admitted else refusing)(exchange, admission)

        await self._listeners.stop()
        self._scope.closing.push_async_callback(self._listeners.stop)
        await self._listeners.serve(Multiplexer(App(methods, load, urgent=methods), pages), load)

    def _note_urls(self, context: Context) -> None:
        announced = announcement(context)
        secure = tuple(filter(is_https, announced.urls))
        # The caller may be a user. A repair gives entries to whatever answers at its URL.
        if secure != announced.urls and context.request.connection.certificate_hash and self._certificates.is_shared():
            announced = announced._replace(urls=secure)
        caller = claimed_sender(context), announced
        self._announcements.pop(caller, None)
        self._announcements[caller] = asyncio.get_running_loop().time()
        if len(self._announcements) > MAX_ANNOUNCEMENTS:
            del self._announcements[next(iter(self._announcements))]
