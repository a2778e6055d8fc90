"""The unary calls that a replica answers for other members. `raftkv.transport.peer.client` makes them."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

from google.protobuf.message import Message

from raftkv import errors
from raftkv.pb import members_pb2, peer_pb2, rpc_pb2
from raftkv.replica.replica import Replica
from raftkv.server.api.messages import decode
from raftkv.transport.grpc import Context, Method
from raftkv.transport.peer import PeerAuthenticator, paths

M = TypeVar("M", bound=Message)


def absent_methods() -> dict[str, Method]:
    """Return the refusals of a member without a replica, by path. After NotLeader, a caller may safely ask another."""

    def refusing(error: type[Exception]) -> Method:
        async def refuse(request: bytes, context: Context) -> bytes:
            raise error

        return Method.unary(refuse)

    for_leader = (
        paths.LEASE_RENEW,
        paths.CHECK_RENEWAL,
        paths.LEASE_TIME_TO_LIVE,
        paths.CHANGE_MEMBERS,
        paths.RECONCILE,
        paths.REJOIN,
    )
    for_member = (
        paths.PROBE,
        paths.RELAY,
        paths.DESCRIBE_RESTART,
        paths.HASH_STATE,
        paths.SEND_STORE,
        paths.READ_VALUE,
        paths.DESCRIBE_ARCHIVER,
    )
    return dict.fromkeys(for_leader, refusing(errors.NotLeader)) | dict.fromkeys(for_member, refusing(errors.Stopped))


def peer_methods(authenticator: PeerAuthenticator, replica: Replica) -> dict[str, Method]:
    """Return the methods of a replica by path."""

    def answering(kind: type[M], answer: Callable[[M], Awaitable[Message]]) -> Method:
        async def handle(request: bytes, context: Context) -> bytes:
            authenticator.sender(context)
            return (await answer(decode(kind, request))).SerializeToString()

        return Method.unary(handle)

    async def lease_renew(wanted: peer_pb2.LeaseRenewRequest) -> Message:
        ttls = await replica.api.leases.renew_here(wanted.ids, wait_for_log=wanted.wait_for_log)
        return peer_pb2.LeaseRenewResponse(ttls=ttls)

    async def lease_time_to_live(request: bytes, context: Context) -> bytes:
        authenticator.sender(context)
        wanted = decode(rpc_pb2.LeaseTimeToLiveRequest, request)
        return await replica.api.leases.time_to_live_here(wanted, context.account)

    async def probe(request: bytes, context: Context) -> bytes:
        sender, prober = authenticator.sender(context, or_itself=True), replica.components.prober
        return (await prober.answer(sender, decode(peer_pb2.ProbeRequest, request))).SerializeToString()

    async def describe_restart(request: bytes, context: Context) -> bytes:
        authenticator.sender(context)
        return (await replica.components.rolling_restart.answer()).SerializeToString()

    async def send_store(request: bytes, context: Context) -> bytes:
        sender = authenticator.sender(context)
        only_as_leader = decode(peer_pb2.StoreRequest, request).only_as_leader
        return (await replica.components.repairs.send_store(sender, only_as_leader=only_as_leader)).SerializeToString()

    async def read_value(request: bytes, context: Context) -> bytes:
        sender = authenticator.sender(context)
        wanted = decode(peer_pb2.ValueRequest, request)
        return (await replica.components.repairs.read_value(sender, wanted)).SerializeToString()

    async def describe_archiver(request: bytes, context: Context) -> bytes:
        authenticator.sender(context)
        return replica.components.archive_source.answer().SerializeToString()

    return {
        paths.LEASE_RENEW: answering(peer_pb2.LeaseRenewRequest, lease_renew),
        paths.CHECK_RENEWAL: answering(peer_pb2.RenewalCheck, replica.api.renewal_access.answer),
        paths.LEASE_TIME_TO_LIVE: Method.unary(lease_time_to_live),
        paths.CHANGE_MEMBERS: answering(peer_pb2.MemberChange, replica.api.member_changes.answer),
        paths.RECONCILE: answering(members_pb2.ReconcileRequest, replica.api.reconciler.answer),
        paths.PROBE: Method.unary(probe),
        paths.DESCRIBE_RESTART: Method.unary(describe_restart),
        paths.HASH_STATE: answering(peer_pb2.StateHashRequest, lambda at: replica.components.repairs.hash_at(at.index)),
        paths.SEND_STORE: Method.unary(send_store),
        paths.READ_VALUE: Method.unary(read_value),
        paths.DESCRIBE_ARCHIVER: Method.unary(describe_archiver),
    }
