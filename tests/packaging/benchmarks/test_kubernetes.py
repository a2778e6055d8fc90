"""`python -m benchmarks kubernetes`, with a real control plane and as a replay."""

import base64
import json
import shutil
from pathlib import Path
from typing import Any

import pytest

from raftkv.pb import rpc_pb2 as pb
from tests.support.benchmark_command import needs_h2load, python
from tests.support.load import go_client
from tests.support.load.grpc_protocol import TXN, WATCH
from tests.support.paths import ROOT
from tests.support.programs.control_plane import programs

pytestmark = [
    needs_h2load,
    pytest.mark.etcd,
    pytest.mark.skipif(not shutil.which("ss"), reason="not installed: ss (Debian: iproute2)"),
]


@pytest.fixture(autouse=True)
def _go_program() -> None:
    if reason := go_client.missing(ROOT / "benchmarks" / "generators" / "traffic"):
        pytest.skip(reason)


def measure(directory: Path, *flags: str) -> list[dict[str, Any]]:
    """Run one short round, and return its runs."""
    figures = directory / "figures.json"
    assert python("-m", "benchmarks", "kubernetes", "--rounds=1", "--scale=0.05", f"--json={figures}", *flags) == 0
    return json.loads(figures.read_text())["runs"]


def entry(at: float, method: str, request: Any, **fields: object) -> dict[str, object]:
    encoded = base64.b64encode(request.SerializeToString()).decode()
    return {"At": at, "Connection": "one", "Method": method, "Request": encoded, **fields}


def update(at: float, key: bytes, expected: int, revision: int, *, succeeded: bool = True) -> dict[str, object]:
    compare = pb.Compare(key=key, target=pb.Compare.MOD, mod_revision=expected)
    request = pb.TxnRequest(compare=[compare], success=[pb.RequestOp(request_put=pb.PutRequest(key=key))])
    return entry(at, TXN, request, Revision=revision, Succeeded=succeeded)


@pytest.mark.soak
def test_a_replay_has_the_recorded_outcomes_although_its_revisions_differ(tmp_path: Path) -> None:
    lines = [
        entry(1.0, WATCH, pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"a")), Stream=1),
        update(1.0, b"a", 0, 20),
        # The loser of a conflict was sent first.
        update(2.0, b"a", 20, 30, succeeded=False),
        update(2.2, b"a", 20, 30),
        update(2.3, b"a", 30, 40),
        {"phase": "rollout", "from": 0.5, "until": 1.5},
        {"phase": "status", "from": 1.9, "until": 2.4},
    ]
    recording = tmp_path / "recording"
    recording.write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    flags = f"--replay={recording}", "--servers=plain", "--endpoints=follower", "--phases=status,watch"
    (run,) = measure(tmp_path, *flags)
    status = run["phases"].pop("status")
    assert status["writes"] == 2
    assert status["seconds"] >= 0.49
    assert all(status[name] > 0 for name in ("cpu_ms", "latency_ms", "wakeups", "peer_kib"))
    assert run["phases"].pop("watch")["delay_ms"] > 0
    assert not run["phases"]


@pytest.mark.soak
@pytest.mark.parametrize("replay", [False, True])
def test_both_servers_are_measured_under_a_real_control_plane(
    replay: bool, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    programs()
    flags = [f"--replay={tmp_path / 'recording'}" if replay else "--phases=rest,rollout,status,watch"]
    etcd, raftkv = measure(tmp_path, "--servers=etcd,plain", "--endpoints=all", *flags)
    for run in (etcd, raftkv):
        assert run["phases"]["rollout"]["writes"] > 15, "each Pod is created"
        assert run["phases"]["status"]["writes"] >= 30, "each Pod is patched twice"
        assert run["phases"]["status"]["latency_ms"] > 0
    (row,) = (line for line in capfd.readouterr().out.splitlines() if line.startswith("| CPU time | status | all |"))
    ratio = raftkv["phases"]["status"]["cpu_ms"] / etcd["phases"]["status"]["cpu_ms"]
    assert row.endswith(f"| {ratio:.2f} |")


@pytest.mark.soak
def test_reads_on_etcd_wait_for_the_next_progress_request(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    programs()
    (run,) = measure(tmp_path, "--servers=etcd", "--endpoints=follower", "--phases=reads,kubectl", "--scale=0.2")
    reads = run["phases"]["reads"]
    assert len(reads) == 6
    assert min(reads.values()) > 20, "otherwise the benchmark misses the wait that it is meant to show"
    assert capfd.readouterr().out.count("| kubectl | follower |") == 4


@pytest.mark.soak
def test_the_pods_on_simulated_nodes_become_ready(tmp_path: Path) -> None:
    programs()
    (run,) = measure(tmp_path, "--servers=plain", "--endpoints=all", "--nodes=20")
    assert run["phases"]["nodes"]["writes"] > 300, "each Pod is created, bound and reported as ready"
