"""The RPCs of etcd's API, for `Client.call` and `Client.call_stream`."""

from dataclasses import dataclass, replace

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import Message

from raftkv.pb import rpc_pb2 as pb

type Metadata = tuple[tuple[str, str], ...]


@dataclass(frozen=True)
class Rpc[Q: Message, A: Message]:
    """A gRPC method, the classes of its messages, and how the client calls it.

    Example:
        from raftkv.client.rpcs import Rpc
        from raftkv.pb.rpc_pb2 import StatusRequest, StatusResponse
        status = Rpc("/etcdserverpb.Maintenance/Status", StatusRequest, StatusResponse, repeatable=True)
        print(client.call(status, StatusRequest()).header.revision)  # 1
    """

    path: str
    request: type[Q]
    response: type[A]
    repeatable: bool = False
    """Whether a request without a response may be sent again. That is true of all reads."""
    leader: bool = True
    """Whether a member without a leader should refuse the request immediately, instead of waiting for an election."""

    def metadata(self, token: str) -> Metadata:
        """Return the metadata of a request with this authentication token, which may be empty.

        Example:
            from raftkv.client import rpcs
            print(dict(rpcs.PUT.metadata("abc"))["token"])  # abc
        """
        leader = (("hasleader", "true"),) if self.leader else ()
        return (*leader, ("token", token)) if token else leader


def etcd_rpc[Q: Message, A: Message](
    method: str, request: type[Q], response: type[A], repeatable: bool = False, leader: bool = True
) -> Rpc[Q, A]:
    """Describe a method of etcd's API.

    Args:
        method: Service/Method, such as "KV/Range".
        request, response: the classes of its messages.
        repeatable: whether a request without a response may be sent again.
        leader: whether a member without a leader should refuse the request immediately.

    Example:
        from raftkv.client import rpcs
        from raftkv.pb.rpc_pb2 import StatusRequest, StatusResponse
        status = rpcs.etcd_rpc("Maintenance/Status", StatusRequest, StatusResponse, repeatable=True)
        print(client.call(status, StatusRequest()).header.revision)  # 1
    """
    return Rpc(f"/etcdserverpb.{method}", request, response, repeatable, leader)


PROBE = Rpc("/grpc.health.v1.Health/Check", Empty, Empty, repeatable=True, leader=False)
"""Shows whether an endpoint responds. The content of the response does not matter."""
RANGE = etcd_rpc("KV/Range", pb.RangeRequest, pb.RangeResponse, repeatable=True)
SERIALIZABLE_RANGE = replace(RANGE, leader=False)
RANGE_STREAM = etcd_rpc("KV/RangeStream", pb.RangeRequest, pb.RangeStreamResponse, repeatable=True, leader=False)
PUT = etcd_rpc("KV/Put", pb.PutRequest, pb.PutResponse)
DELETE_RANGE = etcd_rpc("KV/DeleteRange", pb.DeleteRangeRequest, pb.DeleteRangeResponse)
TXN = etcd_rpc("KV/Txn", pb.TxnRequest, pb.TxnResponse)
REPEATABLE_TXN = replace(TXN, repeatable=True)
COMPACT = etcd_rpc("KV/Compact", pb.CompactionRequest, pb.CompactionResponse)
WATCH = etcd_rpc("Watch/Watch", pb.WatchRequest, pb.WatchResponse, repeatable=True)
LEASE_GRANT = etcd_rpc("Lease/LeaseGrant", pb.LeaseGrantRequest, pb.LeaseGrantResponse)
LEASE_REVOKE = etcd_rpc("Lease/LeaseRevoke", pb.LeaseRevokeRequest, pb.LeaseRevokeResponse)
# A stream with one message in each direction is the same on the wire as a unary call.
LEASE_KEEP_ALIVE = etcd_rpc(
    "Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse, repeatable=True
)
LEASE_TIME_TO_LIVE = etcd_rpc(
    "Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest, pb.LeaseTimeToLiveResponse, repeatable=True
)
LEASE_LEASES = etcd_rpc(
    "Lease/LeaseLeases", pb.LeaseLeasesRequest, pb.LeaseLeasesResponse, repeatable=True, leader=False
)
MEMBER_LIST = etcd_rpc("Cluster/MemberList", pb.MemberListRequest, pb.MemberListResponse, repeatable=True, leader=False)
LINEARIZABLE_MEMBER_LIST = replace(MEMBER_LIST, leader=True)
MEMBER_ADD = etcd_rpc("Cluster/MemberAdd", pb.MemberAddRequest, pb.MemberAddResponse)
MEMBER_REMOVE = etcd_rpc("Cluster/MemberRemove", pb.MemberRemoveRequest, pb.MemberRemoveResponse)
MEMBER_UPDATE = etcd_rpc("Cluster/MemberUpdate", pb.MemberUpdateRequest, pb.MemberUpdateResponse)
MEMBER_PROMOTE = etcd_rpc("Cluster/MemberPromote", pb.MemberPromoteRequest, pb.MemberPromoteResponse)
STATUS = etcd_rpc("Maintenance/Status", pb.StatusRequest, pb.StatusResponse, repeatable=True, leader=False)
ALARM = etcd_rpc("Maintenance/Alarm", pb.AlarmRequest, pb.AlarmResponse)
ALARM_LIST = replace(ALARM, repeatable=True)
SNAPSHOT = etcd_rpc("Maintenance/Snapshot", pb.SnapshotRequest, pb.SnapshotResponse, repeatable=True, leader=False)
DEFRAGMENT = etcd_rpc("Maintenance/Defragment", pb.DefragmentRequest, pb.DefragmentResponse, leader=False)
DOWNGRADE = etcd_rpc("Maintenance/Downgrade", pb.DowngradeRequest, pb.DowngradeResponse)
HASH = etcd_rpc("Maintenance/Hash", pb.HashRequest, pb.HashResponse, repeatable=True, leader=False)
HASH_KV = etcd_rpc("Maintenance/HashKV", pb.HashKVRequest, pb.HashKVResponse, repeatable=True, leader=False)
MOVE_LEADER = etcd_rpc("Maintenance/MoveLeader", pb.MoveLeaderRequest, pb.MoveLeaderResponse)
# Repeating it only issues a second token.
AUTHENTICATE = etcd_rpc("Auth/Authenticate", pb.AuthenticateRequest, pb.AuthenticateResponse, repeatable=True)
AUTH_ENABLE = etcd_rpc("Auth/AuthEnable", pb.AuthEnableRequest, pb.AuthEnableResponse)
AUTH_DISABLE = etcd_rpc("Auth/AuthDisable", pb.AuthDisableRequest, pb.AuthDisableResponse)
AUTH_STATUS = etcd_rpc("Auth/AuthStatus", pb.AuthStatusRequest, pb.AuthStatusResponse, repeatable=True)
USER_ADD = etcd_rpc("Auth/UserAdd", pb.AuthUserAddRequest, pb.AuthUserAddResponse)
USER_DELETE = etcd_rpc("Auth/UserDelete", pb.AuthUserDeleteRequest, pb.AuthUserDeleteResponse)
USER_GET = etcd_rpc("Auth/UserGet", pb.AuthUserGetRequest, pb.AuthUserGetResponse, repeatable=True)
USER_LIST = etcd_rpc("Auth/UserList", pb.AuthUserListRequest, pb.AuthUserListResponse, repeatable=True)
USER_CHANGE_PASSWORD = etcd_rpc(
    "Auth/UserChangePassword", pb.AuthUserChangePasswordRequest, pb.AuthUserChangePasswordResponse
)
USER_GRANT_ROLE = etcd_rpc("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest, pb.AuthUserGrantRoleResponse)
USER_REVOKE_ROLE = etcd_rpc("Auth/UserRevokeRole", pb.AuthUserRevokeRoleRequest, pb.AuthUserRevokeRoleResponse)
ROLE_ADD = etcd_rpc("Auth/RoleAdd", pb.AuthRoleAddRequest, pb.AuthRoleAddResponse)
ROLE_DELETE = etcd_rpc("Auth/RoleDelete", pb.AuthRoleDeleteRequest, pb.AuthRoleDeleteResponse)
ROLE_GET = etcd_rpc("Auth/RoleGet", pb.AuthRoleGetRequest, pb.AuthRoleGetResponse, repeatable=True)
ROLE_LIST = etcd_rpc("Auth/RoleList", pb.AuthRoleListRequest, pb.AuthRoleListResponse, repeatable=True)
ROLE_GRANT_PERMISSION = etcd_rpc(
    "Auth/RoleGrantPermission", pb.AuthRoleGrantPermissionRequest, pb.AuthRoleGrantPermissionResponse
)
ROLE_REVOKE_PERMISSION = etcd_rpc(
    "Auth/RoleRevokePermission", pb.AuthRoleRevokePermissionRequest, pb.AuthRoleRevokePermissionResponse
)


def range_rpc(request: pb.RangeRequest) -> Rpc[pb.RangeRequest, pb.RangeResponse]:
    """Return the RPC for a Range request: a serializable read needs no leader.

    Example:
        from raftkv.client import rpcs
        from raftkv.pb.rpc_pb2 import RangeRequest
        request = RangeRequest(key=b"colour", serializable=True)
        print(client.call(rpcs.range_rpc(request), request).count)  # 0
    """
    return SERIALIZABLE_RANGE if request.serializable else RANGE


def txn_rpc(request: pb.TxnRequest) -> Rpc[pb.TxnRequest, pb.TxnResponse]:
    """Return the RPC for a Txn request: a transaction that only reads may be repeated.

    Example:
        from raftkv.client import rpcs
        from raftkv.pb.rpc_pb2 import TxnRequest
        request = TxnRequest(success=[{"request_range": {"key": b"colour"}}])
        print(client.call(rpcs.txn_rpc(request), request).succeeded)  # True
    """
    return REPEATABLE_TXN if _reads_only(request) else TXN


def _reads_only(request: pb.TxnRequest) -> bool:
    return all(
        op.HasField("request_range") or (op.HasField("request_txn") and _reads_only(op.request_txn))
        for op in (*request.success, *request.failure)
    )
