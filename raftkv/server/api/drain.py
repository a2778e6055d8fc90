"""Which calls a member still serves while it drains its clients, and which streams it ends."""

from collections.abc import Callable

from google.protobuf.message import DecodeError

from raftkv.pb import rpc_pb2
from raftkv.transport.grpc.drain import Headers, Rule

WATCH = "/etcdserverpb.Watch/Watch"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
STATUS = "/etcdserverpb.Maintenance/Status"
_NEED_QUORUM = ("/etcdserverpb.", "/v3lockpb.", "/v3electionpb.", "/raftkvpb.")
"""Prefixes of the API's methods. The others are those of health checks and reflection."""
_LOCAL = frozenset(
    f"/etcdserverpb.{method}"
    for method in (
        *(f"Maintenance/{name}" for name in ("Status", "Snapshot", "Hash", "HashKV", "Defragment", "MoveLeader")),
        "Lease/LeaseLeases",
    )
)
_STREAMS = frozenset((WATCH, KEEP_ALIVE, "/v3electionpb.Election/Observe"))


def _range_is_local(message: bytes) -> bool:
    return rpc_pb2.RangeRequest.FromString(message).serializable


def _txn_is_local(message: bytes) -> bool:
    txn = rpc_pb2.TxnRequest.FromString(message)
    return all(op.request_range.serializable for op in (*txn.success, *txn.failure))


def _member_list_is_local(message: bytes) -> bool:
    return not rpc_pb2.MemberListRequest.FromString(message).linearizable


def _or_malformed(is_local: Callable[[bytes], bool]) -> Callable[[bytes], bool]:
    """Wrap a predicate so that a malformed request counts as local: any other member would refuse it too."""

    def check(message: bytes) -> bool:
        try:
            return is_local(message)
        except DecodeError:
            return True

    return check


_BY_MESSAGE = {
    "/etcdserverpb.KV/Range": _or_malformed(_range_is_local),
    "/etcdserverpb.KV/RangeStream": _or_malformed(_range_is_local),
    "/etcdserverpb.KV/Txn": _or_malformed(_txn_is_local),
    "/etcdserverpb.Cluster/MemberList": _or_malformed(_member_list_is_local),
}


def is_local(path: str) -> Rule:
    """Return whether a call needs no quorum, or a function that tells from its request message."""
    return _BY_MESSAGE.get(path) or path in _LOCAL or not path.startswith(_NEED_QUORUM)


def is_leader_stream(path: str, headers: Headers) -> bool:
    """Return whether a call is a long-lived stream that requires a leader."""
    return path in _STREAMS and headers.get(b"hasleader") == b"true"


def served_when_cut_off(path: str, headers: Headers) -> Rule:
    """Select the calls served by a member without a leader.

    A stream that requires a leader is served, so that it ends with `no leader`. The drain has already ended the
    client's earlier streams. If the client comes back here, it has found no better member, and needs that error.
    """
    return is_leader_stream(path, headers) or is_local(path)


def served_without_replica(path: str, headers: Headers) -> bool:
    """Select the calls that a member without a replica does not drain: only Status.

    Status asks about this particular member, so its caller should get this member's error.
    """
    return path == STATUS


def served_when_joining(path: str, headers: Headers) -> bool:
    """Select the calls served by a joining member: Status, health checks and reflection.

    Health checks are included because raftkv's client makes one before it calls Status.
    """
    return path == STATUS or not path.startswith(_NEED_QUORUM)


def served_when_stalled(path: str, headers: Headers) -> Rule:
    """Select the calls served by a member that has a leader, but a stalled or full disk.

    These are the calls that need no quorum, and lease renewals, which need no disk.
    """
    return path == KEEP_ALIVE or is_local(path)
