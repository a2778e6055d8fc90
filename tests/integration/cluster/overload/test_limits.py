"""Members reject clients that exceed a limit, without affecting other clients.

Guarantees: overload.
"""

import contextlib
import json
import queue
import re
import socket
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest

from raftkv.client import Client, ClientError, Put, Refused
from raftkv.pb import peer_pb2, v3lock_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.status import Code
from raftkv.testing import until
from raftkv.transport.http import frames
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.connection import Dialer
from raftkv.transport.peer.unary import ConnectionPool
from tests.integration.cluster.audit_log import await_line, lines, of
from tests.integration.cluster.overload.raw_requests import GRPC, HANDSHAKE, connect, unfinished
from tests.support.programs.processes import START_SECONDS, Cluster, Process, cluster, free_ports
from tests.support.promises import SECURITY
from tests.support.users import CHEAP, call, client_of, set_up

CHANNEL = [("grpc.max_send_message_length", -1)]


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    with cluster(tmp_path_factory.mktemp("limits"), 1, *CHEAP) as running:
        with client_of(running) as client:
            set_up(client)
        yield running.members[0]


def gauge(member: Process, name: str) -> float:
    with urllib.request.urlopen(f"http://{member.endpoint}/metrics", timeout=60) as answer:
        lines = answer.read().decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))


def test_renewals_work_while_watchers_use_up_the_budget(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "--memory-limit-bytes", "4000000") as running:
        [member] = running.members
        with contextlib.ExitStack() as opened:
            channel = opened.enter_context(grpc.insecure_channel(member.endpoint))
            watch = channel.stream_stream("/etcdserverpb.Watch/Watch")
            renew = channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")
            requests: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
            watches = [watch(iter(requests.get, None), timeout=120)]
            opened.callback(requests.put, None)
            create = pb.WatchRequest(create_request={"key": b"k" * 130_000}).SerializeToString()
            reasons = []
            while not reasons or not reasons[-1]:
                requests.put(create)
                reasons.append(pb.WatchResponse.FromString(next(watches[0])).cancel_reason)
            # The budget is half of the limit, and a key is counted twice.
            assert len(reasons) in (7, 8, 9)
            assert "ResourceExhausted" in reasons[-1]
            assert 1_800_000 <= gauge(member, "raftkv_watch_bytes") < 2_300_000
            # Another connection gets the rest.
            opened.enter_context(opened.enter_context(member.client()).watch("k" * 130_000))
            # A third is not to blame, so its stream ends with a code after which clients resume it.
            code, text = call(member.endpoint, "/etcdserverpb.Watch/Watch", "", create)
            assert (code, "too many " in text) == (grpc.StatusCode.UNAVAILABLE, True)
            with Client(member.endpoint) as client:
                lease = client.lease(1000).id
            assert next(renew(iter([pb.LeaseKeepAliveRequest(ID=lease).SerializeToString()]), timeout=60))
        deadline = time.monotonic() + START_SECONDS
        while gauge(member, "raftkv_client_streams") or gauge(member, "raftkv_watch_bytes"):
            assert time.monotonic() < deadline
            time.sleep(0.05)


def test_a_watcher_is_created_as_soon_as_other_clients_free_memory(tmp_path: Path) -> None:
    with (
        cluster(tmp_path, 1, "--memory-limit-bytes", "2000000") as running,
        running.client() as first,
        running.client() as second,
        ThreadPoolExecutor(1) as pool,
    ):
        with first.watch("k" * 500_000):
            waiting = pool.submit(second.watch, "k", timeout=120)
            until(lambda: gauge(running.members[0], "raftkv_refused_calls_total"), "the stream has been ended")
        with waiting.result() as watch:
            first.put("k", "v")
            assert watch.wait(60)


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
    with cluster(tmp_path, 1) as running, contextlib.ExitStack() as opened:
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
        cluster(tmp_path, 1, "--memory-limit-bytes", "2000000", "--audit-log", str(audit)) as running,
        running.client() as client,
    ):
        [member] = running.members
        with client.watch("k") as watch, client.watch("k" * 500_000), grpc.insecure_channel(member.endpoint) as channel:
            with pytest.raises(Refused, match="watchers use all the memory") as caught:
                client.watch("more")
            assert caught.value.code is Code.RESOURCE_EXHAUSTED
            assert gauge(member, "raftkv_refused_calls_total") == 1
            await_line(audit, of("Watch", stage="message", code="ResourceExhausted"))
            assert len([line for line in lines(audit) if of("Watch", stage="message", code="OK")(line)]) == 2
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
        while found.count(answer) < count and (chunk := connection.recv(1 << 16)):
            found += chunk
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
    "Describe",
    "Probe",
    "DescribeRestart",
    "Relay",
    "ChangeMembers",
    "Rejoin",
    "LeaseRenew",
    "CheckRenewal",
    "LeaseTimeToLive",
    "HashState",
    "SendStore",
    "ReadValue",
    "Vote",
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
            ask(iter([bytes(64 << 20)]), timeout=60)
    stream = name in ("Messages", "Snapshot", "Vote")
    assert refusal.value.code() is (
        grpc.StatusCode.FAILED_PRECONDITION if stream else grpc.StatusCode.RESOURCE_EXHAUSTED
    ), refusal.value
    assert member.peak_resident_bytes() - peak < 48 << 20
    with client_of(member, "root") as root:
        root.put("a", "x")


def first_stream_with(kind: int, connection: socket.socket, from_stream: int = 0) -> int:
    """Read up to the first frame of a kind, and return its stream. Frames of lower streams are skipped."""
    with connection.makefile("rb") as received:
        while True:
            high, low, found, _, stream = frames.FRAME_HEADER.unpack(received.read(frames.FRAME_HEADER_BYTES))
            received.read(high << 16 | low)
            if found == kind and stream >= from_stream:
                return int(stream)


def hold_open(address: str, path: str, fields: dict[str, str], opened: contextlib.ExitStack) -> int:
    """Open unfinished requests until further ones are rejected. Return how many were accepted."""
    connection = connect(address, opened)
    connection.sendall(unfinished(path, fields, 1100))
    return first_stream_with(frames.RST_STREAM, connection) // 2


def test_flags_limit_the_streams_of_a_connection_and_large_headers(tmp_path: Path) -> None:
    """Guarantees: bounded-clients."""
    flags = ("--max-concurrent-streams", "20", "--memory-limit-bytes", "2000000")
    with cluster(tmp_path, 1, *flags) as running, contextlib.ExitStack() as opened:
        [member] = running.members
        # Headers count three times.
        for fields, accepted in (({}, 20), ({"x": "y" * 80_000}, 2)):
            connection = connect(member.endpoint, opened)
            connection.sendall(unfinished("/health", fields, accepted + 1))
            assert first_stream_with(frames.RST_STREAM, connection) // 2 == accepted
        with urllib.request.urlopen(f"http://{member.endpoint}/health", timeout=60) as answer:
            assert answer.status == 200


def test_a_flag_limits_the_operations_of_a_transaction(tmp_path: Path) -> None:
    """Guarantees: bounded-clients."""
    with cluster(tmp_path, 1, "--max-txn-ops", "3") as running, running.client() as client:
        puts = [Put(f"k{number}", "") for number in range(4)]
        with pytest.raises(ClientError, match="too many operations"):
            client.txn(then=puts)
        assert client.range(prefix="k").count == 0
        assert client.txn(then=puts[:3]).succeeded


def test_unauthenticated_callers_are_capped_on_all_ports_of_a_waiting_member(tmp_path: Path) -> None:
    metrics = f"http://127.0.0.1:{free_ports(1)[0]}"
    flags = ("--auto-rejoin", "--listen-metrics-urls", metrics)
    with Cluster(tmp_path, 3, *flags) as waiting, contextlib.ExitStack() as opened:
        member = waiting.members[0]
        member.start()

        def connected() -> socket.socket | None:
            with contextlib.suppress(ConnectionRefusedError):
                return connect(metrics, opened)
            return None

        until(connected, "the port is open", START_SECONDS)
        for address in (member.endpoint, member.peer_url, metrics):
            assert 800 < hold_open(address, "/health", {}, opened) < 1024
        with urllib.request.urlopen(f"{metrics}/metrics", timeout=60) as answer:
            assert answer.status == 200


CREATE = pb.WatchRequest(create_request={"key": b"k"}).SerializeToString()
WATCHES = {
    "{} KiB for a Watch": ("/etcdserverpb.Watch/Watch", GRPC, len(CREATE).to_bytes(5, "big") + CREATE),
    "{} KiB through JSON": ("/v3/watch", {}, b'{"create_request":{"key":"aw=="}}'),
}
MEMORY_MARGIN = 1.4
"""Sizes vary with the version of Python, and with what the allocator can reuse."""


def documented_bytes(words: str) -> int:
    """Return the size that SECURITY.md has at the place of `{}` in these words."""
    (kib,) = re.findall(words.format(r"(\d+)"), SECURITY)
    return int(kib) << 10


@pytest.mark.parametrize("words", WATCHES, ids=["gRPC", "JSON"])
def test_a_watch_needs_at_most_the_documented_memory(words: str, tmp_path: Path) -> None:
    """Guarantees: bounded-clients."""
    path, fields, body = WATCHES[words]
    count = 2000
    with cluster(tmp_path, 1) as running, contextlib.ExitStack() as opened:
        [member] = running.members
        resident = []
        # The first round fills the memory that the start has freed.
        for _ in range(2):
            connection = connect(member.endpoint, opened)
            connection.sendall(unfinished(path, fields, count, body))
            first_stream_with(frames.DATA, connection, 2 * count - 1)
            resident.append(member.resident_bytes())
        assert gauge(member, "raftkv_client_streams") == 2 * count
        assert (resident[1] - resident[0]) / count < MEMORY_MARGIN * documented_bytes(words)


def test_an_idle_connection_needs_at_most_the_documented_memory(tmp_path: Path) -> None:
    """Guarantees: bounded-clients."""
    count = 300
    with cluster(tmp_path, 1) as running, contextlib.ExitStack() as opened:
        [member] = running.members
        resident = []
        for _ in range(2):
            for _ in range(count):
                connection = connect(member.peer_url, opened)
                connection.sendall(HANDSHAKE)
                first_stream_with(frames.SETTINGS, connection)
            resident.append(member.resident_bytes())
        assert (resident[1] - resident[0]) / count < MEMORY_MARGIN * documented_bytes("An idle connection needs {} KiB")


def status_of_stream(member: Process, name: str) -> grpc.StatusCode:
    """Return the status of a stream to the peer port that no member opened."""
    target = member.peer_url.removeprefix("http://")
    with grpc.insecure_channel(target) as channel, pytest.raises(grpc.RpcError) as refusal:
        channel.stream_unary(f"/raftkvpb.Peer/{name}")(iter([]), timeout=60)
    code: grpc.StatusCode = refusal.value.code()
    return code


async def test_the_total_size_of_bodies_on_the_peer_port_is_limited(tmp_path: Path) -> None:
    """One hundred unfinished bodies from as many connections would need 400 MiB, before any caller is identified.

    Guarantees: bounded-clients.
    """
    output = unfinished(rpcs.DESCRIBE.path, GRPC, body=b"\0" + (4 << 20).to_bytes(4, "big") + bytes((4 << 20) - 5))

    async def ask(url: str) -> bytes:
        pool = ConnectionPool(Dialer())
        try:
            return await pool.call(url, rpcs.DESCRIBE.path, b"", timeout=60)
        finally:
            pool.close()

    with cluster(tmp_path, 2, "--memory-limit-bytes", str(512 << 20)) as running, contextlib.ExitStack() as opened:
        first, second = running.members
        before = first.peak_resident_bytes()
        for _ in range(100):
            connection = connect(first.peer_url, opened)
            with contextlib.suppress(ConnectionError):
                connection.sendall(output)
        for name in ("Messages", "Snapshot"):
            assert status_of_stream(first, name) is grpc.StatusCode.FAILED_PRECONDITION, "the caller is checked first"
        assert peer_pb2.Description.FromString(await ask(first.peer_url)).identity.cluster_id
        # Members of the cluster can still connect, and their messages are accepted.
        second.kill()
        second.start()
        running.wait_ready(second)
        with second.client() as client:
            client.put("a", "x")
        assert first.peak_resident_bytes() - before < 200 << 20
