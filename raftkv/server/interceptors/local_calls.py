"""The calls that a member can answer without a quorum."""

from google.protobuf.message import DecodeError

from raftkv.pb import rpc_pb2

STATUS = "/etcdserverpb.Maintenance/Status"
RANGE = "/etcdserverpb.KV/Range"
RANGE_STREAM = "/etcdserverpb.KV/RangeStream"
RELAY = "/raftkvpb.Members/Relay"
TOP = "/raftkvpb.Members/Top"
_LOCAL = frozenset(
    f"/etcdserverpb.{method}"
    for method in (
        *(f"Maintenance/{name}" for name in ("Status", "Snapshot", "Hash", "HashKV", "Defragment", "MoveLeader")),
        "Lease/LeaseLeases",
    )
) | {RELAY, TOP}


def is_local(path: str, message: bytes) -> bool:
    """Return whether a call with this request message needs no quorum."""
    try:
        if path in (RANGE, RANGE_STREAM):
            return rpc_pb2.RangeRequest.FromString(message).serializable
        if path == "/etcdserverpb.KV/Txn":
            txn = rpc_pb2.TxnRequest.FromString(message)
            return all(op.request_range.serializable for ops in (txn.success, txn.failure) for op in ops)
        if path == "/etcdserverpb.Cluster/MemberList":
            return not rpc_pb2.MemberListRequest.FromString(message).linearizable
    except DecodeError:
        # Any other member would refuse a malformed request too.
        return True
    return path in _LOCAL
