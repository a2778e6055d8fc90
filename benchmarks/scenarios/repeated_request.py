"""The benchmarks that repeat one request: what they store first, and the request."""

from collections.abc import Callable
from dataclasses import dataclass

from benchmarks.clients.grpc_channel import GRANT, KEEP_ALIVE, PUT, RANGE, TXN, Connection
from benchmarks.generators.h2load import Call, Load
from raftkv.pb import rpc_pb2 as pb

SMALL = b"v" * 256
LARGE_BYTES = 1024
LIST_KEYS = 10_000
PAGE_KEYS = 500
PUTS_PER_TXN = 100
LEASE_KEYS, LEASE_SECONDS = 10, 3600

HOT = b"/registry/hot"
GUARD = b"/registry/guard"
MANY = b"/registry/pods/"
MANY_END = b"/registry/pods0"

POINTS = (Load(1, 1), Load(10, 10), Load(66, 1), Load(100, 10))
"""The usual loads. 66×1 resembles a Kubernetes API server, which has a connection for each type of resource."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Work:
    """A benchmark that repeats one request."""

    title: str
    path: str
    prepare: Callable[[Connection], bytes]
    """Stores what the request needs, and returns the request."""
    writes: bool = False
    needs_many: bool = False
    """Whether the store contains many keys of 1 KiB. Otherwise, it is empty at first."""
    loads: tuple[Load, ...] = POINTS

    def call(self, connection: Connection) -> Call:
        """Prepare an engine and return the request."""
        return Call(path=self.path, request=self.prepare(connection), writes=self.writes)


def _put(key: bytes, value: bytes = SMALL) -> bytes:
    return pb.PutRequest(key=key, value=value).SerializeToString()


def _prepare_put(_: Connection) -> bytes:
    return _put(HOT)


def _prepare_txn(connection: Connection) -> bytes:
    stored = pb.PutResponse.FromString(connection.call(PUT, _put(GUARD)))
    unchanged = pb.Compare(
        key=GUARD, target=pb.Compare.MOD, result=pb.Compare.EQUAL, mod_revision=stored.header.revision
    )
    request = pb.TxnRequest(compare=[unchanged])
    request.success.add().request_put.CopyFrom(pb.PutRequest(key=HOT, value=SMALL))
    request.failure.add().request_range.CopyFrom(pb.RangeRequest(key=HOT))
    return request.SerializeToString()


def _prepare_range(*, serializable: bool) -> Callable[[Connection], bytes]:
    def prepare(connection: Connection) -> bytes:
        connection.call(PUT, _put(HOT))
        return pb.RangeRequest(key=HOT, serializable=serializable).SerializeToString()

    return prepare


def _prepare_keepalive(connection: Connection) -> bytes:
    granted = connection.call(GRANT, pb.LeaseGrantRequest(TTL=LEASE_SECONDS).SerializeToString())
    lease = pb.LeaseGrantResponse.FromString(granted).ID
    for number in range(LEASE_KEYS):
        connection.call(PUT, pb.PutRequest(key=b"/leased/%d" % number, value=SMALL, lease=lease).SerializeToString())
    return pb.LeaseKeepAliveRequest(ID=lease).SerializeToString()


def _prepare_list(_: Connection) -> bytes:
    return pb.RangeRequest(key=MANY, range_end=many_key(LIST_KEYS)).SerializeToString()


def _prepare_page(_: Connection) -> bytes:
    return pb.RangeRequest(key=MANY, range_end=MANY_END, limit=PAGE_KEYS).SerializeToString()


def _prepare_count(_: Connection) -> bytes:
    return pb.RangeRequest(key=MANY, range_end=MANY_END, count_only=True).SerializeToString()


def sized(value_bytes: int) -> dict[str, Work]:
    """Return a put and a read of a value of this size, by name."""
    request = _put(HOT, b"v" * value_bytes)

    def stored(connection: Connection) -> bytes:
        connection.call(PUT, request)
        return pb.RangeRequest(key=HOT).SerializeToString()

    return {
        "put": Work(title=f"Put, {value_bytes:,} B", path=PUT, prepare=lambda _: request, writes=True),
        "range": Work(title=f"Range of one key, {value_bytes:,} B", path=RANGE, prepare=stored),
    }


def many_key(number: int) -> bytes:
    """Return the key with a number. Keys sort like their numbers."""
    return MANY + b"%08d" % number


def store_many(connection: Connection, count: int) -> None:
    """Store keys of 1 KiB in transactions of 100 puts, and check that all of them exist."""
    for first in range(0, count, PUTS_PER_TXN):
        request = pb.TxnRequest()
        for number in range(first, min(first + PUTS_PER_TXN, count)):
            value = (b"%08d" % number) * (LARGE_BYTES // 8)
            request.success.add().request_put.CopyFrom(pb.PutRequest(key=many_key(number), value=value))
        connection.call(TXN, request.SerializeToString())
    found = connection.range(pb.RangeRequest(key=MANY, range_end=MANY_END, count_only=True)).count
    if found != count:
        raise RuntimeError(f"stored {count} keys, but found {found}")


# Benchmarks with large responses have fewer requests in flight: 1,000 responses of 10 MiB would need too much memory.
WORKS = {
    "put": Work(title="Put 256 B", path=PUT, prepare=_prepare_put, writes=True),
    "txn": Work(title="Txn: compare and put", path=TXN, prepare=_prepare_txn, writes=True),
    "range": Work(title="Range of one key", path=RANGE, prepare=_prepare_range(serializable=False)),
    "serializable": Work(title="Range of one key, serializable", path=RANGE, prepare=_prepare_range(serializable=True)),
    "keepalive": Work(title="LeaseKeepAlive, one per stream", path=KEEP_ALIVE, prepare=_prepare_keepalive),
    "page": Work(
        title=f"Page of {PAGE_KEYS} keys of 1 KiB",
        path=RANGE,
        prepare=_prepare_page,
        needs_many=True,
        loads=(Load(1, 1), Load(10, 10)),
    ),
    "count": Work(title="Range of many keys with count_only", path=RANGE, prepare=_prepare_count, needs_many=True),
    "list": Work(
        title="List of 10,000 keys of 1 KiB",
        path=RANGE,
        prepare=_prepare_list,
        needs_many=True,
        loads=(Load(1, 1), Load(10, 1)),
    ),
}
OVERLOADED = "overload"
"""Puts with four times the load of the peak."""
VALUES, KEYSPACE, WATCHERS = "values", "keyspace", "watchers"
"""Larger values, more keys, and more watchers."""
VALUE_BYTES = (100, 1000, 10_000, 100_000, 1_000_000)
KEYS = (1000, 10_000, 100_000, 1_000_000)
MEMORY = "memory"
"""Memory of the leader with many keys of 1 KiB."""
RESTART = "restart"
"""Time until a member serves again after kill -9, and its memory, with many keys of 256 B."""
