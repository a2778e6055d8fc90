"""The storage workload measures every row on both engines, and a lost event or a wrong value invalidates a run."""

import contextlib
import mmap
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import pytest

from benchmarks.generators.load import CheckFailed
from benchmarks.reports import table
from benchmarks.runner.cell import Cell
from benchmarks.scenarios.storage import ROWS
from benchmarks.servers import engines
from benchmarks.servers.contenders import ETCD, PLAIN
from raftkv.pb import rpc_pb2 as pb
from tests.support.benchmark_command import bench, needs_h2load
from tests.support.load import go_client, usage
from tests.support.load.go_client import GoClient

TINY = ("--keys=300", "--duration=0.4")
MEBIBYTE = 2**20


@pytest.fixture(autouse=True)
def _needs_go() -> None:
    if reason := go_client.missing():
        pytest.skip(reason)


@needs_h2load
@pytest.mark.etcd
def test_every_row_is_measured_and_printed_first(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code, cells = bench(tmp_path, "put,storage", *TINY, "--load=1x1", "--requests=1", "--rounds=1")
    assert code == 0
    assert [cell["title"] for cell in cells] == [*(row.title for row in ROWS if row.members == 1), "Put 256 B"]
    assert all(cell["ratios"]["plain"] > 0 for cell in cells)
    output = capsys.readouterr().out
    assert output.index("| etcd | plain | plain ÷ etcd | target | met |") < output.index("Microbenchmarks")
    assert os.listdir(tmp_path) == ["figures.json"]


@needs_h2load
@pytest.mark.etcd
def test_a_failed_step_invalidates_all_rows_of_its_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def run(self: GoClient, endpoint: str, step: str, *_: float) -> dict[str, float]:
        if step == "update":
            raise CheckFailed("the watcher missed 1 of 9 events")
        return {"seconds": 1.0}

    monkeypatch.setattr(GoClient, "run", run)
    code, cells = bench(tmp_path, "storage", "--steps=list,update,disk", *TINY)
    assert code == 1
    assert [(cell["failure"], cell["ratios"]) for cell in cells] == [("etcd: the watcher missed 1 of 9 events", {})] * 5


@pytest.mark.etcd
def test_with_tls_etcd_serves_grpc_on_a_port_of_its_own(tmp_path: Path) -> None:
    with engines.running(ETCD, 1, tmp_path, tls=True) as engine:
        assert GoClient(directory=tmp_path, keys=60).run(engine.leader().endpoint, "fill")["operations"] == 60
    assert "single port" not in (tmp_path / "m0.log").read_text()


@pytest.mark.parametrize(
    ("unit", "raftkv", "expected"),
    [
        ("/s", 30.0, "10.0/s | 30.0/s | **3.00** | at least 2 | yes"),
        ("/s", 10.0, "10.0/s | 10.0/s | **1.00** | at least 2 | no"),
        ("s", 30.0, "10.0 s | 30.0 s | **3.00** | at most 2 | no"),
        ("s", 10.0, "10.0 s | 10.0 s | **1.00** | at most 2 | yes"),
    ],
)
def test_a_target_is_a_minimum_only_for_rates(unit: str, raftkv: float, expected: str) -> None:
    figures = {"etcd": [10.0], "plain": [raftkv]}
    cell = Cell(kinds=(*figures,), members=1, work="", title="T", load="9 keys", unit=unit, target=2, figures=figures)
    assert table.storage_markdown([cell], {}, "make bench").endswith(f"| T | 1 member, 9 keys | {expected} |")


def test_anonymous_memory_includes_children_and_shared_memory_but_no_files(tmp_path: Path) -> None:
    size = 64 * MEBIBYTE
    (tmp_path / "file").write_bytes(bytes(size))
    code = f"import mmap; a = b'x' * {size}; b = mmap.mmap(-1, {size}); b.write(a); print(flush=True); input()"
    before = usage.anonymous_bytes(os.getpid())
    with (
        (tmp_path / "file").open("rb") as file,
        mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapped,
        subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child,
    ):
        assert mapped.find(b"x") == -1
        child.stdout.readline()
        added = usage.anonymous_bytes(os.getpid()) - before
        child.communicate(b"\n")
    assert 2 * size - 8 * MEBIBYTE < added < 2.5 * size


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
    with engines.running(PLAIN, 1, directory) as engine:
        client = GoClient(directory=directory, keys=8)
        client.run(engine.leader().endpoint, "fill")
        yield engine.leader().endpoint, client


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
