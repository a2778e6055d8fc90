"""etcdserverpb.Cluster: the members of the cluster, and changes to them."""

from google.protobuf.message import Message

from raftkv.pb import rpc_pb2
from raftkv.pb.peer_pb2 import MemberChange
from raftkv.replica.api import ReplicaApi
from raftkv.server.api.messages import MAX_MEMBER_BYTES, check_limit, decode
from raftkv.transport.grpc import Context

NAME_WAIT_SECONDS = 3.0
"""Longest wait of MemberList for the name of a new sole voter. It is shorter than the default timeout of etcdctl."""


class ClusterService:
    """MemberAdd, MemberRemove, MemberUpdate, MemberPromote and MemberList."""

    def __init__(self, replica: ReplicaApi) -> None:
        self._replica = replica

    def _encode(self, response: Message) -> list[bytes]:
        # As in etcd, the headers of this service have no revision.
        return [self._replica.status.header(revision=0), response.SerializeToString()]

    async def member_add(self, request: bytes, context: Context) -> list[bytes]:
        """Add a voter or a learner, with a new ID."""
        check_limit("the list of peer URLs", len(request), MAX_MEMBER_BYTES)
        change = MemberChange(add=decode(rpc_pb2.MemberAddRequest, request))
        changed = await self._replica.member_changes.change(change)
        return self._encode(rpc_pb2.MemberAddResponse(member=changed.member, members=changed.members))

    async def member_remove(self, request: bytes, context: Context) -> list[bytes]:
        """Remove a member permanently."""
        change = MemberChange(remove=decode(rpc_pb2.MemberRemoveRequest, request))
        changed = await self._replica.member_changes.change(change)
        return self._encode(rpc_pb2.MemberRemoveResponse(members=changed.members))

    async def member_update(self, request: bytes, context: Context) -> list[bytes]:
        """Change the peer URLs of a member."""
        check_limit("the list of peer URLs", len(request), MAX_MEMBER_BYTES)
        change = MemberChange(update=decode(rpc_pb2.MemberUpdateRequest, request))
        changed = await self._replica.member_changes.change(change)
        return self._encode(rpc_pb2.MemberUpdateResponse(members=changed.members))

    async def member_promote(self, request: bytes, context: Context) -> list[bytes]:
        """Make a voter of a learner that has caught up."""
        change = MemberChange(promote=decode(rpc_pb2.MemberPromoteRequest, request))
        changed = await self._replica.member_changes.change(change)
        return self._encode(rpc_pb2.MemberPromoteResponse(members=changed.members))

    async def member_list(self, request: bytes, context: Context) -> list[bytes]:
        """Return the members known to this member or, if the client asks for it, a linearizable list."""
        if decode(rpc_pb2.MemberListRequest, request).linearizable:
            await self._replica.consensus.linearizable()
        membership = self._replica.state.membership
        # Some clients take their endpoints from this list.
        await self._replica.until(lambda: not membership.serves_unnamed(self._replica.status.id), NAME_WAIT_SECONDS)
        return self._encode(rpc_pb2.MemberListResponse(members=membership.members))
