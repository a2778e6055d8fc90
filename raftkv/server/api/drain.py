"""Which calls a member still serves while it drains its clients, and which streams it ends."""

from collections.abc import Callable

from google.protobuf.message import DecodeError

from raftkv.pb import rpc_pb2
from raftkv.transport.grpc.drain import Headers, Rule

WATCH = "/etcdserverpb.Watch/Watch"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
STATUS = "/etcdserverpb.Maintenance/Status"
_NEED_QUORUM = ("/etcdserverpb.", "/v3lockpb.", "/v3electionpb.")
"""Prefixes of etcd's methods. The others are those of health checks and reflection."""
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
    """Also serve a request that cannot be decoded. Its handler refuses it, as that of any other member would."""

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

    A stream that requires a leader is served, so that it ends with `no leader`. That is how a client whose streams were
    ended learns that no other member is better off.
    """
    return is_leader_stream(path, headers) or is_local(path)


def served_without_replica(path: str, headers: Headers) -> bool:
    """Select the calls served by a member without a replica. Status is about this member, so it gets the
    error."""
    return path == STATUS


def served_when_joining(path: str, headers: Headers) -> bool:
    """Select the calls served by a joining member. raftkv's client calls the health service before Status."""
    return path == STATUS or not path.startswith(_NEED_QUORUM)


def served_when_stalled(path: str, headers: Headers) -> Rule:
    """Select the calls served by a member that has a leader, but a stalled or full disk. Renewals need no
    disk."""
    return path == KEEP_ALIVE or is_local(path)
