"""Storms of keys and of leases under a memory limit. Gets are answered throughout."""

import contextlib
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.admin.doctor.remedies import Remedy
from raftkv.load.memory import FRAGMENTED
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.engine import Backend
from raftkv.store.lease import LeaseStore
from raftkv.store.mvcc import Store
from raftkv.testing import until
from tests.integration.cluster.overload.limited_members import MIB, SECONDS, UNAVAILABLE, call, connect, metric
from tests.integration.cluster.store_files import store_of
from tests.support.builders.store_steps import apply_put
from tests.support.programs.processes import STABLE_LEADER, Cluster, Process, cluster, wait_log
from tests.support.remedies import KEY, VALUE, advised, wait_gone, write
from tests.support.skips import needs_proc

pytestmark = [pytest.mark.soak, pytest.mark.timeout(3600), needs_proc]

LIMIT_BYTES = 192 * MIB
KEYS, SURVIVING_SHARE = 75_000, 20
KEY_SIZES = (470, 454, 438, 422)
"""Bytes of the keys of each storm. Python has separate pools for objects whose sizes differ by 16 bytes."""
LEASES, TTL_SECONDS = 200_000, 30
GET_SECONDS = 5.0
"""Deadline of a get, which is that of etcdctl."""


@contextlib.contextmanager
def getting(member: Process) -> Iterator[None]:
    """Get a key again and again during the block. No get may fail."""
    done = threading.Event()

    def get_until_done() -> list[float]:
        durations = []
        with connect(member) as channel:
            get = channel.unary_unary("/etcdserverpb.KV/Range", None, pb.RangeResponse.FromString)
            while not done.wait(0.02):
                started = time.monotonic()
                assert get(pb.RangeRequest(key=KEY.encode()).SerializeToString(), GET_SECONDS).kvs[0].value == VALUE
                durations.append(time.monotonic() - started)
        return durations

    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(get_until_done)
        try:
            yield
        finally:
            done.set()
        print(f"{len(result.result())} gets, of which the slowest took {max(result.result()):.2f} s")


def anonymous_bytes(member: Process) -> int:
    return int(Path(f"/proc/{member.pid}/status").read_text().partition("RssAnon:")[2].split()[0]) << 10


def storm(member: Process, key_bytes: int) -> None:
    """Put many keys, delete most of them and compact. The calls are so small that a full member accepts them."""
    keys = [(b"%d/%06d" % (key_bytes, number)).ljust(key_bytes, b"k") for number in range(KEYS)]
    puts = [pb.RequestOp(request_put={"key": key}) for key in keys]
    deletions = [
        pb.RequestOp(
            request_delete_range={"key": keys[first + 1], "range_end": keys[first + SURVIVING_SHARE - 1] + b"0"}
        )
        for first in range(0, KEYS, SURVIVING_SHARE)
    ]
    with connect(member) as channel:
        send = channel.unary_unary("/etcdserverpb.KV/Txn", pb.TxnRequest.SerializeToString, pb.TxnResponse.FromString)
        for operations, step in ((puts, 125), (deletions, 60), (puts[:1], 1)):
            for first in range(0, len(operations), step):
                revision = send(pb.TxnRequest(success=operations[first : first + step]), SECONDS).header.revision
    call(member, "Compact", pb.CompactionRequest(revision=revision, physical=True))
    until(lambda: metric(member, "raftkv_index_bytes") < 12 * MIB, "the index has shrunk")
    print(f"after keys of {key_bytes} B: {anonymous_bytes(member) // MIB} MiB")


def large_put(member: Process) -> str:
    """Return the message with which a put of 1 MB is refused; empty if it succeeds."""
    request = pb.PutRequest(key=b"large", value=bytes(1_000_000)).SerializeToString()
    with connect(member) as channel:
        error = channel.unary_unary("/etcdserverpb.KV/Put").future(request, SECONDS).exception()
    assert error is None or error.code() is UNAVAILABLE
    return "" if error is None else str(error.details())


@contextlib.contextmanager
def after_storms(directory: Path, allocator: str) -> Iterator[Process]:
    with Cluster(directory, 1, f"--memory-limit-bytes={LIMIT_BYTES}", *STABLE_LEADER) as one:
        (member,) = one.members
        member.set_variable("PYTHONMALLOC", allocator)
        one.start()
        write(one)
        with getting(member):
            for key_bytes in KEY_SIZES:
                storm(member, key_bytes)
            refusals = [large_put(member) for _ in range(3)]
        assert all(FRAGMENTED in refusal for refusal in refusals if refusal)
        assert any(refusals) == (allocator == "pymalloc")
        yield member
        with member.client() as client:
            assert all(client.count(prefix=f"{size}/") == KEYS // SURVIVING_SHARE for size in KEY_SIZES)


def test_fragmented_memory_is_named_and_a_restart_frees_it(tmp_path: Path) -> None:
    with after_storms(tmp_path, "pymalloc") as member:
        wait_log(member, FRAGMENTED)
        assert member.log().count(FRAGMENTED) == 1
        advised(member.endpoint, "fragmented-memory", Remedy.ROLLING_RESTART)
        member.stop()
        member.start()
        wait_gone(member.endpoint, "fragmented-memory")
        until(lambda: not large_put(member), "a large put succeeds")
        assert anonymous_bytes(member) < LIMIT_BYTES // 2


def test_with_malloc_the_member_stays_within_its_limit(tmp_path: Path) -> None:
    with after_storms(tmp_path, "malloc") as member:
        assert not metric(member, "raftkv_memory_fragmented")
        assert anonymous_bytes(member) < LIMIT_BYTES


def test_200_000_leases_expire_at_once(tmp_path: Path) -> None:
    """The leases are written to the stopped member's store, so that its start begins them all at the same time."""
    with cluster(tmp_path, 1, f"--memory-limit-bytes={768 * MIB}") as one:
        (member,) = one.members
        write(one)
        one.stop()
        with contextlib.closing(Backend(str(store_of(member)))) as backend:
            store = Store(backend)
            leases = LeaseStore(store)
            for lease in range(1, LEASES + 1):
                leases.grant(lease, TTL_SECONDS)
                apply_put(store, pb.PutRequest(key=b"k/%d" % lease, lease=lease))
            backend.tidy()
            store.flush()
        member.start()
        call(member, "Range", pb.RangeRequest(key=KEY.encode()))
        with getting(member):
            assert metric(member, "raftkv_leases") == LEASES
            until(lambda: not metric(member, "raftkv_leases"), "the leases have expired", 3 * SECONDS, pause=2.0)
        print(f"peak resident MiB: {member.peak_resident_bytes() // MIB}")
        assert member.peak_resident_bytes() < 768 * MIB
        with member.client() as client:
            assert client.count(prefix="k/") == 0
            client.put("after", "the expiry")
