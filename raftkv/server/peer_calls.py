"""The unary calls that a replica answers for other members. `raftkv.transport.peer.client` makes them."""

from collections.abc import Awaitable, Callable

from google.protobuf.message import Message

from raftkv.pb import log_pb2, peer_pb2, rpc_pb2
from raftkv.raft import EntryKind, NodeId, Role
from raftkv.replica.members.replacement import has_healthy_majority
from raftkv.replica.replica import Replica
from raftkv.server.api.messages import decode
from raftkv.transport.grpc import Context, Method
from raftkv.transport.peer import PeerAuthenticator, rpcs


def absent_methods() -> dict[str, Method]:
    """Return the refusals of a member without a replica, by path."""

    def refusing(error: type[Exception]) -> Method:
        async def refuse(request: bytes, context: Context) -> bytes:
            raise error

        return Method.unary(refuse)

    return {rpc.path: refusing(rpc.refusal) for rpc in rpcs.ALL if rpc.refusal}


def peer_methods(authenticator: PeerAuthenticator, replica: Replica) -> dict[str, Method]:
    """Return the methods of a replica by path. Each authenticates the sender before it decodes the request."""
    api, components = replica.api, replica.components
    methods: dict[str, Method] = {}

    def serve[Q: Message, A: Message](
        rpc: rpcs.Rpc[Q, A], answer: Callable[[NodeId, Q], Awaitable[A]], *, or_itself: bool = False
    ) -> None:
        async def handle(request: bytes, context: Context) -> bytes:
            sender = authenticator.sender(context, or_itself=or_itself)
            return (await answer(sender, decode(rpc.request, request))).SerializeToString()

        methods[rpc.path] = Method.unary(handle)

    async def lease_renew(sender: NodeId, wanted: peer_pb2.LeaseRenewRequest) -> peer_pb2.LeaseRenewResponse:
        ttls = await api.leases.renew_here(wanted.ids, wait_for_log=wanted.wait_for_log)
        return peer_pb2.LeaseRenewResponse(ttls=ttls)

    async def send_store(sender: NodeId, wanted: peer_pb2.StoreRequest) -> peer_pb2.ConfirmedStore:
        return await components.repairs.send_store(sender, only_as_leader=wanted.only_as_leader)

    async def describe_archiver(sender: NodeId, wanted: peer_pb2.ArchiverRequest) -> peer_pb2.ArchiverDescription:
        return components.archive_source.answer()

    async def lease_time_to_live(request: bytes, context: Context) -> bytes:
        authenticator.sender(context)
        return await api.leases.time_to_live_here(decode(rpcs.LEASE_TIME_TO_LIVE.request, request), context.account)

    serve(rpcs.LEASE_RENEW, lease_renew)
    serve(rpcs.CHECK_RENEWAL, lambda _, wanted: api.renewal_access.answer(wanted))
    serve(rpcs.CHANGE_MEMBERS, lambda _, wanted: api.member_changes.answer(wanted))
    serve(rpcs.RECONCILE, lambda _, wanted: api.reconciler.answer(wanted))
    serve(rpcs.PROBE, components.prober.answer, or_itself=True)
    serve(rpcs.DESCRIBE_RESTART, lambda *_: components.rolling_restart.answer())
    serve(rpcs.HASH_STATE, lambda _, wanted: components.repairs.hash_at(wanted.index))
    serve(rpcs.SEND_STORE, send_store)
    serve(rpcs.READ_VALUE, components.repairs.read_value)
    serve(rpcs.DESCRIBE_ARCHIVER, describe_archiver)
    methods[rpcs.LEASE_TIME_TO_LIVE.path] = Method.unary(lease_time_to_live)
    return methods


def known_members(replica: Replica) -> peer_pb2.KnownMembers:
    """Return the members as a replica describes them to one that starts."""
    return peer_pb2.KnownMembers(
        changed_at=replica.state.membership.changed_at,
        members=replica.state.membership.members,
        initial_members=replica.state.membership.initial_members,
        lineages=replica.state.membership.lineages.values(),
        leading=replica.node.role is Role.LEADER,
        cluster_version=replica.state.membership.versions.in_force,
        healthy_majority=has_healthy_majority(replica.node),
        awaited=_awaited_newcomers(replica),
        removed=sorted(replica.state.membership.removed),
    )


def _awaited_newcomers(replica: Replica) -> list[rpc_pb2.Member]:
    """Return the voters that have never started, if this member's election lacks only their votes.

    The result includes a voter whose addition is in the log but not yet applied. Such a voter learns its ID only when
    the election cannot succeed without it, because a leader could still replace that entry, and the new member would be
    left with an ID that the cluster does not know (docs/design.md#a-shortened-log).
    """
    awaited, log = replica.node.awaited_votes(), replica.node.log
    if not awaited:
        return []
    unapplied = log.slice(log.applied + 1, log.last_index + 1)
    added = [log_pb2.ConfChange.FromString(one.data).add for one in unapplied if one.kind is EntryKind.CONF_CHANGE]
    members = {one.ID: one for one in (*added, *replica.state.membership.members)}
    newcomers = [one for one in members.values() if one.ID in awaited and not one.name]
    return newcomers if len(newcomers) == len(awaited) else []
