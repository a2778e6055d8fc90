"""The benchmark measures both engines, and counts only correct responses."""

import dataclasses
import os
from pathlib import Path

import pytest

from benchmarks.clients.grpc_protocol import PUT
from benchmarks.commands.run import main
from benchmarks.generators.load import CheckFailed
from benchmarks.machine import keep_awake, wait_idle
from benchmarks.reports import table
from benchmarks.runner.cell import Cell
from benchmarks.scenarios.lease_renewal import RENEWALS, RenewJob, grant_many
from benchmarks.scenarios.repeated_request import WORKS
from benchmarks.scenarios.restart import restart, store_small
from benchmarks.scenarios.stored_keys import store_many
from benchmarks.servers import contenders
from benchmarks.servers.engines import Engine, EngineError
from raftkv.testing import until
from tests.support.benchmark_command import bench, needs_h2load
from tests.support.load.cpu_time import process_cpu_seconds

TINY = ("--load=1x1,10x10", "--requests=40", "--rounds=2")


@needs_h2load
@pytest.mark.etcd
def test_both_engines_are_measured_in_every_cell(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code, cells = bench(tmp_path, "put,txn,serializable", *TINY)
    assert code == 0
    assert [(cell["work"], cell["load"]) for cell in cells] == [
        (name, load) for name in ("put", "txn", "serializable") for load in ("1x1", "10x10")
    ]
    for cell in cells:
        assert cell["failure"] is None
        assert all(
            len(cell["figures"][kind]) == 2 and min(cell["figures"][kind]) > 0 and len(cell["cpu_us"][kind]) == 2
            for kind in ("etcd", "plain")
        )
        assert cell["requests"] == dict.fromkeys(("etcd", "plain"), 40 if cell["load"] == "1x1" else 100)
        for found in cell["latency_ms"].values():
            assert len(found) == (2 if cell["load"] == "1x1" else 0), "latency is measured only with one client"
            assert all(0 < p50 <= p99 for p50, p99 in found)
    assert "| 1 | off | Put 256 B | 10×10 |" in capsys.readouterr().out
    assert os.listdir(tmp_path) == ["figures.json"], "the temporary directory is removed"


@needs_h2load
@pytest.mark.etcd
def test_wrong_responses_fail_the_cell_and_the_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    nowhere = "/etcdserverpb.KV/Nowhere"
    # A write to an unknown method returns HTTP 200 but creates no revision. Responses to puts that are counted as reads
    # get longer than the first one when the revision exceeds 127.
    monkeypatch.setitem(WORKS, "put", dataclasses.replace(WORKS["put"], path=nowhere))
    monkeypatch.setitem(WORKS, "range", dataclasses.replace(WORKS["put"], path=PUT, writes=False, title="mixed up"))
    code, cells = bench(tmp_path, "put,range", *TINY)
    assert code == 1
    writes = [cell for cell in cells if cell["work"] == "put"]
    assert [cell["failure"] for cell in writes] == [
        "etcd: 1 writes made 0 revisions",
        "etcd: 100 writes made 0 revisions",
    ]
    reads = next(cell for cell in cells if (cell["work"], cell["load"]) == ("range", "10x10"))
    assert "reads received" in reads["failure"]
    assert all(not any(cell["figures"].values()) and not cell["ratios"] for cell in writes)
    assert "FAILED: etcd: 100 writes made 0 revisions" in capsys.readouterr().out


@needs_h2load
@pytest.mark.etcd
def test_calls_and_commands_are_measured_with_and_without_tls(tmp_path: Path) -> None:
    code, cells = bench(tmp_path, "txn,cli", "--tls=off,on", "--load=66x1", "--requests=1", "--rounds=1")
    assert code == 0
    assert [(cell["tls"], cell["work"]) for cell in cells] == [
        (tls, work) for tls in (False, True) for work in ("txn", "cli")
    ]
    assert all(cell["ratios"]["plain"] > 0 for cell in cells)


@needs_h2load
def test_plain_python_is_not_measured_as_the_compiled_form(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(contenders, "COMPILED", contenders.sources("compiled", tmp_path))
    assert "run `make compiled`" in contenders.missing([contenders.COMPILED])


def test_all_keys_are_stored_before_a_benchmark(engine: Engine) -> None:
    channel = engine.leader().channel
    store_many(channel, 250)
    assert channel.revision() == 4


def test_stored_keys_are_counted_after_a_restart(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("benchmarks.scenarios.restart.SINGLE_PUTS", 250)
    store_small(engine, 500)
    found = restart(engine, 2)
    assert len(found.seconds) == len(found.resident_bytes) == 2
    assert min(found.resident_bytes) > 20 << 20
    with pytest.raises(CheckFailed, match="stored 400 keys, but found 500"):
        store_small(engine, 400)


def test_a_member_that_has_exited_is_reported_at_once(engine: Engine) -> None:
    engine.members[0].kill()
    for ask in (engine.leader, engine.cpu_seconds):
        with pytest.raises(EngineError, match="plain: m0 has exited"):
            ask()


def test_every_lease_renewal_is_counted_and_a_missing_lease_fails(engine: Engine) -> None:
    leader = engine.leader()
    grant_many(leader.endpoint, 30)
    job = RenewJob(30)
    assert job.size(leader.endpoint, 1.0, 700) == RENEWALS
    sample = job.run(leader.endpoint, 3 * RENEWALS)
    assert (sample.operations, sample.rate > 0) == (3 * RENEWALS, True)
    with pytest.raises(CheckFailed, match="is gone"):
        RenewJob(31).run(leader.endpoint, RENEWALS)


@pytest.mark.skipif(not hasattr(os, "SCHED_IDLE"), reason="this system has no SCHED_IDLE")
def test_an_idle_priority_process_keeps_each_processor_awake() -> None:
    with keep_awake.processors() as keepers:
        assert {os.sched_getscheduler(keeper) for keeper in keepers} == {os.SCHED_IDLE}
        assert sorted(os.sched_getaffinity(keeper).pop() for keeper in keepers) == sorted(os.sched_getaffinity(0))
        until(lambda: all(map(process_cpu_seconds, keepers)), "the loops have used CPU time")
    assert not any(Path(f"/proc/{keeper}").exists() for keeper in keepers)


def test_a_missing_program_is_named(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setenv("PATH", "")
    assert main([]) == 2
    assert "h2load (Debian: nghttp2-client)" in capsys.readouterr().err


def test_the_table_is_written_between_the_markers_in_the_readme(tmp_path: Path) -> None:
    figures, cpu = {"etcd": [100.0, 300.0, 200.0], "plain": [50.0, 150.0, 100.0]}, {"etcd": [10.0], "plain": [20.0]}
    cell = Cell(
        kinds=("etcd", "plain"), members=3, work="put", title="Put", load="1×1", unit="/s", figures=figures, cpu=cpu
    )
    text = table.markdown([cell], {"disk": "slow"}, "make bench")
    readme = tmp_path / "README.md"
    readme.write_text(f"before\n{table.BEGIN}\nold\n{table.END}\nafter\n")
    table.write_readme(text, readme)
    assert readme.read_text() == f"before\n{table.BEGIN}\n{text}\n{table.END}\nafter\n"
    assert "| 3 | off | Put | 1×1 | 200/s ±50% | **0.50** ±50% | 10.0 / 20.0 |" in text
    readme.write_text("no markers\n")
    with pytest.raises(ValueError, match="figures: begin"):
        table.write_readme(text, readme)


def test_a_disturbed_run_is_repeated_until_the_time_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 0.0
    shares = iter([0.5, 0.05, 0.3, 0.02, 0.3])

    class Others:
        def share_of_others(self, servers_seconds: float) -> float:
            return next(shares)

    def sleep(seconds: float) -> None:
        nonlocal now
        now += seconds

    monkeypatch.setattr(wait_idle, "Processors", Others)
    monkeypatch.setattr(wait_idle.time, "monotonic", lambda: now)
    monkeypatch.setattr(wait_idle.time, "sleep", sleep)
    patience = wait_idle.Patience(5.0, lambda: 0.0)
    patience.wait()
    assert now == 2 * wait_idle.WINDOW_SECONDS, "it waits while other processes are busy"
    assert patience.judge() == (0.3, False)
    patience.wait()
    now = 5.0
    assert patience.judge() == (0.3, True), "a disturbed run is accepted after the time limit"


@needs_h2load
@pytest.mark.etcd
def test_the_python_clients_are_compared_with_grpcio(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code, cells = bench(tmp_path, "python", "--requests=20", "--rounds=2")
    assert code == 0
    assert [[len(cell["figures"][side]) for side in ("grpcio", "client")] for cell in cells] == [[2, 2]] * 4
    assert "| client ÷ grpcio |" in capsys.readouterr().out
