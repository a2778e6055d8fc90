"""Under the same memory limit, raftkv holds at least as many small versions as etcd, and can still be operated."""

import contextlib
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count, cycle, islice
from pathlib import Path
from typing import Any

import grpc
import pytest

from raftkv.pb import rpc_pb2 as pb
from raftkv.testing import MemberGroup, MemberProcess, until
from tests.support.faults.cgroups import CONFINED, confined, memory_group
from tests.support.programs import etcd_programs
from tests.support.programs.processes import STABLE_LEADER, cluster
from tests.support.watching import Stream

pytestmark = [pytest.mark.soak, pytest.mark.timeout(7200), etcd_programs.required]

LIMIT_BYTES = 384 << 20
SECONDS = 900.0
TXN_PUTS = 128
LAST_TXNS = 2000
MAX_TXNS = 200_000
ALL: dict[str, Any] = {"key": b"/", "range_end": b"0"}
DIGITS = b"0123456789"
POLL_SECONDS = 1.0
INSTALLED = "continues from a snapshot"


def txns(keys: int | None) -> Iterator[bytes]:
    """Yield encoded Txns that put values of 40 B: to a number of keys in turn, or always to new keys."""
    put = pb.RequestOp(request_put={"key": b"/s/" + DIGITS, "value": bytes(40)})
    before, after = pb.TxnRequest(success=[put]).SerializeToString().split(DIGITS)
    encoded = (b"%b%010d%b" % (before, number, after) for number in islice(count(), keys))
    endless = cycle(encoded) if keys else encoded
    while True:
        yield b"".join(islice(endless, TXN_PUTS))


def fill(member: MemberProcess, requests: Iterator[bytes], most: int) -> int:
    """Send up to `most` Txns, until one fails. Return how many were acknowledged."""
    done = 0
    pending: deque[Any] = deque()
    with grpc.insecure_channel(member.endpoint) as channel:
        txn = channel.unary_unary("/etcdserverpb.KV/Txn")
        while done < most:
            while len(pending) < min(4, most - done):
                pending.append(txn.future(next(requests), SECONDS))
            if (error := pending.popleft().exception()) is not None:
                print(f"after {done * TXN_PUTS} versions: {error.details()}")
                break
            done += 1
    return done


def call(member: MemberProcess, method: str, request: Any) -> bytes:
    with grpc.insecure_channel(member.endpoint) as channel:
        return bytes(channel.unary_unary(f"/etcdserverpb.{method}")(request.SerializeToString(), SECONDS))


def txns_that_etcd_holds(directory: Path, keys: int | None) -> int:
    with memory_group(LIMIT_BYTES) as group:
        etcd = MemberGroup(1, program=confined(etcd_programs.ETCD), directory=directory, start=False)
        with etcd:
            group.confine(etcd.members[0])
            etcd.start()
            requests, held = txns(keys), 0
            # On a busy machine, a request can time out long before the memory is used up.
            while more := fill(etcd.members[0], requests, MAX_TXNS - held):
                held += more
                if group.kills() or group.anonymous_bytes() > LIMIT_BYTES * 0.9:
                    break
            print(f"etcd: {held * TXN_PUTS} versions, {group.kills()} kills, {group.anonymous_bytes() >> 20} MiB")
            return held


def check_oldest_revision(member: MemberProcess) -> None:
    assert (
        len(pb.RangeResponse.FromString(call(member, "KV/Range", pb.RangeRequest(**ALL, revision=2))).kvs) == TXN_PUTS
    )
    with contextlib.closing(Stream(member.endpoint)) as stream:
        stream.create(**ALL, start_revision=2)
        assert stream.next().created
        assert stream.next().events[0].kv.mod_revision == 2


def catch_up(member: MemberProcess) -> None:
    """Start a member, and wait until it has received a snapshot."""
    before = member.log().count(INSTALLED)
    member.start(CONFINED)
    until(
        lambda: member.log().count(INSTALLED) > before or not member.running(),
        "it has a snapshot",
        SECONDS,
        POLL_SECONDS,
    )
    member.wait_started()


@pytest.mark.parametrize("keys", [1000, 50_000, None], ids=["few keys", "many keys", "distinct keys"])
def test_a_member_holds_as_many_versions_as_etcd(tmp_path: Path, keys: int | None) -> None:
    held = txns_that_etcd_holds(tmp_path / "etcd", keys)
    assert held * TXN_PUTS > 500_000, "etcd has failed for another reason than its memory"
    flags = [*STABLE_LEADER, "--snapshot-count", "100", "--snapshot-catchup-entries", "10"]
    with (
        memory_group(LIMIT_BYTES) as first,
        memory_group(LIMIT_BYTES) as second,
        cluster(tmp_path, 1, *flags) as running,
    ):
        leader, learner = running.members[0], running.add_member(learner=True)
        first.confine(leader)
        second.confine(learner)
        requests = txns(keys)
        # The second time, the learner loads its own store, and then the leader's beside it.
        for part in (held - LAST_TXNS, LAST_TXNS):
            learner.kill()
            # Without a restart, the leader might keep its log for the learner.
            leader.kill()
            leader.start(CONFINED)
            until(lambda: leader.responds("/readyz") or not leader.running(), "it has started", SECONDS, POLL_SECONDS)
            leader.wait_ready()
            assert fill(leader, requests, part) == part
            catch_up(learner)
        running.promote(learner)
        check_oldest_revision(learner)
        with ThreadPoolExecutor() as pool:
            hashes = pool.map(lambda member: call(member, "Maintenance/HashKV", pb.HashKVRequest()), running.members)
        assert len({pb.HashKVResponse.FromString(one).hash for one in hashes}) == 1
        call(leader, "KV/Compact", pb.CompactionRequest(revision=held, physical=True))
        assert fill(leader, requests, 1) == 1
        print("peak resident MiB:", [member.peak_resident_bytes() >> 20 for member in running.members])
        assert not first.kills() + second.kills()
