"""For each RPC, a request that needs a permission: for the key `secret`, which has lease 7, or a lock with lease 8."""

from typing import Any

from raftkv.pb import rpc_pb2 as pb

REQUESTS: dict[str, Any] = {
    # Requests without permission. For the other RPCs, an empty request is sufficient.
    "/etcdserverpb.KV/Range": pb.RangeRequest(key=b"secret"),
    "/etcdserverpb.KV/RangeStream": pb.RangeRequest(key=b"secret"),
    "/etcdserverpb.KV/Put": pb.PutRequest(key=b"secret"),
    "/etcdserverpb.KV/DeleteRange": pb.DeleteRangeRequest(key=b"secret"),
    "/etcdserverpb.KV/Txn": pb.TxnRequest(compare=[pb.Compare(key=b"secret")]),
    "/etcdserverpb.Lease/LeaseRevoke": pb.LeaseRevokeRequest(ID=7),
    "/etcdserverpb.Lease/LeaseKeepAlive": pb.LeaseKeepAliveRequest(ID=7),
    "/etcdserverpb.Lease/LeaseTimeToLive": pb.LeaseTimeToLiveRequest(ID=7, keys=True),
    "/etcdserverpb.Watch/Watch": pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"secret")),
    "/v3lockpb.Lock/Unlock": pb.DeleteRangeRequest(key=b"secret"),
}
LEADER = b"\x0a\x06secret\x12\x06secret\x18\x01"
NESTED = b"\x0a" + bytes([len(LEADER)]) + LEADER
RAW = {
    "/v3lockpb.Lock/Lock": b"\x0a\x06secret\x10\x08",
    "/v3electionpb.Election/Campaign": b"\x0a\x06secret\x10\x08",
    "/v3electionpb.Election/Proclaim": NESTED,
    "/v3electionpb.Election/Resign": NESTED,
    "/v3electionpb.Election/Leader": b"\x0a\x06secret",
    "/v3electionpb.Election/Observe": b"\x0a\x06secret",
}


def request_for(path: str) -> bytes:
    message = REQUESTS.get(path)
    return RAW.get(path, b"") if message is None else bytes(message.SerializeToString())
