"""Benchmarks with mixed requests: both engines are measured, and wrong or stale responses are detected."""

import dataclasses
import json
import time
from pathlib import Path

import pytest

from benchmarks.__main__ import main
from benchmarks.clients.grpc_channel import Connection, frame
from benchmarks.generators import h2load
from benchmarks.generators.child_process import BadResponse
from benchmarks.generators.h2load import CheckFailed, Load
from benchmarks.generators.reads_and_puts import Driver, Mix, Outcome, PendingRequest, key_of
from benchmarks.reports import plots
from benchmarks.runner import phases
from benchmarks.scenarios import mixed
from benchmarks.scenarios.mixed import BACKGROUND_WORK, BackgroundJob, BackgroundWork, MixJob, store_mixed
from benchmarks.scenarios.repeated_request import store_many
from benchmarks.scenarios.watch import CROWD_SIZES
from benchmarks.servers import engines
from raftkv.pb import rpc_pb2 as pb

needs_h2load = pytest.mark.skipif(bool(engines.missing()), reason=engines.missing())
TINY = ["--quick", "--let-sleep", "--forms=plain", "--tls=off", "--members=1", "--requests", "60", "--rounds", "1"]


@needs_h2load
@pytest.mark.etcd
def test_the_other_benchmarks_measure_both_engines(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(phases, "KEYS", (20, 50))
    monkeypatch.setattr(phases, "VALUE_BYTES", (10, 1_000_000))
    monkeypatch.setattr(phases, "CROWD_SIZES", CROWD_SIZES[:2])
    monkeypatch.setattr(engines, "SETTLE_SECONDS", 0.4)
    monkeypatch.setattr(phases, "POINTS", (Load(1, 1), Load(2, 5)))
    monkeypatch.setattr(plots, "CURVE", (Load(1, 1), Load(2, 5)))
    monkeypatch.setattr(phases, "OVERLOAD", Load(4, 5))
    monkeypatch.setattr(h2load, "PEAK", Load(1, 5))
    monkeypatch.setattr(h2load, "OVERLOAD", Load(4, 5))
    figures = tmp_path / "figures.json"
    works = "mixed,overload,values,keyspace,watchers"
    pictures = tmp_path / "plots"
    arguments = [*TINY, "--work", works, "--dir", str(tmp_path), "--json", str(figures), "--plots", str(pictures)]
    assert main(arguments) == 0
    drawn = {path.name: path.read_text() for path in pictures.iterdir()}
    assert sorted(drawn) == [
        f"{name}-1.svg" for name in ("keyspace", "mixed", "values-put", "values-range", "watchers")
    ]
    assert ">value size (bytes)<" in drawn["values-put-1.svg"]
    assert ">requests in flight<" in drawn["mixed-1.svg"]
    cells = json.loads(figures.read_text())["cells"]
    assert [(cell["work"], cell["load"]) for cell in cells] == [
        ("overload", "4x5"),
        ("mixed", "1x1"),
        ("mixed", "2x5"),
        *[("values-put", "10x1"), ("values-range", "10x1")] * 2,
        *[("keyspace", "2x5")] * 2,
        ("watchers", "1x1"),
        ("watchers", "1x10"),
    ]
    for cell in cells:
        assert all(len(cell["figures"][kind]) == 1 and min(cell["figures"][kind]) > 0 for kind in ("etcd", "plain"))
        if cell["work"] == "mixed":
            assert all(0 < p50 <= p99 for found in cell["latency_ms"].values() for p50, p99 in found)


@needs_h2load
def test_puts_are_measured_while_each_large_operation_runs_at_least_once(tmp_path: Path) -> None:
    with engines.running(engines.PLAIN, 1, tmp_path / "plain") as engine:
        leader = engine.leader()
        store_many(leader.connection, 100)
        store_mixed(leader.connection, 0, 100)
        for work in BACKGROUND_WORK:
            job = BackgroundJob(100, work)
            assert job.size(leader.endpoint, 1.0, 60) == 60
            assert job.run(leader.endpoint, 60).rate > 0
        assert leader.connection.revision() > len(BACKGROUND_WORK) * 80

        def refused(_: Connection) -> None:
            raise ValueError("not today")

        with pytest.raises(CheckFailed, match="done 0 times: not today"):
            BackgroundJob(100, BackgroundWork("nothing", refused)).run(leader.endpoint, 20)


@needs_h2load
def test_puts_without_a_revision_fail_the_benchmark(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with engines.running(engines.PLAIN, 1, tmp_path / "plain") as engine:
        leader = engine.leader()
        store_mixed(leader.connection, 0, 10)
        with pytest.raises(RuntimeError, match="stored 5 keys, but found 10"):
            store_mixed(leader.connection, 5, 5)
        with pytest.raises(CheckFailed, match="was read as"):
            MixJob(Load(1, 4), 11).run(leader.endpoint, 400)

        def generate(*_: object) -> dict[str, object]:
            return dataclasses.asdict(Outcome(seconds=1, puts=3, p50_ms=1, p99_ms=1, busy=0))

        monkeypatch.setattr(mixed, "generate", generate)
        with pytest.raises(CheckFailed, match="3 puts made 0 revisions"):
            MixJob(Load(1, 4), 10).run(leader.endpoint, 4)


def test_missing_wrong_and_stale_responses_are_detected() -> None:
    driver = Driver(Mix(endpoint="", connections=1, streams=1, keys=3, value_bytes=2, reads=0.5, requests=9))
    now = time.perf_counter_ns()

    def read(number: int, key: bytes, value: bytes, revision: int, floor: int) -> None:
        answer = pb.RangeResponse()
        answer.kvs.add(key=key, value=value, mod_revision=revision)
        driver.end(PendingRequest(number, True, now, floor), frame(answer.SerializeToString()))

    def put(number: int, revision: int) -> None:
        answer = pb.PutResponse()
        answer.header.revision = revision
        driver.end(PendingRequest(number, False, now, 0), frame(answer.SerializeToString()))

    read(1, key_of(1), b"vv", 7, 7)
    put(1, 9)
    put(1, 8)
    assert driver.floor(1) == 9, "the last acknowledged put need not have the highest revision"
    with pytest.raises(BadResponse, match="put at revision 9, then read as of 8"):
        read(1, key_of(1), b"vv", 8, driver.floor(1))
    for key, value in ((key_of(2), b"vv"), (key_of(1), b"v")):
        with pytest.raises(BadResponse, match="was read as"):
            read(1, key, value, 9, 0)
    with pytest.raises(BadResponse, match="was read as"):
        driver.end(PendingRequest(1, True, now, 0), frame(b""))
    with pytest.raises(BadResponse, match="was refused"):
        driver.end(PendingRequest(1, False, now, 0), b"")
