"""Stores 100 MB on the member with a given DNS name, and requests it eight times without reading the responses.

It ends when a list waits for memory. Clients that read at once may never make the member hold several responses.
"""

import sys
import urllib.request
from functools import partial

import grpc

from raftkv.admin.doctor.pages import MetricsPage
from raftkv.client import Client, rpcs
from raftkv.pb import rpc_pb2 as pb
from raftkv.testing import until

PREFIX = "/large/"
KEYS = 1000
LIMITS = range(KEYS - 7, KEYS + 1)
"""The limit of each list. Equal requests would share one response."""
_SECONDS = 300


def _waiting(host: str) -> float:
    with urllib.request.urlopen(f"http://{host}:2381/metrics", timeout=_SECONDS) as response:
        return MetricsPage(response.read().decode()).total("raftkv_reads_waiting_for_memory")


def _stall(host: str) -> None:
    with Client(f"{host}:2379", timeout=_SECONDS) as client:
        for number in range(KEYS):
            put = pb.PutRequest(key=f"{PREFIX}{number}".encode(), value=b"x" * 100_000)
            until(partial(client.call, rpcs.PUT, put), "a put succeeds", _SECONDS)
    # Without the probe, the flow-control windows stay small.
    with grpc.insecure_channel(f"{host}:2379", [("grpc.http2.bdp_probe", 0)]) as channel:
        call = channel.unary_stream("/etcdserverpb.KV/Range", pb.RangeRequest.SerializeToString, bytes)
        unread = [call(pb.RangeRequest(key=b"/large/", range_end=b"/large0", limit=limit)) for limit in LIMITS]
        until(lambda: _waiting(host), f"one of {len(unread)} lists waits for memory", _SECONDS, pause=1)


if __name__ == "__main__":
    _stall(sys.argv[1])
