"""The calls that a member serves while it drains its clients."""

import pytest
from google.protobuf.message import Message

from raftkv.pb import rpc_pb2 as pb
from raftkv.server.api.access import RULES
from raftkv.server.api.drain import is_local, served_when_cut_off, served_when_stalled

LEADER = {b"hasleader": b"true"}
GET, LOCAL_GET = (pb.RequestOp(request_range=pb.RangeRequest(key=b"k", serializable=one)) for one in (False, True))
PUT = pb.RequestOp(request_put=pb.PutRequest(key=b"k"))


def names(paths: set[str]) -> set[str]:
    return {path.rpartition("/")[2] for path in paths}


def test_only_calls_without_a_quorum_are_always_served() -> None:
    local = {path for path in RULES if is_local(path) is True}
    assert names({path for path in local if not path.startswith("/grpc.")}) == {
        *("Status", "Snapshot", "Hash", "HashKV", "Defragment", "MoveLeader", "LeaseLeases")
    }
    assert "/grpc.health.v1.Health/Check" in local
    assert {path for path in RULES if served_when_cut_off(path, {}) is True} == local
    strict = {path for path in RULES if served_when_cut_off(path, LEADER) is True}
    assert names(strict - local) == {"Watch", "LeaseKeepAlive", "Observe"}
    assert names({path for path in RULES if served_when_stalled(path, LEADER) is True} - local) == {"LeaseKeepAlive"}


@pytest.mark.parametrize(
    ("method", "message", "served"),
    [
        ("KV/Range", LOCAL_GET.request_range, True),
        ("KV/Range", GET.request_range, False),
        ("KV/RangeStream", LOCAL_GET.request_range, True),
        ("KV/RangeStream", GET.request_range, False),
        ("KV/Txn", pb.TxnRequest(success=[LOCAL_GET], failure=[LOCAL_GET]), True),
        ("KV/Txn", pb.TxnRequest(success=[LOCAL_GET, GET]), False),
        ("KV/Txn", pb.TxnRequest(success=[LOCAL_GET], failure=[PUT]), False),
        ("KV/Txn", pb.TxnRequest(success=[pb.RequestOp(request_txn=pb.TxnRequest(success=[PUT]))]), False),
        ("Cluster/MemberList", pb.MemberListRequest(), True),
        ("Cluster/MemberList", pb.MemberListRequest(linearizable=True), False),
    ],
)
def test_reads_are_served_if_they_are_serializable(method: str, message: Message, served: bool) -> None:
    check = is_local(f"/etcdserverpb.{method}")
    assert callable(check)
    assert check(message.SerializeToString()) is served
    assert check(b"\xff"), "the handler refuses a malformed request"
