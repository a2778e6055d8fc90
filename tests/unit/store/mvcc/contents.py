"""The current keys of a store."""

from raftkv.pb import kv_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.mvcc import Store


def contents(store: Store, revision: int = 0) -> list[kv_pb2.KeyValue]:
    """Return all keys at a revision."""
    request = pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)
    return list(pb.RangeResponse.FromString(b"".join(store.range(request))).kvs)
