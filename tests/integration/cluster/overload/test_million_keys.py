"""Reads of a million keys cause no election, and other reads are served in the meantime.

Guarantees: overload.
"""

import contextlib
import json
import threading
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.client import Client, OutcomeUnknown
from raftkv.client.rpcs import RANGE
from raftkv.pb import rpc_pb2 as pb
from tests.integration.cluster.overload.large_txns import KEYS_PER_TXN, nested, term_of, txn
from tests.support.programs.processes import cluster

KEYS = 1_000_000
PREFIX = {"key": b"k/", "range_end": b"k0"}
EXIST = pb.Compare(**PREFIX, target="VERSION", result="GREATER", version=0)
NEWEST = pb.RangeRequest(**PREFIX, limit=1, sort_target="MOD", sort_order="DESCEND")


def put(key: bytes) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=b"v"))


def compare_and_put(client: Client) -> None:
    # All members compare at the same time. If they share a busy processor, that outlasts the timeout of a write.
    with contextlib.suppress(OutcomeUnknown):
        txn(client, pb.TxnRequest(compare=[EXIST], success=[put(b"guarded")]))
    deadline = time.monotonic() + 120
    while not client.call(RANGE, pb.RangeRequest(key=b"guarded", serializable=True)).kvs:
        assert time.monotonic() < deadline
        time.sleep(0.05)


def longest_wait(client: Client, call: Callable[[], object]) -> float:
    """Return the longest time (seconds) that a small serializable range takes during a call."""
    done, longest = threading.Event(), 0.0
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(call)
        result.add_done_callback(lambda _: done.set())
        while not done.wait(0.005):
            started = time.monotonic()
            client.call(RANGE, pb.RangeRequest(**PREFIX, limit=1, serializable=True))
            longest = max(longest, time.monotonic() - started)
        result.result()
    return longest


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_no_read_of_a_million_keys_causes_an_election(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as running:
        with running.client(timeout=60.0) as loader:
            for first in range(0, KEYS, KEYS_PER_TXN):
                puts = [put(b"k/%07d" % number) for number in range(first, first + KEYS_PER_TXN)]
                revision = txn(loader, pb.TxnRequest(success=[nested(puts)])).header.revision
        leader = running.leader()
        deletes = [pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"d%d" % n)) for n in range(8192)]
        writes = pb.TxnRequest(success=[nested(deletes), nested([put(b"p%d" % n) for n in range(8192)])])

        def through_gateway() -> None:
            body = json.dumps({"key": "ay8=", "range_end": "azA="}).encode()
            with urllib.request.urlopen(f"http://{leader.endpoint}/v3/kv/range", body, timeout=600) as response:
                while response.read(1 << 16):
                    pass

        with leader.client(timeout=600.0) as client, leader.client(timeout=60.0) as other:
            term = term_of(other)
            listing = pb.RequestOp(request_range=NEWEST)
            cases: dict[str, Callable[[], object]] = {
                "nothing": lambda: time.sleep(3),
                "newest key": lambda: client.call(RANGE, NEWEST),
                "compare": lambda: txn(client, pb.TxnRequest(compare=[EXIST])),
                "compare and put": lambda: compare_and_put(client),
                "put and range": lambda: txn(client, pb.TxnRequest(success=[put(b"a"), listing])),
                "8,192 deletions and puts": lambda: txn(client, writes),
                "old revision": lambda: client.call(RANGE, pb.RangeRequest(**PREFIX, revision=revision // 2, limit=1)),
                "all, sorted": lambda: client.call(
                    RANGE, pb.RangeRequest(**PREFIX, sort_target="MOD", sort_order="DESCEND")
                ),
                "all, as JSON": through_gateway,
            }
            for name, call in cases.items():
                started = time.monotonic()
                waited = longest_wait(other, call)
                print(f"{name}: took {time.monotonic() - started:.2f} s, other reads waited up to {waited:.3f} s")
                assert term_of(other) == term, name
