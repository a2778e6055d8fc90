"""Benchmarks with mixed requests: both engines are measured, and wrong or stale responses are detected."""

import dataclasses
import time
from pathlib import Path

import pytest

from benchmarks.clients.grpc_channel import Channel
from benchmarks.clients.grpc_protocol import frame
from benchmarks.generators.child_process import BadResponse
from benchmarks.generators.load import CheckFailed, Load
from benchmarks.generators.reads_and_puts import Driver, Mix, Outcome, PendingRequest, key_of
from benchmarks.runner import phases
from benchmarks.scenarios import mixed, repeated_request
from benchmarks.scenarios.background import BACKGROUND_WORK, BackgroundJob, BackgroundWork
from benchmarks.scenarios.mixed import MixJob
from benchmarks.scenarios.stored_keys import store_many, store_mixed
from benchmarks.scenarios.watch import CROWD_SIZES
from benchmarks.servers.engines import Engine
from raftkv.pb import rpc_pb2 as pb
from tests.support.benchmark_command import bench, needs_h2load


@needs_h2load
@pytest.mark.etcd
def test_the_other_benchmarks_measure_both_engines(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(phases, "KEYS", (20, 50))
    monkeypatch.setattr(phases, "VALUE_BYTES", (10, 1_000_000))
    monkeypatch.setattr(phases, "CROWD_SIZES", CROWD_SIZES[:2])
    monkeypatch.setattr(phases, "POINTS", (Load(1, 1), Load(2, 5)))
    monkeypatch.setattr("benchmarks.commands.run.CURVE", (Load(1, 1), Load(2, 5)))
    monkeypatch.setattr(phases, "OVERLOAD", Load(4, 5))
    monkeypatch.setattr(repeated_request, "PEAK", Load(1, 5))
    monkeypatch.setattr(repeated_request, "OVERLOAD", Load(4, 5))
    works, pictures = "mixed,overload,values,keyspace,watchers", tmp_path / "plots"
    status, cells = bench(tmp_path, works, "--quick", "--requests=60", "--rounds=1", f"--plots={pictures}")
    assert status == 0
    drawn = {path.name: path.read_text() for path in pictures.iterdir()}
    assert sorted(drawn) == [
        f"{name}-1.svg" for name in ("keyspace", "mixed", "values-put", "values-range", "watchers")
    ]
    assert ">value size (bytes)<" in drawn["values-put-1.svg"]
    assert ">requests in flight<" in drawn["mixed-1.svg"]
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


def test_puts_are_measured_while_each_large_operation_runs_at_least_once(engine: Engine) -> None:
    leader = engine.leader()
    store_many(leader.channel, 100)
    store_mixed(leader.channel, 0, 100)
    for work in BACKGROUND_WORK:
        job = BackgroundJob(100, work)
        assert job.size(leader.endpoint, 1.0, 60) == 60
        assert job.run(leader.endpoint, 60).rate > 0
    assert leader.channel.revision() > len(BACKGROUND_WORK) * 80

    def refused(_: Channel) -> None:
        raise ValueError("not today")

    with pytest.raises(CheckFailed, match="done 0 times: not today"):
        BackgroundJob(100, BackgroundWork("nothing", refused)).run(leader.endpoint, 20)


def test_puts_without_a_revision_fail_the_benchmark(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    leader = engine.leader()
    store_mixed(leader.channel, 0, 10)
    with pytest.raises(CheckFailed, match="stored 5 keys, but found 10"):
        store_mixed(leader.channel, 5, 5)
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
