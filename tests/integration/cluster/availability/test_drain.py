"""A member that is cut off or has a stalled disk drains its clients: what clients of that one member see."""

import contextlib
import http.client
import json
import re
from collections.abc import Iterator

import grpc
import pytest

from raftkv import errors
from raftkv.client import Client, Refused, rpcs
from raftkv.pb import rpc_pb2 as pb
from raftkv.pb.health_pb2 import HealthCheckResponse
from raftkv.testing import Cluster, MemberProcess
from raftkv.testing.waiting import until
from tests.support.programs.forking import ForkingCluster
from tests.support.programs.processes import wait_log
from tests.support.programs.zygote import raftctl
from tests.support.watching import SECONDS, Stream

PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"
REFUSED = pb.PutRequest(key=b"refused")
WITH_LEADER = (("hasleader", "true"),)
LIKE_GO = (("client-api-version", "3.7"),)
GO_AGENT = "grpc-go/1.83.2"
DRAIN_LOG_LINE = "draining clients to the other members, because this member"
USE_ANOTHER = "raftkv: use another member, because this member"


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with ForkingCluster(3) as three:
        three.client().put("key", "before")
        three.wait_ready()
        yield three


def page(member: MemberProcess, path: str, body: dict[str, object] | None = None) -> tuple[int, str]:
    with contextlib.closing(http.client.HTTPConnection(member.direct_endpoint, timeout=SECONDS)) as connection:
        if body is None:
            connection.request("GET", path)
        else:
            connection.request("POST", path, json.dumps(body), {"Grpc-Metadata-Hasleader": "true"})
        response = connection.getresponse()
        return response.status, response.read().decode()


def wait_until_draining(member: MemberProcess, draining: bool = True) -> None:
    line = f"\nraftkv_draining_clients {draining:d}"
    until(lambda: line in page(member, "/metrics")[1], f"the metrics of {member} have {line}")


def put(key: bytes) -> bytes:
    return pb.PutRequest(key=key, value=b"v").SerializeToString()


def end_of(stream: Stream) -> tuple[grpc.StatusCode, str]:
    with pytest.raises(grpc.RpcError) as caught:
        stream.next()
    return caught.value.code(), caught.value.details()


def check_local_calls(member: MemberProcess, channel: grpc.Channel) -> None:
    """Check that status, serializable reads and backups work for a plain gRPC client, and for raftctl."""
    status = channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"", timeout=SECONDS)
    assert pb.StatusResponse.FromString(status).header.member_id == member.id
    read = channel.unary_unary(RANGE)(pb.RangeRequest(key=b"key", serializable=True).SerializeToString(), SECONDS)
    assert pb.RangeResponse.FromString(read).kvs[0].value == b"before"
    parts = channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")(b"", timeout=SECONDS)
    assert b"before" in b"".join(pb.SnapshotResponse.FromString(part).blob for part in parts)
    done = raftctl(f"--endpoints={member.endpoint}", "get", "key", "--consistency=s", "--command-timeout=60s")
    assert done.stdout == b"key\nbefore\n"
    assert page(member, "/livez") == (200, "ok\n")


def test_a_member_that_is_cut_off(cluster: Cluster) -> None:
    member = cluster.followers()[0]
    with contextlib.ExitStack() as stack:
        channel = stack.enter_context(grpc.insecure_channel(member.endpoint))
        patient = stack.enter_context(Stream(member.endpoint, agent=GO_AGENT))
        strict = stack.enter_context(Stream(member.endpoint, metadata=WITH_LEADER))
        resuming = stack.enter_context(Stream(member.endpoint, metadata=LIKE_GO, agent=GO_AGENT))
        watches = (patient, strict, resuming)
        for watch in watches:
            watch.create(key=b"key")
            assert watch.next().created
        with cluster.isolate(member):
            wait_until_draining(member)
            wait_log(member, f"{DRAIN_LOG_LINE} is cut off")
            assert end_of(strict) == (grpc.StatusCode.UNAVAILABLE, errors.NoLeader.TEXT)
            with Stream(member.endpoint, metadata=WITH_LEADER) as late:
                late.create(key=b"key")
                assert end_of(late) == (grpc.StatusCode.UNAVAILABLE, errors.NoLeader.TEXT)
            check_local_calls(member, channel)

            with member.client() as client, pytest.raises(errors.NoLeader):
                client.call(rpcs.PUT, REFUSED, timeout=SECONDS, endpoint=member.endpoint)
            with Client(
                [member.endpoint, *(one.endpoint for one in cluster.others(member))], timeout=SECONDS
            ) as client:
                client.put("elsewhere", "v")

            assert page(member, "/health")[0] == 503
            assert page(member, "/v3/kv/range", {"key": "a2V5"})[0] == 503
            waiting = channel.unary_unary(PUT).future(put(b"waiting"), timeout=SECONDS)
        assert waiting.exception() is None or waiting.details().startswith(errors.Timeout.TEXT)
        wait_until_draining(member, False)
        wait_log(member, "serving all clients again")
        channel.unary_unary(PUT)(put(b"key"), timeout=SECONDS)
        assert [watch.next().events[0].kv.value for watch in (patient, resuming)] == [b"v"] * 2
    assert cluster.client().get("refused") is None


def test_our_client_takes_its_watch_to_another_member(cluster: Cluster) -> None:
    member = cluster.followers()[0]
    endpoints = [one.endpoint for one in (member, *cluster.others(member))]
    with (
        Client(endpoints, timeout=SECONDS) as client,
        client.watch("key") as watch,
        cluster.leader().client() as writer,
    ):
        cluster.isolate(member)
        wait_until_draining(member)
        until(lambda: "\netcd_debugging_mvcc_watcher_total 0" in page(member, "/metrics")[1], "the watch has left")
        writer.put("key", "after")
        assert next(watch).value == b"after"


def test_a_member_with_a_stalled_disk(cluster: Cluster) -> None:
    member = cluster.followers()[0]
    with (
        grpc.insecure_channel(member.endpoint) as channel,
        Stream(member.endpoint, metadata=WITH_LEADER) as watch,
    ):
        watch.create(key=b"key")
        assert watch.next().created
        cluster.slow_disk(member, 600.0)
        forwarded = channel.unary_unary(PUT).future(put(b"forwarded"), timeout=SECONDS)
        wait_until_draining(member)
        assert end_of(watch) == (grpc.StatusCode.UNAVAILABLE, errors.NoLeader.TEXT)
        with member.client() as client, pytest.raises(Refused, match=f"{USE_ANOTHER}'s disk is stalled"):
            client.call(rpcs.PUT, REFUSED, timeout=SECONDS, endpoint=member.endpoint)
        endpoints = ",".join(one.endpoint for one in (member, *cluster.others(member)))
        assert raftctl(f"--endpoints={endpoints}", "put", "elsewhere", "v", "--command-timeout=60s").stdout == b"OK\n"
        check_local_calls(member, channel)
        # The others have committed this write, so it has not waited for the disk.
        assert forwarded.exception() is None
    with cluster.leader().client() as client:
        assert [client.get(key) is not None for key in ("forwarded", "refused")] == [True, False]


@pytest.mark.parametrize(("size", "fault"), [(1, "stalled"), (2, "cut off")])
def test_a_member_that_keeps_its_clients_is_not_ready_either(size: int, fault: str) -> None:
    """No other member could serve them."""
    with ForkingCluster(size) as few, grpc.insecure_channel(few.members[0].endpoint) as channel:
        member = few.members[0]
        grpc.channel_ready_future(channel).result(SECONDS)
        if fault == "cut off":
            few.isolate(member)
        else:
            few.slow_disk(member, 600.0)
        waiting = channel.unary_unary(PUT).future(put(b"key"), timeout=SECONDS)
        until(lambda: 'raftkv_member_state{state="draining"} 1' in page(member, "/metrics")[1], "the state changes")
        health = channel.unary_unary("/grpc.health.v1.Health/Check")(b"", SECONDS)
        assert HealthCheckResponse.FromString(health).status == HealthCheckResponse.NOT_SERVING
        assert [page(member, path)[0] for path in ("/readyz", "/health", "/livez")] == [503, 503, 200]
        assert "\nraftkv_draining_clients 0" in page(member, "/metrics")[1]
        waiting.cancel()


def test_a_write_that_was_accepted_before_is_not_drained(cluster: Cluster) -> None:
    """It succeeds when the member returns, or ends with the member's timeout if it was lost on its way."""
    member = cluster.followers()[0]
    # A member that starts slowly refuses the calls that wait for it.
    (drained,) = re.findall(r"\nraftkv_drained_calls_total .*\n", page(member, "/metrics")[1])
    with grpc.insecure_channel(member.endpoint, [("grpc.primary_user_agent", GO_AGENT)]) as channel:
        grpc.channel_ready_future(channel).result(SECONDS)
        with cluster.isolate(member):
            queued = channel.unary_unary(PUT).future(put(b"queued"), metadata=LIKE_GO, timeout=SECONDS)
            wait_until_draining(member)
        assert queued.exception() is None or queued.details().startswith(errors.Timeout.TEXT)
    assert drained in page(member, "/metrics")[1]


def test_an_election_drains_no_client(cluster: Cluster) -> None:
    leader = cluster.leader()
    with contextlib.ExitStack() as stack:
        watches = [stack.enter_context(Stream(one.endpoint, metadata=WITH_LEADER)) for one in cluster.others(leader)]
        for watch in watches:
            watch.create(key=b"key")
            assert watch.next().created
        cluster.isolate(leader)
        wait_until_draining(leader)
        with cluster.leader().client() as client:
            client.put("key", "after")
        assert [watch.next().events[0].kv.value for watch in watches] == [b"after"] * 2
    assert not any(DRAIN_LOG_LINE in member.log() for member in cluster.others(leader))
