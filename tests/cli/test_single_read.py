"""`raftctl get` of one key needs neither grpcio nor asyncio, and fails over like the client."""

from collections.abc import Iterator
from pathlib import Path

import h2.connection
import pytest

from raftctl.single_read import read
from raftkv.client import Client, NotConnected
from raftkv.client.requests import RANGE
from raftkv.client.tls import ClientTls
from raftkv.pb.rpc_pb2 import RangeRequest
from tests.support.certificates import Authority
from tests.support.faulty import Fault, FaultyServer, answer, close, faulty, refusing, silence
from tests.support.raftctl import raftctl as run_from_scratch
from tests.support.servers import KINDS, serve, serve_tls
from tests.support.zygote import raftctl as run

TIMEOUTS = ("--command-timeout", "170s", "--dial-timeout", "170s")
SLOW_IMPORTS = {"asyncio", "cryptography", "grpc", "hpack", "json", "logging", "ssl", "yaml"}
LARGE = bytes(range(256)) * 4096


@pytest.fixture(scope="module", params=KINDS)
def live(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serve(request.param, tmp_path_factory.mktemp("server")) as endpoint:
        with Client(endpoint, timeout=60, dial_timeout=60) as client:
            client.put("small", "value")
            client.put("large", LARGE)
            client.put("k" * 70_000, "long key")
        yield endpoint


def get(endpoint: str, *arguments: str) -> tuple[bytes, set[str]]:
    """Return the output of a get in a new process, and the slow modules that it imported."""
    result = run_from_scratch("--endpoints", endpoint, *TIMEOUTS, "get", *arguments, PYTHONPROFILEIMPORTTIME="1")
    assert result.status == 0, result.stderr
    return result.stdout, {line.rpartition(" ")[2] for line in result.stderr.splitlines()} & SLOW_IMPORTS


def test_a_get_imports_no_slow_module(live: str) -> None:
    assert get(live, "small") == (b"small\nvalue\n", set())
    assert get(live, "missing") == (b"", set())
    assert get(live, "large") == (b"large\n" + LARGE + b"\n", set())


def test_the_client_sends_requests_that_need_several_frames(live: str) -> None:
    output, imported = get(live, "k" * 70_000, "--print-value-only")
    assert output == b"long key\n"
    assert "grpc" in imported


def test_tls_adds_only_ssl_and_verifies_the_server(tmp_path: Path) -> None:
    authority, other = Authority(tmp_path), Authority(tmp_path, "other")
    certificate, key = authority.issue("client")
    files = ("--cacert", str(authority.file), "--cert", str(certificate), "--key", str(key))
    with serve_tls(tmp_path / "member", authority) as endpoint:
        assert run("--endpoints", endpoint, *TIMEOUTS, *files, "put", "k", "v").status == 0
        assert get(endpoint, *files, "k") == (b"k\nv\n", {"ssl"})
        for ca, name in ((other.file, ""), (authority.file, "other")):
            tls = ClientTls(ca=ca, certificate=certificate, key=key, server_name=name)
            # The long dial timeout keeps the client from taking over before the handshake has ended.
            with pytest.raises(NotConnected):
                read(RANGE, RangeRequest(key=b"k"), [endpoint], timeout=1, dial_timeout=600, tls=tls, user="", token="")


def reset(server: FaultyServer, connection: h2.connection.H2Connection, stream: int) -> bool:
    connection.reset_stream(stream, 7)
    return True


def truncate(server: FaultyServer, connection: h2.connection.H2Connection, stream: int) -> bool:
    connection.send_headers(stream, [(":status", "200"), ("content-type", "application/grpc")])
    connection.send_data(stream, b"\0\0\0\0\x09", end_stream=True)
    return True


def garble(server: FaultyServer, connection: h2.connection.H2Connection, stream: int) -> bool:
    connection.send_headers(stream, [(":status", "200"), ("content-type", "application/grpc")])
    connection.send_data(stream, b"\0\0\0\0\x01\xff", end_stream=True)
    return True


@pytest.mark.parametrize("fault", [close, reset, truncate, garble, answer(14, "etcdserver: no leader")])
def test_a_failed_read_goes_to_the_next_endpoint(live: str, fault: Fault) -> None:
    with faulty(fault) as server:
        assert run("--endpoints", f"{server.endpoint},{live}", *TIMEOUTS, "get", "small").stdout == b"small\nvalue\n"
        assert [request["hasleader"] for request in server.requests] == ["true"]


def test_an_unreachable_endpoint_is_skipped(live: str) -> None:
    with refusing() as closed:
        assert run("--endpoints", f"{closed},{live}", *TIMEOUTS, "get", "small").stdout == b"small\nvalue\n"


def test_a_refused_read_is_not_repeated() -> None:
    with faulty(answer(7, "100%25 denied")) as server:
        result = run("--endpoints", server.endpoint, *TIMEOUTS, "get", "k", "--consistency", "s")
        assert result == (1, b"", "Error: 100% denied\n")
        assert ["hasleader" in request for request in server.requests] == [False]


def test_a_read_ends_at_its_deadline() -> None:
    with faulty(silence) as server:
        result = run("--endpoints", server.endpoint, "--dial-timeout", "0", "get", "k")
        assert result == (1, b"", "Error: no response within --command-timeout\n")
        assert len(server.requests) == 1
