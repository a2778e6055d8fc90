"""Unary calls between members. Raft messages and snapshots use `raftkv.transport.peer` instead."""

from collections.abc import Callable

from raftkv import errors
from raftkv.pb import members_pb2, peer_pb2, rpc_pb2
from raftkv.replica.api import ReplicaApi
from raftkv.replica.archive_source import PEER_DESCRIBE_ARCHIVER, ArchiveSource
from raftkv.replica.integrity.consistency import PEER_HASH_STATE
from raftkv.replica.integrity.repairs import PEER_SEND_STORE, Repairs
from raftkv.replica.integrity.value_fetcher import PEER_READ_VALUE
from raftkv.replica.requests.leases import PEER_RENEW, PEER_TIME_TO_LIVE
from raftkv.replica.requests.member_changes import PEER_CHANGE
from raftkv.replica.requests.reconciler import PEER_RECONCILE
from raftkv.server.api.messages import decode
from raftkv.transport.grpc import Context, Method
from raftkv.transport.peer import PeerAuthenticator


def peer_methods(cluster_id: int, member_id: int, replica: Callable[[], ReplicaApi | None]) -> dict[str, Method]:
    """Return the methods by path. `replica` returns None until this member has started."""
    authenticator = PeerAuthenticator(cluster_id, member_id)

    def authenticated(context: Context) -> ReplicaApi:
        authenticator.sender(context)
        started = replica()
        if started is None:
            raise errors.NotLeader
        return started

    async def renew(request: bytes, context: Context) -> bytes:
        leases = authenticated(context).leases
        ttls = await leases.renew_here(decode(peer_pb2.LeaseRenewRequest, request).ids)
        return peer_pb2.LeaseRenewResponse(ttls=ttls).SerializeToString()

    async def time_to_live(request: bytes, context: Context) -> bytes:
        leases = authenticated(context).leases
        return await leases.time_to_live_here(decode(rpc_pb2.LeaseTimeToLiveRequest, request))

    async def change_members(request: bytes, context: Context) -> bytes:
        changes = authenticated(context).member_changes
        return (await changes.answer(decode(peer_pb2.MemberChange, request))).SerializeToString()

    async def reconcile(request: bytes, context: Context) -> bytes:
        reconciler = authenticated(context).reconciler
        return (await reconciler.answer(decode(members_pb2.ReconcileRequest, request))).SerializeToString()

    return {
        PEER_RENEW: Method.unary(renew),
        PEER_TIME_TO_LIVE: Method.unary(time_to_live),
        PEER_CHANGE: Method.unary(change_members),
        PEER_RECONCILE: Method.unary(reconcile),
    }


def repair_methods(cluster_id: int, member_id: int, repairs: Callable[[], Repairs | None]) -> dict[str, Method]:
    """Return the methods by which members compare and repair each other. `repairs` returns None without a replica."""
    authenticator = PeerAuthenticator(cluster_id, member_id)

    def authenticated(context: Context) -> tuple[int, Repairs]:
        sender, started = authenticator.sender(context), repairs()
        if started is None:
            raise errors.Stopped
        return sender, started

    async def hash_state(request: bytes, context: Context) -> bytes:
        _, started = authenticated(context)
        return (await started.hash_at(decode(peer_pb2.StateHashRequest, request).index)).SerializeToString()

    async def send_store(request: bytes, context: Context) -> bytes:
        sender, started = authenticated(context)
        as_leader = decode(peer_pb2.StoreRequest, request).only_as_leader
        return (await started.send_store(sender, only_as_leader=as_leader)).SerializeToString()

    async def read_value(request: bytes, context: Context) -> bytes:
        sender, started = authenticated(context)
        return (await started.read_value(sender, decode(peer_pb2.ValueRequest, request))).SerializeToString()

    return {
        PEER_HASH_STATE: Method.unary(hash_state),
        PEER_SEND_STORE: Method.unary(send_store),
        PEER_READ_VALUE: Method.unary(read_value),
    }


def backup_methods(cluster_id: int, member_id: int, source: Callable[[], ArchiveSource | None]) -> dict[str, Method]:
    """Return the method by which archivers compare clocks and settings. `source` returns None without a replica."""
    authenticator = PeerAuthenticator(cluster_id, member_id)

    async def describe_archiver(request: bytes, context: Context) -> bytes:
        authenticator.sender(context)
        if (started := source()) is None:
            raise errors.Stopped
        return started.answer().SerializeToString()

    return {PEER_DESCRIBE_ARCHIVER: Method.unary(describe_archiver)}
