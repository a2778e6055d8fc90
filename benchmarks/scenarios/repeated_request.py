"""The scenarios in which h2load repeats one request: a put, a transaction, a read or a lease renewal."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from benchmarks.clients.grpc_channel import Channel
from benchmarks.generators.h2load import Call, drive, read_latency_ms
from benchmarks.generators.load import Load
from benchmarks.scenarios.job import Sample
from benchmarks.scenarios.stored_keys import HOT, MANY, MANY_END, SMALL, many_key
from raftkv.pb import rpc_pb2 as pb
from tests.support.load.grpc_protocol import GRANT, KEEP_ALIVE, PUT, RANGE, TXN

LIST_KEYS = 10_000
PAGE_KEYS = 500
LEASE_KEYS, LEASE_SECONDS = 10, 3600

GUARD = b"/registry/guard"

POINTS = (Load(1, 1), Load(10, 10), Load(66, 1), Load(100, 10))
"""The usual loads. 66×1 resembles a Kubernetes API server, which has a connection for each type of resource."""
PEAK, OVERLOAD = Load(100, 10), Load(400, 10)
"""The load with the highest throughput of puts, and four times that."""
OVERLOAD_PER_SLOT = 10
PILOT_PER_SLOT = 4
"""Number of requests in the first, unmeasured run, for each request in flight."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Work:
    """A benchmark that repeats one request."""

    title: str
    path: str
    prepare: Callable[[Channel], bytes]
    """Stores what the request needs, and returns the request."""
    writes: bool = False
    needs_many: bool = False
    """Whether the store contains many keys of 1 KiB. Otherwise, it is empty at first."""
    loads: tuple[Load, ...] = POINTS

    def call(self, channel: Channel) -> Call:
        """Prepare an engine and return the request."""
        return Call(path=self.path, request=self.prepare(channel), writes=self.writes)


@dataclass(frozen=True, slots=True)
class CallJob:
    """Repeats one request with h2load. `body` is a temporary file for it. `timed`: measure latencies at any load."""

    call: Call
    load: Load
    body: Path
    timed: bool = False

    def size(self, endpoint: str, seconds: float, requests: int | None) -> int:
        """Warm a member up and return the number of requests for a run."""
        least = self.load.in_flight
        if requests is not None:
            drive(endpoint, self.call, self.load, least, self.body)
            return max(requests, least)
        rate = drive(endpoint, self.call, self.load, least * PILOT_PER_SLOT, self.body)
        # The first run only warms the engine up. The second one, a third as long as a measured run, determines the
        # rate.
        rate = drive(endpoint, self.call, self.load, max(least, int(rate * seconds / 3)), self.body)
        return max(least, int(rate * seconds))

    def run(self, endpoint: str, requests: int) -> Sample:
        """Run once and return the result. Latencies are also measured if only one request is in flight at a time."""
        times = self.body.with_suffix(".times") if self.timed or self.load.in_flight == 1 else None
        rate = drive(endpoint, self.call, self.load, requests, self.body, times)
        latency = None if times is None else read_latency_ms(times, requests)
        return Sample(rate=rate, operations=requests, latency_ms=latency)


@dataclass(frozen=True, slots=True)
class OverloadJob:
    """Measures the throughput at four times the load of the peak, relative to the throughput at the peak."""

    call: Call
    body: Path

    def size(self, endpoint: str, seconds: float, requests: int | None) -> int:
        """Warm a member up and return the number of requests for a run."""
        sized = CallJob(self.call, PEAK, self.body).size(endpoint, seconds, requests)
        # Send several requests per connection, because connecting takes time as well.
        return max(sized, OVERLOAD.in_flight * OVERLOAD_PER_SLOT)

    def run(self, endpoint: str, requests: int) -> Sample:
        """Run once and return the result."""
        peak = drive(endpoint, self.call, PEAK, requests, self.body)
        overloaded = drive(endpoint, self.call, OVERLOAD, requests, self.body)
        return Sample(rate=overloaded / peak, operations=2 * requests)


def _put(key: bytes, value: bytes = SMALL) -> bytes:
    return pb.PutRequest(key=key, value=value).SerializeToString()


def _prepare_put(_: Channel) -> bytes:
    return _put(HOT)


def _prepare_txn(channel: Channel) -> bytes:
    stored = pb.PutResponse.FromString(channel.call(PUT, _put(GUARD)))
    unchanged = pb.Compare(
        key=GUARD, target=pb.Compare.MOD, result=pb.Compare.EQUAL, mod_revision=stored.header.revision
    )
    request = pb.TxnRequest(compare=[unchanged])
    request.success.add().request_put.CopyFrom(pb.PutRequest(key=HOT, value=SMALL))
    request.failure.add().request_range.CopyFrom(pb.RangeRequest(key=HOT))
    return request.SerializeToString()


def _prepare_range(*, serializable: bool) -> Callable[[Channel], bytes]:
    def prepare(channel: Channel) -> bytes:
        channel.call(PUT, _put(HOT))
        return pb.RangeRequest(key=HOT, serializable=serializable).SerializeToString()

    return prepare


def _prepare_keepalive(channel: Channel) -> bytes:
    granted = channel.call(GRANT, pb.LeaseGrantRequest(TTL=LEASE_SECONDS).SerializeToString())
    lease = pb.LeaseGrantResponse.FromString(granted).ID
    for number in range(LEASE_KEYS):
        channel.call(PUT, pb.PutRequest(key=b"/leased/%d" % number, value=SMALL, lease=lease).SerializeToString())
    return pb.LeaseKeepAliveRequest(ID=lease).SerializeToString()


def _prepare_list(_: Channel) -> bytes:
    return pb.RangeRequest(key=MANY, range_end=many_key(LIST_KEYS)).SerializeToString()


def _prepare_page(_: Channel) -> bytes:
    return pb.RangeRequest(key=MANY, range_end=MANY_END, limit=PAGE_KEYS).SerializeToString()


def _prepare_count(_: Channel) -> bytes:
    return pb.RangeRequest(key=MANY, range_end=MANY_END, count_only=True).SerializeToString()


def sized(value_bytes: int) -> dict[str, Work]:
    """Return a put and a read of a value of this size, by name."""
    request = _put(HOT, b"v" * value_bytes)

    def stored(channel: Channel) -> bytes:
        channel.call(PUT, request)
        return pb.RangeRequest(key=HOT).SerializeToString()

    return {
        "put": Work(title=f"Put, {value_bytes:,} B", path=PUT, prepare=lambda _: request, writes=True),
        "range": Work(title=f"Range of one key, {value_bytes:,} B", path=RANGE, prepare=stored),
    }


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
