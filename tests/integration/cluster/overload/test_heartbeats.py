"""Neither reads from a cold disk nor large writes delay the heartbeats of a leader.

Guarantees: overload.
"""

import contextlib
import re
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.client import Client, Key, OutcomeUnknown, Put
from raftkv.client.rpcs import RANGE
from raftkv.pb import rpc_pb2 as pb
from raftkv.pb.kv_pb2 import Event
from tests.integration.cluster.http_pages import get
from tests.integration.cluster.overload.large_txns import KEYS_PER_TXN, nested, term_of, txn
from tests.integration.cluster.store_files import Failpoints, flush
from tests.support.programs.processes import Cluster, Process, cluster
from tests.support.watching import Stream

READ_SECONDS = 3.0
"""Delay of each read of a value: longer than the longest election timeout."""
MILLION = 1_000_000


def late_heartbeats(member: Process) -> int:
    found = re.search(r"^etcd_server_heartbeat_send_failures_total (\d+)", get(member, "/metrics")[1], re.MULTILINE)
    assert found is not None
    return int(found[1])


def test_a_leader_serves_writes_and_renewals_while_reads_wait_for_its_disk(new_three: Cluster) -> None:
    failpoints = {member: Failpoints(member) for member in new_three.members}
    new_three.start()
    leader = new_three.leader()
    with leader.client() as client, Stream(leader.endpoint) as stream, ThreadPoolExecutor(4) as pool:
        revision, lease = client.put("k/cold", "value"), client.lease(60)
        flush(leader)
        term = term_of(client)
        failpoints[leader].set(f"store-read=delay({READ_SECONDS})")
        started = time.monotonic()
        stream.create(key=b"k", range_end=b"x", start_revision=revision)
        assert stream.next().created
        is_value = [Key("k/cold").value == "value"]
        reads = [
            pool.submit(lambda: (found := client.get("k/cold")) is not None and found.value == b"value"),
            pool.submit(lambda: [item.value for item in client.range(prefix="k/").items] == [b"value"]),
            pool.submit(lambda: client.txn(when=is_value).succeeded),
        ]
        rounds = 0
        while not stream.waiting() and not any(read.done() for read in reads):
            client.put("warm", "")
            lease.renew()
            rounds += 1
            time.sleep(0.02)
        assert rounds >= 3
        assert time.monotonic() - started >= READ_SECONDS
        failpoints[leader].set("")
        assert all(read.result() for read in reads)
        last = client.put("warm", "")
        events = [event for answer in stream.until(last) for event in answer.events]
        assert [event.kv.mod_revision for event in events] == list(range(revision, last + 1))
        assert events[0].kv.value == b"value"

        stream.close()
        failpoints[leader].set(f"store-read=delay({READ_SECONDS})")
        # Later entries wait for a write that compares by value, but heartbeats do not.
        with contextlib.suppress(OutcomeUnknown):
            client.txn(when=is_value, then=[Put("guarded", "")])
        assert client.count("guarded") == 1
        assert term_of(client) == term


def fill(client: Client, keys: int, lease: int) -> None:
    for first in range(0, keys, KEYS_PER_TXN):
        puts = [pb.PutRequest(key=b"k/%07d" % number, lease=lease) for number in range(first, first + KEYS_PER_TXN)]
        txn(client, pb.TxnRequest(success=[nested([pb.RequestOp(request_put=put) for put in puts])]))


def delete_atomically(directory: Path, how: str, keys: int) -> int:
    """Check that all keys vanish in one revision and one term. Return the number of heartbeats that were late."""
    with cluster(directory, 3) as three:
        with three.client() as client:
            lease = client.lease(3600).id if how == "lease" else 0
            fill(client, keys, lease)
        for member in three.members:
            flush(member)
        leader = three.leader()
        with leader.client() as client, Stream(leader.endpoint) as stream, ThreadPoolExecutor(1) as pool:
            stream.create(key=b"k/", range_end=b"k0")
            revision = stream.next().header.revision
            term, late = term_of(client), late_heartbeats(leader)
            deletions: dict[str, Callable[[], object]] = {
                "range": lambda: client.delete(prefix="k/"),
                "lease": lambda: client.revoke_lease(lease),
            }
            deleting = pool.submit(deletions[how])
            count = pb.RangeRequest(key=b"k/", range_end=b"k0", limit=1, serializable=True)
            seen: list[tuple[int, int, int]] = []
            while not seen or seen[-1][0] == revision:
                found = client.call(RANGE, count)
                seen.append((found.header.revision, found.count, len(found.kvs)))
                time.sleep(0.001)
            assert set(seen) <= {(revision, keys, 1), (revision + 1, 0, 0)}
            # On a busy machine, this outlasts the timeout of a write.
            assert isinstance(deleting.exception(), OutcomeUnknown | None)
            events = stream.next().events
            assert len(events) == keys
            assert {(event.type, event.kv.mod_revision) for event in events} == {(Event.DELETE, revision + 1)}
            flush(leader)
            assert term_of(client) == term
            return late_heartbeats(leader) - late


@pytest.mark.parametrize("how", ["range", "lease"])
def test_deleting_many_keys_is_atomic_and_causes_no_election(tmp_path: Path, how: str) -> None:
    delete_atomically(tmp_path, how, 5000)


@pytest.mark.soak
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("how", ["range", "lease"])
def test_deleting_a_million_keys_delays_no_heartbeat(tmp_path: Path, how: str) -> None:
    """This needs an idle machine. tests/unit/replica/test_iteration_work.py bounds the same work without a clock."""
    assert delete_atomically(tmp_path, how, MILLION) == 0
