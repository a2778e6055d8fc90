"""`raftctl get` fails over to the next endpoint, and prints only responses that ended with the status OK."""

from collections.abc import Iterator

import h2.connection
import pytest

from raftkv.client import Client
from raftkv.pb.rpc_pb2 import RangeResponse
from tests.support.faults.faulty import Fault, FaultyServer, answer, close, faulty, refusing, silence
from tests.support.programs.in_process import raftctl as run
from tests.support.programs.servers import serve

TIMEOUTS = ("--command-timeout", "170s", "--dial-timeout", "170s")
OK = ("grpc-status", "0")
LARGE = bytes(range(256)) * 4096


@pytest.fixture(scope="module")
def live(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serve("raftkv", tmp_path_factory.mktemp("server")) as endpoint:
        with Client(endpoint, timeout=60, dial_timeout=60) as client:
            client.put("small", "value")
            client.put("large", LARGE)
            client.put("k" * 70_000, "long key")
        yield endpoint


def test_keys_and_values_may_need_several_frames(live: str) -> None:
    assert run("--endpoints", live, *TIMEOUTS, "get", "large").stdout == b"large\n" + LARGE + b"\n"
    assert run("--endpoints", live, *TIMEOUTS, "get", "k" * 70_000, "--print-value-only").stdout == b"long key\n"


def reset(server: FaultyServer, connection: h2.connection.H2Connection, stream: int) -> bool:
    connection.reset_stream(stream, 7)
    return True


def respond(body: bytes, *trailers: tuple[str, str]) -> Fault:
    """Return a fault that sends this body, and ends the stream with these trailers, if any."""

    def fault(server: FaultyServer, connection: h2.connection.H2Connection, stream: int) -> bool:
        connection.send_headers(stream, [(":status", "200"), ("content-type", "application/grpc")])
        connection.send_data(stream, body, end_stream=not trailers)
        if trailers:
            connection.send_headers(stream, trailers, end_stream=True)
        return True

    return fault


FAULTS = {
    "closed": close,
    "reset": reset,
    "no message": respond(b"", OK),
    "truncated": respond(b"\0\0\0\0\x09", OK),
    "garbled": respond(b"\0\0\0\0\x01\xff", OK),
    "no leader": answer(14, "etcdserver: no leader"),
}


@pytest.mark.parametrize("fault", FAULTS.values(), ids=FAULTS)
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


@pytest.mark.parametrize("trailers", [[("grpc-status", "7"), ("grpc-message", "denied")], []], ids=["error", "none"])
def test_a_complete_message_is_not_printed_without_the_status_ok(trailers: list[tuple[str, str]]) -> None:
    message = RangeResponse(kvs=[{"key": b"k", "value": b"v"}]).SerializeToString()
    with faulty(respond(len(message).to_bytes(5) + message, *trailers)) as server:
        result = run("--endpoints", server.endpoint, *TIMEOUTS, "get", "k")
    assert (result.status, result.stdout) == (1, b"")
    assert result.stderr.startswith("Error: denied" if trailers else "Error: ")


def test_a_read_ends_at_its_deadline() -> None:
    with faulty(silence) as server:
        result = run("--endpoints", server.endpoint, "--dial-timeout", "0", "get", "k")
        assert result == (1, b"", "Error: no response within --command-timeout\n")
        assert len(server.requests) == 1
