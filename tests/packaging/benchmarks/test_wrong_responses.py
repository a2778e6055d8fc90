"""The load generators detect wrong responses, which would otherwise look like speed."""

import contextlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import pytest

from raftkv.pb import rpc_pb2 as pb
from raftkv.testing import MemberGroup
from tests.support.benchmark_command import bench, needs_h2load, python
from tests.support.load import go_client
from tests.support.load.errors import CheckFailed
from tests.support.load.go_client import GoClient
from tests.support.paths import ROOT
from tests.support.programs import etcd_build


@needs_h2load
@pytest.mark.etcd
def test_refused_writes_fail_the_command(tmp_path: Path) -> None:
    """This etcd refuses every put as too large. Like all gRPC errors, the refusal has HTTP status 200."""
    for name in etcd_build.MODULES:
        (tmp_path / name).write_text(f'#!/bin/sh\nexec "{etcd_build.find(name)}" "$@" --max-request-bytes=200\n')
        (tmp_path / name).chmod(0o755)
    status, cells = bench(tmp_path, "put", "--load=10x10", "--requests=100", TEST_ETCD_BIN=str(tmp_path))
    assert status == 1
    assert [(cell["failure"], cell["ratios"]) for cell in cells] == [("etcd: 100 writes made 0 revisions", {})]


def test_the_doctests_of_the_checks_pass() -> None:
    files = [str(path) for path in (ROOT / "benchmarks").rglob("*.py") if ">>> " in path.read_text()]
    assert python("-m", "doctest", "-o", "ELLIPSIS", *files) == 0


@contextlib.contextmanager
def tampering(endpoint: str, method: str, tamper: Callable[[Any], None]) -> Iterator[str]:
    """Run a proxy that changes the first response of `method` with keys or events. Yield its URL."""
    kind, field = {"Range": (pb.RangeResponse, "kvs"), "Watch": (pb.WatchResponse, "events")}[method]
    pending = [tamper]

    class Proxy(grpc.GenericRpcHandler):
        def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
            def forward(requests: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
                call = channel.stream_stream(details.method)(requests)
                context.add_callback(call.cancel)
                for data in call:
                    response = kind.FromString(data) if details.method.endswith(f"/{method}") else kind()
                    if getattr(response, field) and pending:
                        pending.pop()(getattr(response, field))
                        yield response.SerializeToString()
                    else:
                        yield data

            return grpc.stream_stream_rpc_method_handler(forward)

    with grpc.insecure_channel(endpoint.removeprefix("http://")) as channel, ThreadPoolExecutor(80) as threads:
        server = grpc.server(threads, [Proxy()])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield f"http://127.0.0.1:{port}"
        finally:
            server.stop(None).wait()


def flip_a_bit(kv: Any) -> None:
    kv.value = kv.value[:-1] + bytes([kv.value[-1] ^ 1])


@pytest.fixture(scope="module")
def filled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, GoClient]]:
    if reason := go_client.missing():
        pytest.skip(reason)
    directory = tmp_path_factory.mktemp("filled")
    with MemberGroup(1, directory=directory) as group:
        client = GoClient(directory=directory, keys=8)
        client.run(group.leader().client_url, "fill")
        yield group.leader().client_url, client


FAULTS = {
    "lost event": ("update", "Watch", lambda events: events.pop(0), r"watcher missed .* revision \d+ came after"),
    "wrong event": ("update", "Watch", lambda events: flip_a_bit(events[0].kv), r"events: \S+ has a wrong value"),
    "wrong prev_kv": ("update", "Watch", lambda events: flip_a_bit(events[0].prev_kv), "prev_kv: .* wrong value"),
    "wrong list": ("list", "Range", lambda kvs: flip_a_bit(kvs[-1]), "wrong value"),
    "short list": ("list", "Range", lambda kvs: kvs.pop(), "7 keys instead of 8"),
    "wrong get": ("get", "Range", lambda kvs: flip_a_bit(kvs[0]), "wrong value"),
    "wrong revision": ("get", "Range", lambda kvs: setattr(kvs[0], "mod_revision", 1), "of revision 1, but"),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_one_wrong_response_fails_the_step(filled: tuple[str, GoClient], fault: str) -> None:
    endpoint, client = filled
    step, method, tamper, reason = FAULTS[fault]
    with tampering(endpoint, method, tamper) as proxy, pytest.raises(CheckFailed, match=reason):
        client.run(proxy, step, 0.3)
