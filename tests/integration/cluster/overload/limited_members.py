"""Members with a real memory limit, and calls that fill or read them."""

import contextlib
import itertools
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc

from raftkv.admin.doctor.pages import MetricsPage
from raftkv.pb import rpc_pb2 as pb
from tests.integration.cluster.http_pages import get
from tests.integration.cluster.overload.large_txns import nested
from tests.support.faults.cgroups import CONFINED, MemoryGroup, memory_group
from tests.support.programs.processes import STABLE_LEADER, Cluster, Process

MIB = 1 << 20
SECONDS = 600.0
ALL: dict[str, Any] = {"key": b"k/", "range_end": b"k0"}
UNAVAILABLE = grpc.StatusCode.UNAVAILABLE


@contextlib.contextmanager
def limited(directory: Path, size: int, limit: int, *flags: str, killed: bool = False) -> Iterator[Cluster]:
    """Run members in a control group each. At the end, check whether the kernel has `killed` one."""
    with contextlib.ExitStack() as stack:
        groups: list[MemoryGroup] = [stack.enter_context(memory_group(limit)) for _ in range(size)]
        running = stack.enter_context(Cluster(directory, size, *STABLE_LEADER, *flags, program=CONFINED))
        for member, group in zip(running.members, groups, strict=True):
            group.confine(member)
        running.start()
        try:
            yield running
            print("peak resident MiB:", [one.peak_resident_bytes() // MIB for one in running.serving_members()])
        finally:
            assert any(group.kills() for group in groups) == killed


def connect(member: Process, *, reads: bool = True) -> grpc.Channel:
    """Return a connection of its own. Unless it `reads`, its flow-control windows stay small."""
    options = {"max_receive_message_length": -1, "use_local_subchannel_pool": 1, "http2.bdp_probe": int(reads)}
    return grpc.insecure_channel(member.endpoint, [(f"grpc.{name}", value) for name, value in options.items()])


def call(member: Process, method: str, request: Any) -> bytes:
    """Call a method of KV on a new connection. Repeat it after UNAVAILABLE, as etcd's client does with reads."""
    deadline = time.monotonic() + SECONDS
    with connect(member) as channel:
        while True:
            try:
                return bytes(
                    channel.unary_unary(f"/etcdserverpb.KV/{method}", None, None)(request.SerializeToString(), SECONDS)
                )
            except grpc.RpcError as error:
                if error.code() is not UNAVAILABLE or not member.running() or time.monotonic() > deadline:
                    raise
                time.sleep(0.05)


def at_once[T](calls: list[Callable[[], T]]) -> list[T]:
    with ThreadPoolExecutor(len(calls)) as pool:
        return [future.result() for future in [pool.submit(one) for one in calls]]


def fill(member: Process, keys: int, value_bytes: int, prefix: bytes = b"k/") -> None:
    step = max(1, min(1000, MIB // value_bytes))
    for first in range(0, keys, step):
        names = [b"%b%029d" % (prefix, number) for number in range(first, min(keys, first + step))]
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=name, value=bytes(value_bytes))) for name in names]
        call(member, "Txn", pb.TxnRequest(success=[nested(puts)]))


def fill_with_long_keys(member: Process, key_bytes: int = 100_000) -> None:
    """Put keys until one is refused."""
    for number in itertools.count():
        call(member, "Put", pb.PutRequest(key=b"k/%d" % number + bytes(key_bytes), value=b"v"))


def listed(member: Process, **fields: Any) -> int:
    """Return the number of keys in the response to a list."""
    return len(pb.RangeResponse.FromString(call(member, "Range", pb.RangeRequest(**ALL, **fields))).kvs)


def metric(member: Process, name: str) -> float:
    return MetricsPage(get(member, "/metrics")[1]).total(name)
