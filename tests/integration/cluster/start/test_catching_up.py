"""What clients that never repeat a call see at a real member that starts: they wait, and then get the present.

Guarantees: member-states.
"""

import contextlib
import json
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest
import wsproto
from wsproto import events

from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.drain import OWN_HEADER_LIST_BYTES
from raftkv.server.member.states import START_WAIT_SECONDS
from raftkv.testing import until
from tests.integration.cluster.http_pages import get, post
from tests.integration.cluster.store_files import Failpoints, flush
from tests.support.programs.processes import CALL_SECONDS, STABLE_LEADER, Cluster, Process, cluster
from tests.support.users import CHEAP, set_up
from tests.support.watching import Stream

PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"
STATUS = "/etcdserverpb.Maintenance/Status"
OLD_READ = pb.RangeRequest(key=b"k", serializable=True).SerializeToString()
JSON_READ = {"key": "aw==", "serializable": True}
MIB = 1 << 20


def connect(member: Process, *, eager: bool = True) -> grpc.Channel:
    """Return a channel. The calls of an `eager` one reach a member that does not serve, as those of a proxy do."""
    member.wait_listening()
    mark = [("grpc.absolute_max_metadata_size", OWN_HEADER_LIST_BYTES)] * eager
    return grpc.insecure_channel(member.endpoint, [("grpc.use_local_subchannel_pool", 1), *mark])


def websocket(member: Process, path: str, body: object) -> str:
    """Send one message, and return the first that arrives."""
    host, _, port = member.endpoint.partition(":")
    connection = wsproto.WSConnection(wsproto.ConnectionType.CLIENT)
    with socket.create_connection((host, int(port)), CALL_SECONDS) as raw:
        raw.sendall(connection.send(events.Request("member", path)))
        while True:
            connection.receive_data(raw.recv(1 << 16) or None)
            for event in connection.events():
                if not isinstance(event, events.AcceptConnection):
                    return event.data
                raw.sendall(connection.send(events.TextMessage(json.dumps(body))))


def metric(member: Process, name: str) -> float:
    lines = get(member, "/metrics")[1].splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(name))


@contextlib.contextmanager
def restarted_alone(three: Cluster, member: Process, calls: int) -> Iterator[None]:
    """Start a member while the others are paused. They continue once it has received a number of calls."""
    first, second = three.serving_members()
    with first.paused(), second.paused():
        member.start()
        member.wait_started()
        yield
        until(lambda: metric(member, "grpc_server_started_total") >= calls, "the calls have arrived")


def test_a_restarted_member_serves_neither_old_data_nor_by_old_access_rules(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *CHEAP) as three, ThreadPoolExecutor() as threads, contextlib.ExitStack() as stack:
        member = three.serving_members(three.leader())[0]
        with three.client(member) as client:
            client.put("k", "old")
            flush(member)
            member.stop()
            revision = max(client.put("k", "new") for _ in range(10))
            with restarted_alone(three, member, 3):
                read = stack.enter_context(connect(member)).unary_unary(RANGE).future(OLD_READ, CALL_SECONDS)
                watch = stack.enter_context(Stream(member.endpoint))
                watch.create(key=b"k")
                json_read = threads.submit(post, member, "/v3/kv/range", JSON_READ)
                json_watch = threads.submit(websocket, member, "/v3/watch", {"create_request": {"key": "aw=="}})
            assert pb.RangeResponse.FromString(read.result()).kvs[0].value == b"new"
            assert json.loads(json_read.result()[1])["kvs"][0]["value"] == "bmV3"
            assert json.loads(json_watch.result())["result"]["header"]["revision"] == str(revision)
            assert watch.next().header.revision == revision
            client.put("k", "newest")
            assert [event.kv.value for event in watch.next().events] == [b"newest"]

            member.stop()
            set_up(client)
        with restarted_alone(three, member, 3):
            read = stack.enter_context(connect(member)).unary_unary(RANGE).future(OLD_READ, CALL_SECONDS)
            json_read = threads.submit(post, member, "/v3/kv/range", JSON_READ)
            socket_read = threads.submit(websocket, member, "/v3/kv/range", JSON_READ)
        for answer in (read.details(), json_read.result()[1], socket_read.result()):
            assert "user name is empty" in answer


def test_round_robin_skips_a_member_until_it_serves(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *STABLE_LEADER) as three:
        member = three.serving_members(three.leader())[0]
        member.stop()
        Failpoints(member).set("store-open=delay(600)")
        member.start()
        until(lambda: member.responds("/livez"), "the member accepts connections")
        options = [("grpc.lb_policy_name", "round_robin"), ("grpc.use_local_subchannel_pool", 1)]
        with grpc.insecure_channel(f"ipv4:{three.endpoints}", options) as channel:
            for _ in range(30):
                channel.unary_unary(RANGE)(OLD_READ, CALL_SECONDS)


@pytest.mark.parametrize("eager", [True, pytest.param(False, marks=pytest.mark.soak)])
def test_a_put_at_the_first_member_waits_for_the_others_and_for_a_restart_of_all(tmp_path: Path, eager: bool) -> None:
    """The others start later than the connection's wait, and the request timeout of 6 s, would allow."""
    with Cluster(tmp_path, 3, "--election-timeout", "500") as three:
        first, *others = three.members
        for seconds in (START_WAIT_SECONDS + 1, 7.0):
            first.start()
            with connect(first, eager=eager) as channel:
                request = pb.PutRequest(key=b"k").SerializeToString()
                put = channel.unary_unary(PUT).future(request, CALL_SECONDS, (("hasleader", "true"),))
                late = channel.unary_unary(PUT).future(pb.PutRequest(key=b"late").SerializeToString(), seconds)
                assert late.code() is grpc.StatusCode.DEADLINE_EXCEEDED
                for member in others:
                    member.start()
                put.result()
            with first.client() as client:
                assert client.get("late") is None
            flush(first)
            three.kill()


@pytest.mark.parametrize(
    ("state", "value_bytes", "calls", "max_waiting", "min_served"),
    [("catching-up", MIB, 200, 48, 20), ("starting", MIB, 200, 12, 4), ("starting", 60_000, 680, 210, 100)],
)
def test_calls_that_wait_stay_within_the_memory_budget(
    tmp_path: Path, state: str, value_bytes: int, calls: int, max_waiting: int, min_served: int
) -> None:
    """The budget is 96 MiB. Calls get half of it, or an eighth at a starting member, which authenticates nobody.

    No connection is closed for them, and probes and Status still work.
    """
    with Cluster(tmp_path, 2, "--memory-limit-bytes", str(192 * MIB)) as two, contextlib.ExitStack() as stack:
        member, other = two.members
        if state == "catching-up":
            two.start()
            flush(member)
            two.kill()
        member.start()
        if state == "catching-up":
            member.wait_started()
        request = pb.PutRequest(key=b"k", value=bytes(value_bytes)).SerializeToString()
        channels = [stack.enter_context(connect(member)) for _ in range(4)]
        waiting = [one.unary_unary(PUT).future(request, CALL_SECONDS) for one in channels for _ in range(calls // 4)]
        until(lambda: sum(not put.done() for put in waiting) <= max_waiting, "the excess calls are refused")
        assert get(member, "/livez")[0] == 200
        assert metric(member, f'raftkv_member_state{{state="{state}"}}') == 1
        if state == "catching-up":
            channels[0].unary_unary(STATUS)(b"", CALL_SECONDS)
        assert member.peak_resident_bytes() < 192 * MIB
        other.start()
        until(lambda: all(put.done() for put in waiting), "the calls are served")
        refusals = {(put.code(), put.details().partition(",")[0]) for put in waiting if put.exception()}
        assert {code for code, _ in refusals} == {grpc.StatusCode.UNAVAILABLE}
        # A large unauthenticated request is refused before it has arrived.
        cause = "bytes of requests" if (state, value_bytes) == ("starting", MIB) else "calls are waiting"
        assert any(text.startswith(f"raftkv: too many {cause}") for _, text in refusals)
        assert "load.evictor" not in member.log()
        assert sum(put.exception() is None for put in waiting) >= min_served


def test_a_member_that_stops_refuses_the_calls_that_wait(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3) as three:
        member = three.members[0]
        member.start()
        with connect(member) as channel:
            read = channel.unary_unary(RANGE).future(OLD_READ, CALL_SECONDS)
            # The calls of a connection start in order.
            with pytest.raises(grpc.RpcError, match="has not started yet"):
                channel.unary_unary(STATUS)(b"", CALL_SECONDS)
            member.stop()
            assert (read.code(), read.details()) == (grpc.StatusCode.UNAVAILABLE, "raftkv: this member is stopping")
        assert "cancelling the requests" not in member.log()
