"""raftkvpb.Members: changes the members to a list, and relays calls to them. etcd has no such service."""

from raftkv import errors
from raftkv.pb.members_pb2 import KeepHistoryResponse, ReconcileRequest, RelayRequest, RelayResponse
from raftkv.pb.rpc_pb2 import MemberListResponse
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.api import ReplicaApi
from raftkv.server.api import relay
from raftkv.server.api.access import Rule, authorize
from raftkv.server.api.messages import decode
from raftkv.store.auth.permissions import ROOT
from raftkv.transport.grpc import Context


class MembersService:
    """Reconcile, Relay and KeepHistory."""

    def __init__(self, replica: ReplicaApi) -> None:
        self._replica = replica

    async def reconcile(self, request: bytes, context: Context) -> list[bytes]:
        """Make at most one change towards the listed members, and return what remains."""
        response = await self._replica.reconciler.step(decode(ReconcileRequest, request))
        return [self._replica.status.header(revision=0), response.SerializeToString()]

    async def relay(self, request: bytes, context: Context) -> list[bytes]:
        """Return another member's response to a call. If the call names no member, list them."""
        call = decode(RelayRequest, request)
        if call.member_id:
            response = await relay.send(self._replica.peers, call, context)
        else:
            response = MemberListResponse(members=self._replica.state.membership.members).SerializeToString()
        return [self._replica.status.header(revision=0), RelayResponse(response=response).SerializeToString()]

    async def keep_history(self, request: bytes, context: Context) -> list[bytes]:
        """Let this member's superseded history serve again.

        Raises:
            StatusError: the caller lacks the role root, the leader is silent, or this member cannot be kept.
        """
        await self._catch_up_with_leader()
        if not self._replica.status.commit_index:
            raise StatusError(Code.FAILED_PRECONDITION, "raftkv: this member has no data, and knows no access rules")
        # A member can be superseded before it has caught up, so the interceptor may have used old access rules.
        if self._replica.state.auth.enabled:
            await authorize(self._replica, Rule.ROOT, context)
        elif context.certificate_user != ROOT and self._replica.status.enables_auth_after(self._replica.state.index):
            # After a crash, only a leader can tell whether that entry is committed. The user root passes either way.
            raise errors.PermissionDenied
        others = await self._replica.standing.keep()
        response = KeepHistoryResponse(history=self._replica.state.membership.history, others=others)
        return [self._replica.status.header(revision=0), response.SerializeToString()]

    async def _catch_up_with_leader(self) -> None:
        """Wait for a read index for as long as there is a leader. A history without a quorum can still be kept."""
        read = self._replica.consensus.linearizable()
        try:
            await self._replica.until(lambda: read.done() or not self._replica.status.leader)
            if read.done():
                read.result()
        finally:
            read.cancel()
