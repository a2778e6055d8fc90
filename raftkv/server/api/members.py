"""raftkvpb.Members: changes the members to a list, for `raftctl member reconcile`. etcd has no such service."""

from raftkv.pb.members_pb2 import ReconcileRequest
from raftkv.replica.api import ReplicaApi
from raftkv.server.api.messages import decode
from raftkv.transport.grpc import Context


class MembersService:
    """Reconcile."""

    def __init__(self, replica: ReplicaApi) -> None:
        self._replica = replica

    async def reconcile(self, request: bytes, context: Context) -> list[bytes]:
        """Make at most one change towards the listed members, and return what remains."""
        response = await self._replica.reconciler.step(decode(ReconcileRequest, request))
        return [self._replica.status.header(revision=0), response.SerializeToString()]
