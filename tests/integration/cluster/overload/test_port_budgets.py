"""Connections to any port can use up neither the descriptors nor the memory of a real member."""

import contextlib
import json
import socket
import urllib.request
from collections.abc import Callable, Iterator
from http.client import HTTPConnection
from pathlib import Path

import hpack
import pytest

from raftkv.supervision.program import RAFTKV, Program
from raftkv.testing import until
from raftkv.transport.http import frames
from raftkv.transport.peer.rpcs import DESCRIBE
from tests.integration.cluster.overload.limited_members import MIB, limited, metric
from tests.integration.cluster.overload.raw_requests import GRPC, HANDSHAKE, connect, unfinished
from tests.support.programs.processes import Cluster, Process, free_ports
from tests.support.users import CHEAP, PASSWORD, client_of, set_up

FEW_FILES = Program(["sh", "-c", 'ulimit -n 256 && exec "$@"', "sh", *RAFTKV.command])


def probe(address: str) -> None:
    with urllib.request.urlopen(f"http://{address.removeprefix('http://')}/livez", timeout=60) as answer:
        assert answer.status == 200


def test_floods_on_all_ports_leave_descriptors_to_the_store_peers_probes_and_users(tmp_path: Path) -> None:
    """Guarantees: bounded-strangers."""
    metrics = f"http://127.0.0.1:{free_ports(1)[0]}"
    with Cluster(tmp_path, 2, *CHEAP, program=FEW_FILES) as running, contextlib.ExitStack() as opened:
        first, second = running.members
        first.set_flag("--listen-metrics-urls", metrics)
        running.start()
        with client_of(first) as client:
            set_up(client)
        for address in (metrics, first.peer_url, first.endpoint):
            for _ in range(260):
                with contextlib.suppress(ConnectionError):
                    connect(address, opened).sendall(unfinished("/health", {}))
        until(lambda: metric(first, "raftkv_refused_connections_total") >= 3 * 260 - 128, "all are accepted")
        second.kill()
        second.start()
        second.wait_listening()
        probe(metrics)
        with client_of(first, "root", timeout=60) as root:
            until(lambda: root.range("k").revision, "the members have a quorum again")
            for number in range(10):
                root.put(f"k{number}", bytes(MIB))
            root.admin.defragment(first.endpoint)
        assert "Too many open files" not in first.log()


def test_a_flood_replaces_neither_an_idle_client_nor_one_that_has_only_logged_in(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, *CHEAP, program=FEW_FILES) as running, contextlib.ExitStack() as opened:
        running.start()
        (member,) = running.members
        with client_of(member) as client:
            client.put("k", "v")
            idle = connect(member.endpoint, opened)
            idle.sendall(HANDSHAKE)
            assert idle.recv(1000)
            set_up(client)
        user = opened.enter_context(contextlib.closing(HTTPConnection(member.endpoint, timeout=60)))
        user.request("POST", "/v3/auth/authenticate", json.dumps({"name": "ann", "password": PASSWORD}))
        assert b"token" in user.getresponse().read()
        for _ in range(200):
            connect(member.endpoint, opened).sendall(HANDSHAKE)
        until(lambda: metric(member, "raftkv_refused_connections_total") >= 200 - 128, "all are accepted")
        user.request("GET", "/livez")
        assert user.getresponse().status == 200
        idle.sendall(frames.frame(frames.PING, 0, 0, b"any body"))
        assert any(b"any body" in data for data in iter(lambda: idle.recv(1000), b""))


def http2_gets(path: str, fields: list[list[tuple[str, str]]]) -> bytes:
    encoder, get = hpack.Encoder(), [(":method", "GET"), (":scheme", "http"), (":path", path)]
    blocks = enumerate(encoder.encode(get + one) for one in fields)
    return HANDSHAKE + b"".join(frames.header_frames(block, 2 * n + 1, frames.END_STREAM) for n, block in blocks)


def post(path: bytes, body: bytes) -> bytes:
    return b"POST %b HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%b" % (path, len(body), body)


def unfinished_websocket_message() -> bytes:
    upgrade = (
        b"GET /v3/watch HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
        b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
    )
    return upgrade + b"\x82\xff" + (8 * MIB).to_bytes(8) + bytes(7 * MIB)


LOADS: dict[str, tuple[str, int, Callable[[], bytes]]] = {
    "pipelined pages": ("metrics", 20, lambda: b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n" * 1000),
    "unread pages": ("client", 5, lambda: http2_gets("/metrics", [[]] * 400)),
    "large headers": ("client", 12, lambda: unfinished("/", {"x": "y" * 200_000}, 80)),
    "WebSocket input": ("client", 30, unfinished_websocket_message),
    "JSON values": ("client", 3, lambda: post(b"/v3/kv/range", b'{"x":[' + b"0," * 2 * MIB + b"0]}")),
    "JSON messages": ("client", 3, lambda: post(b"/v3/watch", b"{}" * MIB)),
    "streams": ("client", 8, lambda: unfinished("/etcdserverpb.Watch/Watch", GRPC, 1000)),
    "peer requests": ("peer", 60, lambda: unfinished(DESCRIBE.path, GRPC, body=(4 * MIB).to_bytes(5) + bytes(3 * MIB))),
}
"""The port, the number of connections, and what each of them sends."""
type Target = tuple[Process, str, str]
"""A member, its metrics URL, and the user of its clients."""


@pytest.fixture(scope="module", params=["root", pytest.param("", marks=pytest.mark.soak)], ids=["users", "open"])
def target(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    metrics = f"http://127.0.0.1:{free_ports(1)[0]}"
    with limited(tmp_path_factory.mktemp("ports"), 1, 192 * MIB, *CHEAP, "--listen-metrics-urls", metrics) as running:
        if request.param:
            with client_of(running) as client:
                set_up(client)
        yield running.members[0], metrics, request.param


def send(connection: socket.socket, output: bytes) -> None:
    """Send as much as the member reads."""
    with contextlib.suppress(ConnectionError, TimeoutError):
        if b"Upgrade" in output[:100]:
            head, end, output = output.partition(b"\r\n\r\n")
            connection.sendall(head + end)
            connection.recv(1000)
        connection.settimeout(3)
        connection.sendall(output)


@pytest.mark.parametrize("load", LOADS)
def test_no_buffer_takes_a_member_past_its_memory_limit(target: Target, load: str) -> None:
    """Guarantees: bounded-clients."""
    (member, metrics, user), (port, count, create) = target, LOADS[load]
    address, output = {"client": member.endpoint, "peer": member.peer_url, "metrics": metrics}[port], create()
    with contextlib.ExitStack() as opened, client_of(member, user, timeout=60) as client:
        lease = client.lease(600).id
        for _ in range(count):
            send(connect(address, opened), output)
        probe(metrics)
        probe(member.endpoint)
        assert client.renew_lease(lease) == 600
        client.delete("k")
        if user:
            client.put("k", bytes(MIB))
            assert metric(member, "raftkv_inflight_bytes") < 48 * MIB
    until(lambda: metric(member, "raftkv_inflight_bytes") < MIB // 4, "all is released")
    print(load, "peak resident MiB:", member.peak_resident_bytes() // MIB)
