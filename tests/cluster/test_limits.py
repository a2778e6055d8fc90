"""Members reject clients that exceed a limit, without affecting other clients."""

import asyncio
import contextlib
import json
import queue
import socket
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from raftkv.client import Client, ClientError, Refused
from raftkv.http import frames
from raftkv.member import join
from raftkv.pb import peer_pb2, v3lock_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.peer.connection import Dialer
from raftkv.peer.unary import ConnectionPool
from raftkv.status import Code
from tests.cluster.audit_log import await_line, lines, of
from tests.support.processes import START_SECONDS, Cluster, Process, cluster
from tests.support.users import CHEAP, PASSWORD, call, client_of, set_up, token_of

CHANNEL = [("grpc.max_send_message_length", -1)]
NEVER = 1e-6
"""A rate in calls per second that allows the next call only after days, so that the results depend on counts and not on
time."""
RATES = f"*/Put={NEVER}:3,root/Put=1000000,ann/Range={NEVER}:2,*/LeaseKeepAlive={NEVER}:2,*/Watch={NEVER}:1"


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    with cluster(tmp_path_factory.mktemp("limits"), 1, *CHEAP, "--rate-limit", RATES) as running:
        with client_of(running) as client:
            set_up(client)
        yield running.members[0]


def refused(client: Client, key: str) -> str:
    try:
        client.put(key, "x")
    except ClientError as error:
        return str(error)
    return ""


def test_a_user_over_its_rate_limit_is_rejected_and_others_are_not(member: Process) -> None:
    with client_of(member, "ann") as ann, client_of(member, "root") as root:
        assert [bool(refused(ann, "/ann/a")) for _ in range(5)] == [False] * 3 + [True] * 2
        assert "rate limit exceeded: calls of Put of ann are limited to 1e-06 a second" in refused(ann, "/ann/a")
        assert root.get("/ann/a") is not None
        for _ in range(20):
            root.put("a", "x")
        assert ann.get("/ann/a") is not None, "other methods have limits of their own"
        assert ann.get("/ann/a") is not None
        with pytest.raises(ClientError, match="calls of Range of ann"):
            ann.get("/ann/a")


def test_json_is_limited_like_grpc(member: Process) -> None:
    token = token_of(member.endpoint, "ann")
    with client_of(member, "ann") as ann:
        while not refused(ann, "/ann/a"):
            pass
    request = urllib.request.Request(
        f"http://{member.endpoint}/v3/kv/put", b'{"key":"L2Fubi9h","value":""}', {"Authorization": token}
    )
    with pytest.raises(urllib.error.HTTPError) as error:
        urllib.request.urlopen(request, timeout=60)
    with error.value as response:
        assert response.code == 429
        assert "rate limit exceeded" in json.load(response)["error"]


def test_each_request_of_a_stream_counts_towards_the_rate_limit(member: Process) -> None:
    with client_of(member, "root") as root:
        lease = root.lease(1000).id
    renewal = pb.LeaseKeepAliveRequest(ID=lease).SerializeToString()
    answers = 0
    with grpc.insecure_channel(member.endpoint) as channel:
        method = channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")
        metadata = (("token", token_of(member.endpoint, "root")),)
        with pytest.raises(grpc.RpcError) as error:  # noqa: PT012
            for _ in method(iter([renewal] * 5), timeout=60, metadata=metadata):
                answers += 1
    assert answers == 2
    assert error.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED  # type: ignore[attr-defined]
    create = pb.WatchRequest(create_request={"key": b"/ann/"}).SerializeToString()
    token = token_of(member.endpoint, "ann")
    assert call(member.endpoint, "/etcdserverpb.Watch/Watch", token, create)[0] is grpc.StatusCode.OK
    code, text = call(member.endpoint, "/etcdserverpb.Watch/Watch", token, create)
    assert (code, "calls of Watch of ann" in text) == (grpc.StatusCode.RESOURCE_EXHAUSTED, True)


def test_failed_logins_are_limited(tmp_path: Path) -> None:
    """Passwords cannot be guessed without limit."""
    rate = f"*/Authenticate={NEVER}:6"
    with cluster(tmp_path, 1, *CHEAP, "--rate-limit", rate) as running:
        with client_of(running) as client:
            set_up(client)
        [member] = running.members
        codes = []
        for _ in range(8):
            guess = pb.AuthenticateRequest(name="ann", password="s3cret").SerializeToString()
            codes.append(call(member.endpoint, "/etcdserverpb.Auth/Authenticate", "", guess)[0])
        wrong, late = grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.RESOURCE_EXHAUSTED
        assert codes == [wrong] * 6 + [late] * 2
        with Client(member.endpoint, user="ann", password=PASSWORD) as ann, pytest.raises(ClientError):
            ann.get("/ann/a")


@pytest.mark.parametrize(
    ("rate", "error"),
    [("*/Putt=5", "there is no method Putt"), ("ann", "is not of the form USER[/METHOD]=RATE[:BURST]")],
)
def test_a_member_does_not_start_with_an_invalid_rate_limit(tmp_path: Path, rate: str, error: str) -> None:
    running = Cluster(tmp_path, 1, "--rate-limit", rate)
    [member] = running.members
    member.start()
    with contextlib.ExitStack() as stack:
        stack.callback(running.close)
        assert member.wait() == 1
        assert error in member.log()
        assert len(member.log().splitlines()) == 1


def gauge(member: Process, name: str) -> float:
    with urllib.request.urlopen(f"http://{member.endpoint}/metrics", timeout=60) as answer:
        lines = answer.read().decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))


def test_flags_limit_open_streams_and_the_memory_of_watchers(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "--max-streams", "8", "--max-watch-bytes", "20000") as running:
        [member] = running.members
        with contextlib.ExitStack() as opened:
            channel = opened.enter_context(grpc.insecure_channel(member.endpoint))
            watch = channel.stream_stream("/etcdserverpb.Watch/Watch")
            renew = channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")
            requests: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
            watches = [watch(iter(requests.get, None), timeout=120)]
            opened.callback(requests.put, None)
            create = pb.WatchRequest(create_request={"key": b"k" * 1000}).SerializeToString()
            reasons = []
            while not reasons or not reasons[-1]:
                requests.put(create)
                reasons.append(pb.WatchResponse.FromString(next(watches[0])).cancel_reason)
            # A key of 1,000 bytes is counted twice, plus 1 KiB for the rest of the watcher.
            assert len(reasons) in (7, 8)
            assert "ResourceExhausted" in reasons[-1]
            assert 20000 <= gauge(member, "raftkv_watch_bytes") < 24000
            # Streams without requests.
            idle: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
            while gauge(member, "raftkv_client_streams") < 8:
                watches.append(watch(iter(idle.get, None), timeout=120))
                opened.callback(idle.put, None)
                time.sleep(0.05)
            with pytest.raises(grpc.RpcError) as error:
                next(watch(iter([create]), timeout=60))
            assert error.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED  # type: ignore[attr-defined]
            # Some streams for renewals are allowed above the limit, and unary calls are served.
            with Client(member.endpoint) as client:
                lease = client.lease(1000).id
            assert next(renew(iter([pb.LeaseKeepAliveRequest(ID=lease).SerializeToString()]), timeout=60))
        deadline = time.monotonic() + START_SECONDS
        while gauge(member, "raftkv_client_streams") or gauge(member, "raftkv_watch_bytes"):
            assert time.monotonic() < deadline
            time.sleep(0.05)


def test_calls_that_cannot_respond_any_more_do_not_count_as_open(tmp_path: Path) -> None:
    """Clients may half-close a call and then leave it open until they disconnect, as jetcd does with its watches."""
    create = pb.WatchRequest(create_request={"key": b"k"}).SerializeToString()
    cancel = pb.WatchRequest(cancel_request={"watch_id": 0}).SerializeToString()
    calls = {
        "/etcdserverpb.Watch/Watch": [create, cancel],
        "/etcdserverpb.Lease/LeaseKeepAlive": [pb.LeaseKeepAliveRequest(ID=1).SerializeToString()],
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo": [b""],
        "/etcdserverpb.Maintenance/Snapshot": [b""],
    }
    with cluster(tmp_path, 1, "--max-streams", "4") as running, contextlib.ExitStack() as opened:
        [member] = running.members
        channel = opened.enter_context(grpc.insecure_channel(member.endpoint))
        left_open = []
        for path, requests in calls.items():
            for _ in range(4):
                left_open.append(channel.stream_stream(path)(iter(requests), timeout=600))
                next(left_open[-1])
            deadline = time.monotonic() + START_SECONDS
            while gauge(member, "raftkv_client_streams"):
                assert time.monotonic() < deadline, f"{path} still counts as open"
                time.sleep(0.05)
        body = b'{"create_request":{"key":"aw=="}} {"cancel_request":{"watch_id":"0"}}'
        with urllib.request.urlopen(f"http://{member.endpoint}/v3/watch", body, timeout=60) as answer:
            assert [json.loads(line)["result"].get("canceled", False) for line in answer] == [False, True]


def test_locks_work_and_clients_get_an_error_while_watchers_use_all_their_memory(tmp_path: Path) -> None:
    audit = tmp_path / "audit.log"
    with (
        cluster(tmp_path, 1, "--max-watch-bytes", "1000", "--audit-log", str(audit)) as running,
        running.client() as client,
    ):
        [member] = running.members
        with client.watch("k") as watch, grpc.insecure_channel(member.endpoint) as channel:
            with pytest.raises(Refused, match="max-watch-bytes") as caught:
                client.watch("more")
            assert caught.value.code is Code.RESOURCE_EXHAUSTED
            assert gauge(member, "raftkv_refused_calls_total") == 1
            await_line(audit, of("Watch", stage="message", code="ResourceExhausted"))
            assert len([line for line in lines(audit) if of("Watch", stage="message", code="OK")(line)]) == 1
            lock = channel.unary_unary("/v3lockpb.Lock/Lock", v3lock_pb2.LockRequest.SerializeToString)
            keys = []
            waiting = []
            for number in range(2):
                request = v3lock_pb2.LockRequest(name=b"n", lease=client.lease(1000).id)
                waiting.append(lock.future(request, timeout=120))
                deadline = time.monotonic() + START_SECONDS
                while len(keys := client.range(prefix="n/").items) <= number:
                    assert time.monotonic() < deadline
                    time.sleep(0.05)
            with urllib.request.urlopen(f"http://{member.endpoint}/health", timeout=60) as answer:
                assert b"true" in answer.read()
            waiting[0].result()
            assert not waiting[1].done()
            client.delete(min(keys, key=lambda kv: kv.create_revision).key)
            waiting[1].result()
            client.put("k", "sent")
            assert next(watch).value == b"sent"


def responses_to_pings(endpoint: str, count: int) -> bytes:
    """Send only pings, and return the output up to the last response or the end of the connection."""
    host, _, port = endpoint.rpartition(":")
    ping = frames.frame(frames.PING, 0, 0, b"12345678")
    answer = frames.frame(frames.PING, frames.ACK, 0, b"12345678")
    found = b""
    with socket.create_connection((host, int(port)), timeout=60) as connection:
        connection.sendall(frames.PREFACE + frames.settings([]) + ping * count)
        while found.count(answer) < count and (piece := connection.recv(1 << 16)):
            found += piece
    return found


def test_a_client_that_sends_too_many_pings_is_disconnected_but_a_member_is_not(member: Process) -> None:
    """With the default flags, three pings are answered, and the fourth closes the connection. The peer port has no such
    limit."""
    assert b"too_many_pings" not in responses_to_pings(member.endpoint, 3)
    found = responses_to_pings(member.endpoint, 4)
    calm = frames.goaway(0, frames.ErrorCode.ENHANCE_YOUR_CALM, "too_many_pings")
    assert found.count(frames.frame(frames.PING, frames.ACK, 0, b"12345678")) == 3
    assert found.endswith(calm)
    assert b"too_many_pings" not in responses_to_pings(member.peer_url.removeprefix("http://"), 1000)


PEER_CALLS = [
    "Introduce",
    "Members",
    "ChangeMembers",
    "Rejoin",
    "LeaseRenew",
    "LeaseTimeToLive",
    "HashState",
    "SendStore",
    "Messages",
    "Snapshot",
]


@pytest.mark.parametrize("name", PEER_CALLS)
def test_ghsa_6vch_q96h_7gc3_the_size_of_a_body_on_the_peer_port_is_limited(name: str, member: Process) -> None:
    """The declared length is checked before the body is stored. A stream is rejected before any of it is read."""
    peak = member.peak_resident_bytes()
    with grpc.insecure_channel(member.peer_url.removeprefix("http://"), CHANNEL) as channel:
        ask = channel.stream_unary(f"/raftkvpb.Peer/{name}")
        with pytest.raises(grpc.RpcError) as refusal:
            ask(iter([bytes(128 << 20)]), timeout=60)
    stream = name in ("Messages", "Snapshot")
    assert refusal.value.code() is (
        grpc.StatusCode.FAILED_PRECONDITION if stream else grpc.StatusCode.RESOURCE_EXHAUSTED
    ), refusal.value
    assert member.peak_resident_bytes() - peak < 48 << 20
    with client_of(member, "root") as root:
        root.put("a", "x")


def hold_calls_open(member: Process, opened: contextlib.ExitStack) -> None:
    """Open so many unfinished calls on the peer port that further ones are rejected."""
    host, _, port = member.peer_url.removeprefix("http://").rpartition(":")
    connection = opened.enter_context(socket.create_connection((host, int(port)), timeout=60))
    fields = {":method": "POST", ":scheme": "http", ":path": join.MEMBERS, ":authority": "x"}
    fields |= {"content-type": "application/grpc", "te": "trailers"}
    block = frames.header_block(tuple((name.encode(), value.encode()) for name, value in fields.items()))
    begun = b"".join(frames.header_frames(block, 2 * number + 1, 0) for number in range(6000))
    connection.sendall(frames.PREFACE + frames.settings([]) + begun)
    found = b""
    while b"too many streams are open" not in found:
        data = connection.recv(1 << 16)
        assert data
        found = found[-100:] + data


def status_of_stream(member: Process, name: str) -> grpc.StatusCode:
    """Return the status of a stream to the peer port that no member opened."""
    target = member.peer_url.removeprefix("http://")
    with grpc.insecure_channel(target) as channel, pytest.raises(grpc.RpcError) as refusal:
        channel.stream_unary(f"/raftkvpb.Peer/{name}")(iter([]), timeout=60)
    code: grpc.StatusCode = refusal.value.code()
    return code


def test_the_total_size_of_bodies_on_the_peer_port_is_limited(tmp_path: Path) -> None:
    """One hundred unfinished bodies from as many connections would need 400 MiB, before any caller is identified.

    The limit is a multiple of the size of one body, and they fill it to the last byte.
    """
    fields = {":method": "POST", ":scheme": "http", ":path": join.MEMBERS, ":authority": "x"}
    fields |= {"content-type": "application/grpc", "te": "trailers"}
    block = frames.header_block(tuple((name.encode(), value.encode()) for name, value in fields.items()))
    body = b"\0" + (4 << 20).to_bytes(4, "big") + bytes((4 << 20) - 5)
    pieces = [body[start : start + frames.FRAME_BYTES] for start in range(0, len(body), frames.FRAME_BYTES)]
    output = frames.PREFACE + frames.settings([]) + frames.header_frames(block, 1, 0)
    output += b"".join(frames.frame(frames.DATA, 0, 1, piece) for piece in pieces)

    async def ask(url: str) -> bytes:
        pool = ConnectionPool(Dialer())
        try:
            return await pool.call(url, join.MEMBERS, b"", timeout=60)
        finally:
            pool.close()

    with cluster(tmp_path, 2) as running, contextlib.ExitStack() as opened:
        first, second = running.members
        before = first.peak_resident_bytes()
        host, _, port = first.peer_url.removeprefix("http://").rpartition(":")
        for _ in range(100):
            connection = opened.enter_context(socket.create_connection((host, int(port)), timeout=60))
            with contextlib.suppress(ConnectionError):
                connection.sendall(output)
        hold_calls_open(first, opened)
        for name in ("Messages", "Snapshot"):
            assert status_of_stream(first, name) is grpc.StatusCode.FAILED_PRECONDITION, (
                "the caller is checked before the number of open streams"
            )
        assert peer_pb2.KnownMembers.FromString(asyncio.run(ask(first.peer_url))).cluster_id
        # Members of the cluster can still connect, and their messages are accepted.
        second.kill()
        second.start()
        running.wait_ready(second)
        with second.client() as client:
            client.put("a", "x")
        assert first.peak_resident_bytes() - before < 200 << 20
