"""Whatever other clients keep on a full member, each essential call succeeds at its first attempt."""

import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from raftkv.pb import rpc_pb2 as pb
from raftkv.transport.http import frames
from tests.integration.cluster.overload import raw_requests
from tests.integration.cluster.overload.limited_members import MIB, connect, fill
from tests.integration.cluster.overload.raw_requests import GRPC, unfinished
from tests.support.programs.processes import Process, cluster

SECONDS = 60.0
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
LOADS = {
    "idle renewals of many": (100, unfinished(KEEP_ALIVE, GRPC, 15)),
    "some unfinished puts": (1, unfinished("/etcdserverpb.KV/Put", GRPC, 650)),
    "unfinished JSON": (2, unfinished("/v3/kv/deleterange", {}, 900)),
}
"""The number of connections, and what each of them sends. test_promises.py has further loads."""


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Process]:
    """A member with a budget of 4 MiB and a reserve of 16 MiB."""
    with cluster(tmp_path, 1, "--memory-limit-bytes", str(8 * MIB)) as running:
        for number in range(25):
            fill(running.members[0], 20, 2000, b"page/%d/" % number)
        yield running.members[0]


def deliver(connection: socket.socket, output: bytes) -> None:
    """Send frames, and wait until the member has processed them or has closed the connection."""
    with contextlib.suppress(ConnectionError):
        connection.sendall(output + frames.frame(frames.PING, 0, 0, b"the last"))
        received = b""
        while b"the last" not in received and (data := connection.recv(MIB)):
            received += data


def once(channel: grpc.Channel, method: str, request: Any) -> bytes:
    return bytes(channel.unary_unary(f"/etcdserverpb.{method}")(request.SerializeToString(), SECONDS))


def change_like_kubernetes(channel: grpc.Channel, key: bytes, version: int, change: pb.RequestOp) -> int:
    compare = pb.Compare(key=key, target="VERSION", version=version)
    request = pb.TxnRequest(compare=[compare], success=[change], failure=[pb.RequestOp(request_range={"key": key})])
    response = pb.TxnResponse.FromString(once(channel, "KV/Txn", request))
    assert response.succeeded
    return response.header.revision


@pytest.mark.parametrize("load", LOADS)
def test_open_requests_leave_the_reserve_to_short_calls(member: Process, load: str) -> None:
    count, output = LOADS[load]
    with contextlib.ExitStack() as opened, connect(member) as channel:
        once(channel, "Lease/LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=600))
        for _ in range(count):
            deliver(raw_requests.connect(member.endpoint, opened), output)
        assert len(once(channel, "KV/Range", pb.RangeRequest(key=b"page/", range_end=b"page0", limit=500))) > 1_000_000
        renewal = pb.LeaseKeepAliveRequest(ID=1).SerializeToString()
        (renewed,) = channel.stream_stream(KEEP_ALIVE)(iter([renewal]), SECONDS)
        assert pb.LeaseKeepAliveResponse.FromString(renewed).TTL == 600
        change_like_kubernetes(channel, b"k", 0, pb.RequestOp(request_put={"key": b"k"}))
        revision = change_like_kubernetes(channel, b"k", 1, pb.RequestOp(request_delete_range={"key": b"k"}))
        once(channel, "KV/DeleteRange", pb.DeleteRangeRequest(key=b"page/", range_end=b"page0"))
        once(channel, "KV/Compact", pb.CompactionRequest(revision=revision))
