"""Free memory serves whatever needs it, and a full member still does what is essential."""

import asyncio
import contextlib
import shutil
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import grpc
import pytest
from google.protobuf.message import Message

from raftkv.client import rpcs
from raftkv.pb import rpc_pb2 as pb
from raftkv.supervision.program import RAFTKV
from raftkv.testing import until
from tests.integration.cluster.overload.large_txns import nested
from tests.integration.cluster.overload.limited_members import (
    ALL,
    MIB,
    at_once,
    call,
    connect,
    fill,
    fill_with_long_keys,
    limited,
    listed,
    metric,
)
from tests.support.faults.cgroups import confined, memory_group
from tests.support.programs.etcd_programs import ETCD
from tests.support.programs.processes import STABLE_LEADER, Cluster, Process, cluster, wait_log
from tests.support.programs.servers import KINDS
from tests.support.watching import PATH as WATCH

SECONDS = 120.0
soak = pytest.mark.soak
pytestmark = pytest.mark.timeout(600)


@contextlib.contextmanager
def sole_member(directory: Path, kind: str, limit: int) -> Iterator[Process]:
    """Run raftkv or etcd in a control group. It must not be killed."""
    with memory_group(limit) as group:
        running = Cluster(directory, 1, program=confined(ETCD if kind == "etcd" else RAFTKV))
        group.confine(running.members[0])
        with running:
            running.start()
            yield running.members[0]
            print(kind, "peak resident MiB:", running.members[0].peak_resident_bytes() // MIB)
        assert not group.kills()


def watch_many(channel: grpc.Channel, count: int, padding: int = 0) -> Iterator[pb.WatchResponse]:
    """Create watchers of distinct prefixes on one stream."""
    keys = (b"w/%d/" % number + bytes(padding) for number in range(count))
    requests = (pb.WatchRequest(create_request={"key": key, "range_end": key + b"z"}) for key in keys)
    watch = channel.stream_stream(WATCH, pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString)
    return iter(watch(requests, timeout=5 * SECONDS))


@contextlib.contextmanager
def greedy_clients(member: Process) -> Iterator[None]:
    """Take all free memory with watchers, and then request pages that are never read."""
    with contextlib.ExitStack() as stack:
        streams = []
        # The measured memory may run out before the counted memory does.
        with contextlib.suppress(grpc.RpcError):
            while (
                free := metric(member, "raftkv_memory_budget_bytes") - metric(member, "raftkv_memory_used_bytes")
            ) > MIB:
                count = int(min(free, 16 * MIB)) // 102_000
                streams.append(watch_many(stack.enter_context(connect(member)), count, 50_000))
                if any(next(streams[-1]).canceled for _ in range(count)):
                    break
        for number in range(16):
            read = stack.enter_context(connect(member, reads=False)).unary_stream("/etcdserverpb.KV/Range")
            request = pb.RangeRequest(key=b"page/", range_end=b"page0", limit=1000 + number, serializable=True)
            streams.append(read(request.SerializeToString(), 5 * SECONDS))
        yield


@soak
@pytest.mark.parametrize("kind", KINDS)
def test_20000_watchers_of_one_client_at_384_mib(tmp_path: Path, kind: str) -> None:
    with sole_member(tmp_path, kind, 384 * MIB) as member, grpc.insecure_channel(member.endpoint) as channel:
        responses = watch_many(channel, 20_000)
        assert not any(next(responses).canceled for _ in range(20_000))
        with member.client() as client:
            client.put("w/19999/a", "v")
        assert next(responses).events


@soak
@pytest.mark.parametrize("kind", KINDS)
async def test_50000_leases_at_192_mib(tmp_path: Path, kind: str) -> None:
    async def grant_all(endpoint: str) -> None:
        request = pb.LeaseGrantRequest(TTL=86400).SerializeToString()
        async with grpc.aio.insecure_channel(endpoint) as channel:
            grant = channel.unary_unary("/etcdserverpb.Lease/LeaseGrant")
            for _ in range(100):
                await asyncio.gather(*[grant(request, timeout=SECONDS) for _ in range(500)])

    with sole_member(tmp_path, kind, 192 * MIB) as member, member.client() as client:
        await grant_all(member.endpoint)
        client.put("k", "v")


@soak
@pytest.mark.parametrize(("keys", "value_bytes", "rounds"), [(1000, 400_000, 40), (127, 20_000, 600)])
def test_compaction_alone_keeps_puts_working(tmp_path: Path, keys: int, value_bytes: int, rounds: int) -> None:
    """Lasting values outweigh the small updates between them, so few bytes of each segment die."""
    updates = nested([pb.RequestOp(request_put={"key": b"status/%033d" % number}) for number in range(keys)])
    with limited(tmp_path, 1, 192 * MIB, "--max-txn-ops", "1000") as running, running.client(timeout=SECONDS) as client:
        for number in range(1, 500_000 // keys):
            lasting = pb.RequestOp(request_put={"key": b"document/%d" % number, "value": bytes(value_bytes)})
            client.call(rpcs.TXN, pb.TxnRequest(success=[updates, lasting]))
            if number % rounds == 0:
                client.admin.compact(number + 1)


def test_a_full_member_is_replaced_by_an_equal_one(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "--auto-rejoin", "--memory-limit-bytes", str(8 * MIB)) as running:
        leader = running.leader()
        with pytest.raises(grpc.RpcError, match="database space exceeded"):
            # With long keys, the index stays above its limit.
            fill_with_long_keys(leader, 50_000)
        wiped, other = running.serving_members(leader)
        wiped.stop()
        shutil.rmtree(wiped.data)
        wiped.start()
        until(lambda: not wiped.status().is_learner, "it is a voter again", SECONDS)
        other.kill()
        assert listed(wiped, limit=10) == 10


def test_the_repeated_ranges_of_one_connection_leave_memory_to_the_others(tmp_path: Path) -> None:
    """Guarantees: bounded-clients."""
    with cluster(tmp_path, 1, "--memory-limit-bytes", str(192 * MIB)) as running:
        (member,) = running.members
        fill(member, 4, 1_000_000)
        with connect(member, reads=False) as greedy:
            read = greedy.unary_stream("/etcdserverpb.KV/Range")
            requests = 4 * [pb.RangeRequest(**ALL, limit=100 + number) for number in range(30)]
            unread = [read(request.SerializeToString(), SECONDS) for request in requests]
            until(lambda: metric(member, "raftkv_reads_waiting_for_memory"), f"some of {len(unread)} reads wait")
            assert 48 * MIB < metric(member, "raftkv_memory_used_bytes") < 90 * MIB
            with connect(member) as other:
                assert not next(watch_many(other, 1)).canceled
                other.unary_unary("/etcdserverpb.KV/Put")(pb.PutRequest(key=b"k", value=bytes(MIB)).SerializeToString())


def test_a_full_member_with_greedy_clients_does_what_is_essential(tmp_path: Path) -> None:
    with limited(tmp_path, 1, 192 * MIB) as running:
        (member,) = running.members
        wait_log(member, "the memory limit is 192 MiB")
        assert metric(member, "raftkv_memory_limit_bytes") == 192 * MIB
        fill(member, 500, 2000, b"page/")
        with member.client(timeout=SECONDS) as client:
            lease = client.lease(600).id
            client.put("small", "v")
        with pytest.raises(grpc.RpcError, match="database space exceeded"):
            fill_with_long_keys(member)
        running.stop()
        running.start()
        with greedy_clients(member), member.client(timeout=SECONDS) as client, connect(member) as channel:

            def once(method: str, request: Message) -> bytes:
                return bytes(channel.unary_unary(f"/etcdserverpb.KV/{method}")(request.SerializeToString(), SECONDS))

            assert client.renew_lease(lease) == 600
            assert len(once("Range", pb.RangeRequest(key=b"page/", range_end=b"page0", limit=500))) > 1_000_000
            # Kubernetes deletes in a transaction.
            removal = pb.TxnRequest(
                compare=[pb.Compare(key=b"small", target="MOD", result="GREATER", mod_revision=0)],
                success=[pb.RequestOp(request_delete_range={"key": b"small"})],
                failure=[pb.RequestOp(request_range={"key": b"small"})],
            )
            assert pb.TxnResponse.FromString(once("Txn", removal)).succeeded
            deleted = pb.DeleteRangeResponse.FromString(once("DeleteRange", pb.DeleteRangeRequest(**ALL)))
            once("Compact", pb.CompactionRequest(revision=deleted.header.revision))
            until(lambda: not client.admin.alarms(), "the alarm has ended")
            client.put("small", "v")


@soak
def test_watchers_give_way_to_a_growing_index(tmp_path: Path) -> None:
    with limited(tmp_path, 1, 192 * MIB) as running, greedy_clients(running.members[0]):
        with connect(running.members[0]) as channel:
            put = channel.unary_unary("/etcdserverpb.KV/Put", pb.PutRequest.SerializeToString)
            for number in range(2000):
                put(pb.PutRequest(key=b"%d" % number + bytes(15_000)), SECONDS)
        assert metric(running.members[0], "raftkv_watch_bytes") < 80 * MIB


@soak
def test_a_full_store_is_sent_and_received_beside_greedy_clients(tmp_path: Path) -> None:
    with limited(tmp_path, 3, 192 * MIB, "--snapshot-count", "10", "--snapshot-catchup-entries", "5") as running:
        leader = running.leader()
        follower = running.serving_members(leader)[0]
        fill(leader, 500, 2000, b"page/")
        with pytest.raises(grpc.RpcError, match="database space exceeded"):
            fill(leader, 10_000_000, 1)
        follower.stop()
        with greedy_clients(leader):
            for number in range(1000):
                call(leader, "DeleteRange", pb.DeleteRangeRequest(key=b"k/%029d" % number))
            follower.start()
            until(lambda: "continues from a snapshot" in follower.log(), "it is installed", SECONDS)
        assert listed(follower, limit=10) == 10


@soak
def test_a_small_leader_takes_a_burst_from_followers_without_a_limit(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, *STABLE_LEADER) as running:
        small, *others = running.members
        small.set_flag("--memory-limit-bytes", str(192 * MIB))
        running.start()
        with running.leader().client(timeout=SECONDS) as client:
            client.admin.move_leader(small.member_id)
        until(lambda: all(one.status().leader_id == small.member_id for one in others), "they follow it")
        at_once([partial(fill, member, 1, 1_000_000) for member in others * 50])
        assert not any(metric(member, "etcd_server_proposals_failed_total") for member in others)
        assert small.peak_resident_bytes() < 192 * MIB
