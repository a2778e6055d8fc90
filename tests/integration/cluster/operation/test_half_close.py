"""An HTTP/1.1 client that closes its sending half, as `nc -N` and socat do."""

import base64
import contextlib
import json
import socket
import ssl
from collections.abc import Iterator

import pytest

from raftkv.client._core.tls import ClientTls
from raftkv.testing import until
from tests.support.certificates import trusting
from tests.support.load.tls import certificates, member_flags
from tests.support.programs.processes import CALL_SECONDS, Process, cluster

WAYS = ("plain", "TLSv1_3 FIN", "TLSv1_3 close_notify", "TLSv1_3 close_notify FIN", "TLSv1_2 close_notify FIN")
"""The protocol of a connection, and what ends its sending half."""
WATCH = ("/v3/watch", {"create_request": {"key": "YQ=="}})
WEBSOCKET = (
    b"GET /v3/watch HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)


class Connection:
    """A client that can send the end of its handshake, its requests and its end of file without a pause."""

    def __init__(self, raw: socket.socket, way: str) -> None:
        self._socket, self._way = raw, way
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls: ssl.SSLObject | None = None
        if way == "plain":
            return
        context = trusting(certificates() / "ca.crt")
        context.maximum_version = ssl.TLSVersion[way.split()[0]]
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname="127.0.0.1")
        while True:
            with contextlib.suppress(ssl.SSLWantReadError):
                self._tls.do_handshake()
                return
            raw.sendall(self._outgoing.read())
            self._incoming.write(raw.recv(1 << 16))

    def send(self, data: bytes, *, last: bool) -> None:
        if self._tls is not None:
            self._tls.write(data)
            if last and "close_notify" in self._way:
                with contextlib.suppress(ssl.SSLWantReadError):
                    self._tls.unwrap()
            data = self._outgoing.read()
        self._socket.sendall(data)
        if last and not self._way.endswith("close_notify"):
            self._socket.shutdown(socket.SHUT_WR)

    def read_to_end(self) -> bytes:
        received = b"".join(iter(lambda: self._socket.recv(1 << 16), b""))
        if self._tls is None:
            return received
        self._incoming.write(received)
        records = []
        with contextlib.suppress(ssl.SSLWantReadError, ssl.SSLZeroReturnError):
            while record := self._tls.read():
                records.append(record)
        return b"".join(records)


@pytest.fixture(scope="module")
def members(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Process, Process]]:
    """A member without TLS, and one with it."""
    tls = ClientTls(ca=certificates() / "ca.crt")
    with (
        cluster(tmp_path_factory.mktemp("plain"), 1) as plain,
        cluster(tmp_path_factory.mktemp("tls"), 1, *member_flags(), tls=tls, peer_tls=True) as secure,
    ):
        yield plain.members[0], secure.members[0]


@contextlib.contextmanager
def connect(members: tuple[Process, Process], way: str) -> Iterator[Connection]:
    host, _, port = members[way != "plain"].endpoint.rpartition("/")[2].partition(":")
    with socket.create_connection((host, int(port)), CALL_SECONDS) as raw:
        yield Connection(raw, way)


def post(path: str, message: object) -> bytes:
    body = json.dumps(message)
    return f"POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(
    ("requests", "responses"),
    [
        pytest.param(b"GET /metrics HTTP/1.0\r\n\r\n", 1, id="HTTP/1.0"),
        pytest.param(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n", 1, id="keep-alive"),
        pytest.param(b"HEAD /metrics HTTP/1.1\r\nHost: x\r\n\r\n", 1, id="HEAD"),
        pytest.param(b"GET /readyz HTTP/1.1\r\nHost: x\r\n\r\n" * 3, 3, id="pipelined"),
        pytest.param(b"GET /readyz HTTP/1.1\r\nHost: x\r\n", 0, id="incomplete headers"),
        pytest.param(b"GET /readyz HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n", 0, id="incomplete body"),
    ],
)
def test_complete_gets_are_answered(
    members: tuple[Process, Process], way: str, requests: bytes, responses: int
) -> None:
    for _ in range(3):
        with connect(members, way) as connection:
            connection.send(requests, last=True)
            received = connection.read_to_end()
        assert received.count(b"HTTP/1.1 200 ") == responses
        assert (b"\netcd_server_has_leader 1" in received) == requests.startswith(b"GET /metrics")


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("watch", [post(*WATCH), WEBSOCKET], ids=["POST", "WebSocket"])
def test_a_watch_after_a_get_ends(members: tuple[Process, Process], way: str, watch: bytes) -> None:
    with connect(members, way) as connection:
        connection.send(b"GET /readyz HTTP/1.1\r\nHost: x\r\n\r\n" + watch, last=True)
        assert connection.read_to_end().startswith(b"HTTP/1.1 200 ")


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("path", ["/v3/lock/lock", "/v3/election/campaign"])
def test_a_waiting_lock_or_campaign_ends(members: tuple[Process, Process], way: str, path: str) -> None:
    name = path + way
    with members[way != "plain"].client() as client, connect(members, way) as connection:
        client.put(f"{name}/holder", "")
        connection.send(
            post(path, {"name": base64.b64encode(name.encode()).decode(), "lease": client.lease(600).id}), last=False
        )
        until(lambda: client.count(prefix=f"{name}/") == 2, "the call waits")
        connection.send(b"", last=True)
        assert not connection.read_to_end()
        until(lambda: client.count(prefix=f"{name}/") == 1, "the call has left the queue")
