"""raftkvpb.Members: changes the members, relays calls to them, and reports on clients. etcd has no such service."""

from collections.abc import Mapping
from functools import partial

from raftkv.pb.members_pb2 import ReconcileRequest, RelayRequest, RelayResponse, TopRequest
from raftkv.pb.rpc_pb2 import MemberListResponse
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.api import ReplicaApi
from raftkv.server.api import relay, top
from raftkv.server.api.messages import MAX_LISTED_MEMBERS, MAX_MEMBER_BYTES, check_limit, decode
from raftkv.server.interceptors.samples import Samples
from raftkv.store.watch.stream import WatchStream
from raftkv.transport.grpc import Context


class MembersService:
    """Reconcile, Relay and Top."""

    def __init__(self, replica: ReplicaApi, samples: Samples, watch_streams: Mapping[WatchStream, Context]) -> None:
        self._replica = replica
        self._report = partial(top.report, samples, watch_streams)

    async def reconcile(self, request: bytes, context: Context) -> list[bytes]:
        """Make at most one change towards the listed members, and return what remains."""
        wanted = decode(ReconcileRequest, request)
        check_limit("the list", len(wanted.members), MAX_LISTED_MEMBERS, "members")
        check_limit("the plan", len(wanted.expected), 4 * MAX_LISTED_MEMBERS, "steps")
        for member in wanted.members:
            check_limit("a member with its name and URLs", member.ByteSize(), MAX_MEMBER_BYTES)
        response = await self._replica.reconciler.step(wanted)
        return [self._replica.status.header(revision=0), response.SerializeToString()]

    async def relay(self, request: bytes, context: Context) -> list[bytes]:
        """Return another member's response to a call. If the call names no member, list them."""
        call = decode(RelayRequest, request)
        if call.member_id:
            response = await relay.send(self._replica.peers, call, context)
        else:
            response = MemberListResponse(members=self._replica.state.membership.members).SerializeToString()
        return [self._replica.status.header(revision=0), RelayResponse(response=response).SerializeToString()]

    async def top(self, request: bytes, context: Context) -> list[bytes]:
        """Return what this member's clients have done recently. Raise StatusError if an age is negative."""
        wanted = decode(TopRequest, request)
        if not (wanted.seconds >= 0 and wanted.until_seconds >= 0):
            problem = f"seconds is {wanted.seconds} and until_seconds is {wanted.until_seconds}"
            raise StatusError(Code.INVALID_ARGUMENT, f"raftkv: {problem}: give 0 or more for both")
        chunks = await self._replica.scheduler.run(partial(self._report, wanted), context.allocation)
        return [self._replica.status.header(revision=0), *chunks]
