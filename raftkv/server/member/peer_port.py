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
from raftkv.server.assembly import known_members
from raftkv.server.datadir.identity import Identity
from raftkv.server.datadir.known_peers import KnownPeers
from raftkv.server.member.host import Listening, Network, Remember
from raftkv.server.member.resource_scope import ResourceScope
from raftkv.server.member.supersession import Supersession
from raftkv.server.monitoring.pages import peer_pages
from raftkv.server.peer_calls import absent_methods, peer_methods
from raftkv.server.router import Router
from raftkv.server.start.survey import Callers
from raftkv.system.log_limit import LogLimit
from raftkv.transport.grpc import App, Context, Method, Multiplexer, Requests, Response
from raftkv.transport.grpc.method import Unary
from raftkv.transport.http import ServerLoad
from raftkv.transport.peer.addresses import Announcement
from raftkv.transport.peer.authentication import (
    REFUSAL_LOG_SECONDS,
    announcement,
    check_cluster_version,
    claimed_cluster,
    claimed_history,
    claimed_sender,
    claims_membership,
)
from raftkv.transport.peer.paths import DESCRIBE, INTRODUCE, MESSAGES, REJOIN, RELAY, SNAPSHOT, VOTE

PEER_MESSAGE_BYTES = 512 << 20
"""Maximum size of a message from an authenticated member, as in etcd: a leader may have a larger --max-request-bytes.

Other requests on the peer port are read before the sender is known, and are small.
"""
ANNOUNCEMENT_SECONDS = 30.0
"""Time for which a caller is remembered. A dead address would delay every survey."""
MAX_ANNOUNCEMENTS = 64
"""Number of callers' announcements that are remembered. The one that was repeated longest ago is dropped first."""

PeerHook = Callable[[Mapping[str, Method]], Mapping[str, Method]]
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

    async def describe(self, request: bytes, context: Context) -> bytes:
        """Answer a survey, or a member that asks whether the majority is healthy or its history is superseded."""
        if claimed_sender(context):
            self.network.authenticator.sender(context)
        rejects_caller = await self.supersession.called(decode(peer_pb2.DescribeRequest, request), context.peer)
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
        wanted = decode(peer_pb2.RejoinRequest, request)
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
        return await self.replica.components.votes.exchange(await self.network.admit(context), batches)

    def snapshot(self, parts: Requests, context: Context) -> AsyncIterator[bytes]:
        """Receive the leader's store."""
        service, checked = self.replica.components.incoming.service, self.network.authenticator.checked(parts, context)
        return service.receive(checked, partial(self.network.admit, context), self.replica.node.id)


class PeerPort:
    """The peer port. Each way of serving it lasts until the next one, or until the end of the resource scope."""

    def __init__(self, listeners: Listening, scope: ResourceScope, hook: PeerHook = dict) -> None:
        self._hook = hook
        self._listeners = listeners
        self._scope = scope
        self._refusals = LogLimit(REFUSAL_LOG_SECONDS)
        self._announcements: dict[tuple[NodeId, Announcement], float] = {}
        """Time of the last stream (the loop's clock) for each caller and its URLs, oldest first."""

    def callers(self) -> Callers:
        """Return the recent callers, including refused ones. They may be the only trace of members that moved."""
        oldest = asyncio.get_running_loop().time() - ANNOUNCEMENT_SECONDS
        return [caller for caller, time in self._announcements.items() if time >= oldest]

    async def serve(self, calls: ReplicaCalls) -> None:
        """Pass the calls of other members to a replica."""
        replica, authenticator = calls.replica, calls.network.authenticator

        async def receive(batches: Requests, context: Context) -> bytes:
            # A replica refuses a stream that is meant for its successor, but needs the caller's URLs to find out that
            # it has been replaced.
            if authenticator.is_own(claimed_cluster(context), claimed_history(context)):
                self._note_urls(context)
            return await calls.network.receive(batches, context)

        methods = {
            DESCRIBE: Method.unary(calls.describe),
            INTRODUCE: Method.unary(calls.introduce),
            REJOIN: Method.unary(calls.rejoin),
            RELAY: Method.unary(calls.relay),
            MESSAGES: Method.client_stream(receive, PEER_MESSAGE_BYTES, limited=False),
            VOTE: Method.client_stream(calls.vote, PEER_MESSAGE_BYTES, limited=False),
            SNAPSHOT: Method.bidi(calls.snapshot, limited=False),
            **peer_methods(authenticator, replica),
        }
        await self._serve(self._hook(methods), calls.identity.cluster_id, lambda: replica.state.membership.members)

    async def serve_without_replica(
        self, describe: Callable[[], peer_pb2.Description], methods: Mapping[str, Method] | None = None
    ) -> None:
        """Answer only surveys and `methods`. Refuse Raft messages, but note the URLs that their senders announce."""

        async def answer(request: bytes, context: Context) -> bytes:
            return describe().SerializeToString()

        async def refuse(batches: Requests, context: Context) -> bytes:
            self._note_urls(context)
            if claimed_sender(context):
                check_cluster_version(context, self._refusals)
            raise StatusError(Code.UNAVAILABLE, "raftkv: the member is starting, or has no usable data")

        own = {DESCRIBE: Method.unary(answer), MESSAGES: Method.client_stream(refuse, limited=False)}
        await self._serve({**absent_methods(), **own, **(methods or {})}, describe().identity.cluster_id, tuple)

    async def _serve(
        self, methods: Mapping[str, Method], cluster_id: int, members: Callable[[], Sequence[rpc_pb2.Member]]
    ) -> None:
        # Calls are limited by the budget of their connection's account, not by this one. No metric reports refusals.
        load = ServerLoad(unlimited_budget(), Scheduler(), Trust.MEMBER, partial(claims_membership, cluster_id))
        pages = Router(peer_pages(cluster_id, members))
        await self._listeners.stop()
        self._scope.closing.push_async_callback(self._listeners.stop)
        await self._listeners.serve(Multiplexer(App(methods, load, urgent=methods), pages), load)

    def _note_urls(self, context: Context) -> None:
        caller = claimed_sender(context), announcement(context)
        self._announcements.pop(caller, None)
        self._announcements[caller] = asyncio.get_running_loop().time()
        if len(self._announcements) > MAX_ANNOUNCEMENTS:
            del self._announcements[next(iter(self._announcements))]
