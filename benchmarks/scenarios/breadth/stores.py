"""The data that rows work on, and the members that hold it."""

import base64
import itertools
import random
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from itertools import batched
from pathlib import Path
from typing import Any

import grpc
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message_factory import GetMessageClass

from benchmarks.generators.bulk_calls import call_each
from benchmarks.scenarios.registry import objects
from benchmarks.scenarios.stored_keys import check_count, put_in_transactions
from benchmarks.servers.contenders import ETCD
from benchmarks.servers.engines import Engine, settle
from raftkv.pb import backup_pb2, health_pb2, members_pb2, reflection_pb2, v3election_pb2, v3lock_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.prefix import prefix_end
from tests.support.load.errors import CheckFailed
from tests.support.load.grpc_protocol import GRANT, PUT
from tests.support.paths import ROOT

METHODS: dict[str, MethodDescriptor] = {
    f"{service.name}.{method.name}": method
    for module in (pb, v3lock_pb2, v3election_pb2, members_pb2, backup_pb2, health_pb2, reflection_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
"""The RPCs of the client port, by names such as `KV.Range`."""
TIMEOUT_SECONDS = 300
TTL_SECONDS = 86_400
LEASE = 0x7000
"""The ID of the lease in the data `leased`."""
VERSIONS = 10
"""Versions of each key in the data `history`."""
FIRST_REVISION = 2
_MARK_BYTES = 6
"""Length of the start of a key that identifies it in any output. It is a multiple of 3, for base64."""


def encode(method: str, **fields: Any) -> bytes:
    """Return the encoded request of a method."""
    return GetMessageClass(METHODS[method].input_type)(**fields).SerializeToString()


def below(prefix: bytes) -> dict[str, Any]:
    """Return the fields of a request for the keys with a prefix."""
    return {"key": prefix, "range_end": prefix_end(prefix)}


def count_keys(output: bytes, prefix: bytes) -> int:
    """Return how many keys with a prefix appear in an output, as text or in base64."""
    return output.count(prefix[:_MARK_BYTES]) + output.count(base64.b64encode(prefix[:_MARK_BYTES]))


class Store:
    """A sole member, and what it holds. `size` is its number of small keys; other data has a fixed part of that."""

    def __init__(self, engine: Engine, size: int, calls: int, directory: Path, resources: ExitStack) -> None:
        self.engine = engine
        self.is_etcd = engine.contender is ETCD
        self.member = engine.members[0]
        self.size = size
        self.calls = calls
        """Repetitions of a small request."""
        self.repeats = min(calls, max(3, 25_000 // size))
        """Repetitions of a request on all keys. They spread the cost of etcd's garbage collections."""
        self.directory = directory
        """The place for files that rows write."""
        self.resources = resources
        """What is closed before the member stops."""
        self.prefix = b"/keys/"
        self.keys: dict[bytes, bytes] = {}
        """The current values below `prefix`, which no row changes."""
        self.events = 0
        """Number of changes below `prefix`."""
        self._numbers = itertools.count(1)

    @property
    def key(self) -> bytes:
        """One of `keys`."""
        return next(iter(self.keys))

    def number(self) -> int:
        """Return a new number, for a name or a lease."""
        return next(self._numbers)

    def send(self, method: str, request: bytes, enough: Callable[[Any], object] | None = None, token: str = "") -> Any:
        """Return the response. Those of a stream are merged, until it ends or `enough` accepts the result."""
        descriptor = METHODS[method]
        path, merged = f"/{descriptor.containing_service.full_name}/{descriptor.name}", descriptor.output_type
        response = GetMessageClass(merged)()
        if not descriptor.server_streaming:
            return response.FromString(self.member.channel.call(path, request, TIMEOUT_SECONDS, token))
        with closing(self.member.channel.stream(path, request, TIMEOUT_SECONDS)) as stream:
            for message in stream:
                response.MergeFromString(message)
                if enough and enough(response):
                    break
        return response

    def call(self, method: str, /, **fields: Any) -> Any:
        """Call a method with the fields of its request, and return the response."""
        return self.send(method, encode(method, **fields))

    def grant(self) -> int:
        """Return the ID of a new lease."""
        return int(self.call("Lease.LeaseGrant", TTL=TTL_SECONDS).ID)

    def new_prefix(self) -> bytes:
        """Return a prefix without keys."""
        return b"/temp/%d/" % self.number()

    def copy(self, prefix: bytes = b"", suffix: bytes = b"") -> bytes:
        """Write `keys` below another prefix, by default a new one, and return it. `suffix` is added to each value."""
        prefix, start = prefix or self.new_prefix(), len(self.prefix)
        puts = (pb.PutRequest(key=prefix + k[start:], value=v + suffix) for k, v in self.keys.items())
        put_in_transactions(self.member.channel, puts)
        return prefix

    def read(self, prefix: bytes) -> dict[bytes, bytes]:
        """Return the values below a prefix, with keys as if they were below `self.prefix`."""
        return {self.prefix + one.key[len(prefix) :]: one.value for one in self.call("KV.Range", **below(prefix)).kvs}

    def cpu_seconds(self, work: Callable[[], object], quiet_seconds: float = 0.005) -> float:
        """Return the member's CPU time from the start of `work` until it has been idle for `quiet_seconds`.

        Raises:
            CheckFailed: a call has failed.
        """
        settle(self.engine, quiet_seconds=quiet_seconds)
        begin = self.engine.cpu_seconds()
        try:
            work()
        except grpc.RpcError as error:
            raise CheckFailed(f"{self.engine.kind}: {error.details()}") from error
        settle(self.engine, quiet_seconds=quiet_seconds)
        return self.engine.cpu_seconds() - begin

    def fill(self, data: str) -> None:
        """Write one of `DATA` to the empty store.

        Raises:
            CheckFailed: the store has another number of keys afterwards.
        """
        self.prefix = b"/registry/" if data == "objects" else self.prefix
        puts = list(DATA[data](self))
        if data in ("singles", "versions"):
            call_each(self.member.endpoint, PUT, puts)
        else:
            # A transaction may change a key only once.
            once = len({put.key for put in puts})
            for batch in batched(puts, once):
                put_in_transactions(self.member.channel, batch)
        self.keys, self.events = {put.key: put.value for put in puts}, len(puts)
        check_count(self.member.channel, self.prefix, len(self.keys))
        settle(self.engine, quiet_seconds=0.15)


def _puts(count: int, value_bytes: int = 64, seed: int = 0, lease: int = 0) -> Iterator[pb.PutRequest]:
    """Yield keys in folders of 100, in random order, so that their order in files differs from that of a range."""
    generator = random.Random(seed)
    for number in generator.sample(range(count), count):
        key = b"/keys/group-%04d/item-%07d" % (number // 100, number)
        yield pb.PutRequest(key=key, value=generator.randbytes(value_bytes // 2).hex().encode(), lease=lease)


def _small(store: Store) -> Iterator[pb.PutRequest]:
    return _puts(store.size)


def _leased(store: Store) -> Iterator[pb.PutRequest]:
    store.call("Lease.LeaseGrant", ID=LEASE, TTL=TTL_SECONDS)
    return _puts(store.size, lease=LEASE)


def _leases(store: Store) -> Iterator[pb.PutRequest]:
    ids = range(LEASE, LEASE + store.size // 10)
    call_each(store.member.endpoint, GRANT, (pb.LeaseGrantRequest(ID=one, TTL=TTL_SECONDS) for one in ids))
    return (
        pb.PutRequest(key=put.key, value=put.value, lease=one) for one, put in zip(ids, _puts(len(ids)), strict=True)
    )


def _objects(store: Store) -> Iterator[pb.PutRequest]:
    sample = ROOT / "examples" / "registry.jsonl"
    return (pb.PutRequest(key=key, value=value) for key, value in objects(sample, store.size // 10))


DATA: dict[str, Callable[[Store], Iterator[pb.PutRequest]]] = {
    "small": _small,
    "singles": _small,
    "large": lambda store: _puts(store.size // 10, 3072),
    "objects": _objects,
    "leased": _leased,
    "leases": _leases,
    "history": lambda store: (put for seed in range(VERSIONS) for put in _puts(store.size // VERSIONS, seed=seed)),
    "versions": lambda store: (pb.PutRequest(key=b"/keys/one", value=put.value) for put in _puts(store.size // 10)),
    # Rows that write have members of their own, so that the results of the others do not depend on the selection.
    "small-writes": _small,
    "bulk-writes": _small,
    "compactions": _small,
    "lease-writes": _leases,
}
"""The writes that fill each kind of store. `breadth --help` describes them."""
