"""What the workloads share: their description, and clients that prepare a store and check its responses."""

import itertools
import urllib.request
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, ExitStack, closing
from functools import partial
from typing import Any, NamedTuple

from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.prefix import prefix_end
from raftkv.testing.waiting import until
from tests.support.load.calls import TIMEOUT_SECONDS, Call, Caller
from tests.support.load.errors import CheckFailed

FLAGS = ("--bcrypt-cost=4",)
"""Flags of the members."""
TXN_OPS = 100
WATCH_BATCH = 1000
"""Number of watchers that are requested before their responses are read."""
LONG_TTL_SECONDS = 3600


class Pair(NamedTuple):
    """A workload and its two full sizes, which `title` formats."""

    run: Callable[[LeaderClients, int, int], None]
    first: int
    second: int
    title: str
    members: int = 1
    target: float = 3.0
    """Highest ratio of raftkv's CPU time to etcd's that needs no explanation."""

    @property
    def name(self) -> str:
        """The name that selects the workload."""
        return self.run.__name__.replace("_", "-")

    def scaled(self, factor: float) -> Pair:
        """Return the workload with both sizes multiplied."""
        return self._replace(first=max(2, round(self.first * factor)), second=max(2, round(self.second * factor)))


def key(number: int) -> bytes:
    """Return one of the keys in `ALL_KEYS`. They sort by their numbers."""
    return b"/k/%07d" % number


def prefix(start: bytes) -> dict[str, Any]:
    """Return the fields of a request that select all keys with a prefix."""
    return {"key": start, "range_end": prefix_end(start)}


ALL_KEYS = prefix(b"/k/")


def watch_request(**fields: Any) -> pb.WatchRequest:
    """Return the request that creates a watcher."""
    return pb.WatchRequest(create_request=pb.WatchCreateRequest(**fields))


def expect(found: object, wanted: object) -> None:
    """Raise `CheckFailed` if a result is wrong."""
    if found != wanted:
        raise CheckFailed(f"expected {wanted!r:.200}, but got {found!r:.200}")


class LeaderClients(ExitStack):
    """The clients of the leader of a new cluster. A workload enters `measured()` once, after its preparation."""

    def __init__(self, url: str, measure: Callable[[LeaderClients], AbstractContextManager[None]]) -> None:
        super().__init__()
        self._url = url
        self.measured = partial(measure, self)
        self.client = self.connect()
        self.waits: list[float] = []
        """Duration (seconds) of each consistent read, if the workload makes any."""

    def connect(self) -> Caller:
        """Return a new connection, which is closed with the world."""
        return self.enter_context(closing(Caller(self._url)))

    def write(self, operations: Iterable[pb.RequestOp]) -> int:
        """Run operations in large transactions, in order. Return the last revision."""
        waiting, revision = iter(operations), 0
        while some := list(itertools.islice(waiting, TXN_OPS)):
            revision = self.client.call("Txn", pb.TxnRequest(success=some)).header.revision
        return revision

    def fill(self, keys: Iterable[bytes], value: bytes = b"v", lease: int = 0) -> int:
        """Put keys in large transactions, and return the last revision."""
        return self.write(pb.RequestOp(request_put=pb.PutRequest(key=one, value=value, lease=lease)) for one in keys)

    def put_each(self, keys: Iterable[bytes]) -> None:
        """Put each key with a call of its own, many at a time."""
        self.client.call_each("Put", (pb.PutRequest(key=one) for one in keys))

    def range(self, **fields: Any) -> Any:
        """Return the response to a Range request."""
        return self.client.call("Range", pb.RangeRequest(**fields))

    def header(self) -> Any:
        """Return a response header with the current revision and term."""
        return self.range(key=b"none").header

    def delete(self, **fields: Any) -> int:
        """Delete a range, and return the number of its keys."""
        return int(self.client.call("DeleteRange", pb.DeleteRangeRequest(**fields)).deleted)

    def grant(self, count: int, ttl: int = LONG_TTL_SECONDS) -> list[int]:
        """Grant leases, and return their IDs."""
        return [one.ID for one in self.client.call_each("LeaseGrant", [pb.LeaseGrantRequest(TTL=ttl)] * count)]

    def watchers(self) -> int:
        """Return the number of watchers, according to the metrics."""
        with urllib.request.urlopen(f"{self._url}/metrics", timeout=TIMEOUT_SECONDS) as page:
            [line] = [line for line in page if line.startswith(b"etcd_debugging_mvcc_watcher_total ")]
        return int(float(line.split()[1]))

    def wait_for_watchers(self, count: int) -> None:
        """Wait until the member has this number of watchers."""
        until(lambda: self.watchers() == count, f"{count} watchers are left", TIMEOUT_SECONDS)

    def wait_for_keys(self, count: int) -> None:
        """Wait until `ALL_KEYS` has this number of keys."""
        until(lambda: self.range(**ALL_KEYS, count_only=True).count == count, f"{count} keys exist", TIMEOUT_SECONDS)


def watch(client: Caller, requests: Iterable[pb.WatchRequest]) -> Call:
    """Open a stream, and wait until it has these watchers. They must have no events meanwhile."""
    call, waiting = client.start("Watch"), iter(requests)
    while some := list(itertools.islice(waiting, WATCH_BATCH)):
        client.send(call, *some)
        for _ in some:
            response = client.response(call)
            expect((response.created, response.cancel_reason), (True, ""))
    return call


def watch_keys(client: Caller, count: int) -> Call:
    """Open a stream with a watcher for each of the first keys."""
    return watch(client, (watch_request(key=key(number)) for number in range(count)))


def expect_events(client: Caller, call: Call, keys: Sequence[bytes]) -> None:
    """Wait for events with these keys, in any order."""
    found: list[bytes] = []
    while len(found) < len(keys):
        response = client.response(call)
        expect((response.canceled, response.cancel_reason), (False, ""))
        found += [event.kv.key for event in response.events]
    expect(sorted(found), sorted(keys))
