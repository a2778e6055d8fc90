"""The unary calls that a replica answers for other members. `raftkv.transport.peer.client` makes them."""

from collections.abc import Callable

from raftkv import errors
from raftkv.pb import members_pb2, peer_pb2, rpc_pb2
from raftkv.raft import NodeId
from raftkv.replica.api import ReplicaApi
from raftkv.replica.replica import Replica
from raftkv.server.api.messages import decode
from raftkv.transport.grpc import Context, Method
from raftkv.transport.peer import PeerAuthenticator, paths


def peer_methods(authenticator: PeerAuthenticator, replica: Callable[[], Replica | None]) -> dict[str, Method]:
    """Return the methods by path. `replica` returns None while this member has none."""

    def as_member(context: Context) -> tuple[NodeId, Replica]:
        sender, started = authenticator.sender(context), replica()
        if started is None:
            raise errors.Stopped
        return sender, started

    def as_leader(context: Context) -> ReplicaApi:
        authenticator.sender(context)
        if (started := replica()) is None:
            raise errors.NotLeader
        return started.api

    async def lease_renew(request: bytes, context: Context) -> bytes:
        ttls = await as_leader(context).leases.renew_here(decode(peer_pb2.LeaseRenewRequest, request).ids)
        return peer_pb2.LeaseRenewResponse(ttls=ttls).SerializeToString()

    async def lease_time_to_live(request: bytes, context: Context) -> bytes:
        return await as_leader(context).leases.time_to_live_here(decode(rpc_pb2.LeaseTimeToLiveRequest, request))

    async def change_members(request: bytes, context: Context) -> bytes:
        changes = as_leader(context).member_changes
        return (await changes.answer(decode(peer_pb2.MemberChange, request))).SerializeToString()

    async def reconcile(request: bytes, context: Context) -> bytes:
        reconciler = as_leader(context).reconciler
        return (await reconciler.answer(decode(members_pb2.ReconcileRequest, request))).SerializeToString()

    async def probe(request: bytes, context: Context) -> bytes:
        # Check for a replica first: a member that waits to join may still have other IDs, but is no stranger.
        if (started := replica()) is None:
            raise errors.Stopped
        sender, prober = authenticator.sender(context, or_itself=True), started.components.prober
        return (await prober.answer(sender, decode(peer_pb2.ProbeRequest, request))).SerializeToString()

    async def hash_state(request: bytes, context: Context) -> bytes:
        _, started = as_member(context)
        index = decode(peer_pb2.StateHashRequest, request).index
        return (await started.components.repairs.hash_at(index)).SerializeToString()

    async def send_store(request: bytes, context: Context) -> bytes:
        sender, started = as_member(context)
        only_as_leader = decode(peer_pb2.StoreRequest, request).only_as_leader
        return (await started.components.repairs.send_store(sender, only_as_leader=only_as_leader)).SerializeToString()

    async def read_value(request: bytes, context: Context) -> bytes:
        sender, started = as_member(context)
        wanted = decode(peer_pb2.ValueRequest, request)
        return (await started.components.repairs.read_value(sender, wanted)).SerializeToString()

    async def describe_archiver(request: bytes, context: Context) -> bytes:
        _, started = as_member(context)
        return started.components.archive_source.answer().SerializeToString()

    return {
        paths.LEASE_RENEW: Method.unary(lease_renew),
        paths.LEASE_TIME_TO_LIVE: Method.unary(lease_time_to_live),
        paths.CHANGE_MEMBERS: Method.unary(change_members),
        paths.RECONCILE: Method.unary(reconcile),
        paths.PROBE: Method.unary(probe),
        paths.HASH_STATE: Method.unary(hash_state),
        paths.SEND_STORE: Method.unary(send_store),
        paths.READ_VALUE: Method.unary(read_value),
        paths.DESCRIBE_ARCHIVER: Method.unary(describe_archiver),
    }
