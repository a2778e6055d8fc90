"""A smoke test of `python -m benchmarks`, on real members of etcd and raftkv."""

import json
import os
from pathlib import Path

import pytest

from tests.support.benchmark_command import bench, needs_h2load, python
from tests.support.load import fleet, go_client
from tests.support.programs.s3_server import WEED


@needs_h2load
@pytest.mark.etcd
@pytest.mark.parametrize(
    "works", ["txn,fanout", pytest.param("storage,archive,put,txn,range,fanout,mixed,restore", marks=pytest.mark.soak)]
)
def test_the_load_generators_measure_both_servers(works: str, tmp_path: Path) -> None:
    if reason := go_client.missing():
        pytest.skip(reason)
    plot = tmp_path / "summary.svg"
    tiny = "--quick", "--keys=2500", "--duration=0.4", "--load=1x1,10x100", "--requests=20", "--rounds=1"
    status, cells = bench(tmp_path, works, *tiny, f"--summary={plot}")
    assert status == 0
    assert {cell["work"] for cell in cells} == set(works.split(","))
    assert all(min(cell["ratios"].values()) > 0 for cell in cells)
    assert "Txn: compare and put" in plot.read_text()
    assert sorted(os.listdir(tmp_path)) == ["figures.json", "summary.svg"], "the members' data is removed"


@needs_h2load
@pytest.mark.etcd
@pytest.mark.soak
def test_the_fleet_workload_fills_its_table_and_plot(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    if reason := go_client.missing(fleet.SOURCES):
        pytest.skip(reason)
    figures, plot = tmp_path / "figures.json", tmp_path / "fleet.svg"
    command = "-m", "benchmarks", "fleet", "--seconds=0.2", "--rest-seconds=0.1", f"--json={figures}"
    assert python(*command, "--servers=etcd,plain", "--agents=3", "--ttl=24", "--flags=--bcrypt-cost=4") == 0
    _, _, *rows = (line for line in capfd.readouterr().out.splitlines() if line.startswith("|"))
    assert len(rows) == 11
    assert all(float(row.split(" | ")[3]) >= 0 for row in rows), "each row has a ratio"
    assert len(json.loads(figures.read_text())["runs"]) == 6
    assert python(*command, "--servers=etcd", "--agents=2,4", f"--sweep={plot}") == 0
    assert "CPU time per event" in plot.read_text()


@needs_h2load
@pytest.mark.etcd
@pytest.mark.soak
def test_a_pair_is_measured_on_both_servers(capfd: pytest.CaptureFixture[str]) -> None:
    assert python("-m", "benchmarks", "pairs", "--forms=plain", "--cases=watched-deletion", "--scale=0.1") == 0
    _, title, *figures, ahead, longest, elections = capfd.readouterr().out.splitlines()[-1].strip("| ").split(" | ")
    assert "5,000 keys" in title
    assert all(float(figure.removesuffix(" ms").replace(",", "")) > 0 for figure in (*figures, longest))
    assert float(figures[2]) <= 1 if ahead == "raftkv" else float(figures[2]) >= 1
    assert elections == "0, 0"


@needs_h2load
@pytest.mark.etcd
@pytest.mark.soak
def test_every_output_format_is_measured(capfd: pytest.CaptureFixture[str]) -> None:
    assert python("-m", "benchmarks", "shell", "--forms=plain", "--objects=100", "--rounds=1") == 0
    _, _, *rows = (line for line in capfd.readouterr().out.splitlines() if line.startswith("|"))
    assert [float(row.split(" | ")[2]) > 0 for row in rows] == [True] * 6


@needs_h2load
@pytest.mark.etcd
@pytest.mark.soak
def test_the_cloud_slows_the_disks_and_links_of_both_servers(capfd: pytest.CaptureFixture[str]) -> None:
    status = python("-m", "benchmarks", "cloud", "--forms=plain", "--rounds=1", "--scale=0.1")
    output, errors = capfd.readouterr()
    if "namespaces need root" in errors or "put micromamba in PATH" in errors:
        pytest.skip(errors)
    assert status == 0, errors
    for row, least_ms in (("| `regions` | get at the leader", 50), ("| `disks` | put", 11)):
        (line,) = (line for line in output.splitlines() if line.startswith(row))
        assert all(float(cell.replace(",", "")) >= least_ms for cell in line.split(" | ")[2:4]), line


@pytest.mark.soak
@pytest.mark.skipif(WEED is None, reason="needs SeaweedFS: put weed in PATH")
def test_the_requests_of_a_backup_are_counted(capfd: pytest.CaptureFixture[str]) -> None:
    tiny = "--members=1", "--rates=4", "--intervals=500ms", "--warm-up=0", "--seconds=20"
    assert python("-m", "benchmarks", "backup-cost", *tiny) == 0
    rate, interval, puts, *_ = capfd.readouterr().out.splitlines()[-1].strip("| ").split(" | ")
    assert (rate, interval) == ("4", "`500ms`")
    assert puts != "0"


@needs_h2load
@pytest.mark.soak
def test_an_embedded_member_is_measured(capfd: pytest.CaptureFixture[str]) -> None:
    assert python("-m", "benchmarks", "embed", "--rounds=1", "--seconds=0.1") == 0
    _, _, *rows = (line for line in capfd.readouterr().out.splitlines() if line.startswith("|"))
    assert [float(row.split(" | ")[1].split()[0].replace(",", "")) > 0 for row in rows[4:]] == [True] * 4


def test_some_phases_of_kubernetes_cannot_replace_their_shared_table(capfd: pytest.CaptureFixture[str]) -> None:
    assert python("-m", "benchmarks", "kubernetes", "--phases=watch,reads", "--write", "--servers=unknown") == 2
    assert "share one table" in capfd.readouterr().err


def test_another_commit_cannot_be_written_to_the_page(capfd: pytest.CaptureFixture[str]) -> None:
    assert python("-m", "benchmarks", "kubernetes", "--write", "--servers=etcd,unknown") == 2
    assert "only etcd and the working tree" in capfd.readouterr().err
