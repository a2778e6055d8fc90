"""Writes many keys in few transactions, and finds out whether that has caused an election."""

from raftkv.client import Client
from raftkv.client.rpcs import RANGE, txn_rpc
from raftkv.pb import rpc_pb2 as pb

KEYS_PER_TXN = 1000


def nested(ops: list[pb.RequestOp]) -> pb.RequestOp:
    """Return one operation that contains all these, within the default limit of operations."""
    while len(ops) > 1:
        groups = [ops[start : start + 32] for start in range(0, len(ops), 32)]
        ops = [pb.RequestOp(request_txn=pb.TxnRequest(success=group)) for group in groups]
    return ops[0]


def txn(client: Client, request: pb.TxnRequest) -> pb.TxnResponse:
    return client.call(txn_rpc(request), request)


def term_of(client: Client) -> int:
    """Return the Raft term of a linearizable read."""
    return client.call(RANGE, pb.RangeRequest(key=b"k")).header.raft_term
