"""The watch benchmark measures both engines, and rejects events that a watcher should not have received."""

import gc
from pathlib import Path

import pytest

from benchmarks.clients.grpc_protocol import frame
from benchmarks.clients.http2 import DATA, Frame
from benchmarks.generators.child_process import BadResponse
from benchmarks.generators.load import Load
from benchmarks.generators.puts_and_watches import MARK, Marks, Messages, Watching, judge, run
from benchmarks.reports import table
from benchmarks.runner import phases
from benchmarks.runner.cell import Cell
from benchmarks.scenarios.watch import Shape
from benchmarks.servers.engines import Engine
from raftkv.pb import rpc_pb2 as pb
from tests.support.benchmark_command import bench, needs_h2load

SMALL = (
    Shape(title="key", load=Load(2, 3), watchers=2, keys=1, window=3),
    Shape(title="prefixes", load=Load(2, 3), watchers=1, keys=6, prefix=True, window=4),
    Shape(title="rate", load=Load(2, 2), watchers=4, keys=4, rate=500.0),
)


@needs_h2load
@pytest.mark.etcd
def test_events_and_latency_of_both_engines(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(phases, "SHAPES", SMALL)
    status, cells = bench(tmp_path, "watch", "--tls=on", "--requests=12", "--rounds=2")
    assert status == 0
    assert [cell["load"] for cell in cells] == ["2x3", "2x3", "2x2"]
    for cell in cells:
        assert cell["failure"] is None
        assert cell["requests"] == dict.fromkeys(("etcd", "plain"), 12)
        for kind in ("etcd", "plain"):
            assert len(cell["figures"][kind]) == 2
            assert all(0 < p50 <= p99 for p50, p99 in cell["latency_ms"][kind])


PLAN = Watching(
    endpoint="", connections=1, streams=1, watchers=2, keys=2, prefix=False, puts=4, rate=0, window=1
)  # fmt: skip
CORRECT = [(0, 0, 12), (1, 1, 11), (0, 2, 13), (1, 3, 14)]
"""Watcher, put and revision of each event. Puts that were in flight together took effect in a different order than they
were sent."""


class Received:
    """The events that a listener received."""

    def __init__(self, events: list[tuple[int, int, int]]) -> None:
        self._events = events

    def deliveries(self):
        for place, (watcher, number, revision) in enumerate(self._events):
            answer = pb.WatchResponse()
            kv = answer.events.add().kv
            kv.value, kv.mod_revision = MARK + b"%d:%d:..." % (number, number * 10), revision
            yield watcher, 100 + place, answer


def test_correct_events_are_accepted() -> None:
    begin, end, latencies = judge(PLAN, [Received(CORRECT)])
    assert (begin, end) == (0, 103)
    assert list(latencies) == [73, 82, 91, 100]


@pytest.mark.parametrize(
    ("events", "message"),
    [
        (CORRECT[:3], "3 of 4 puts"),
        ([*CORRECT, CORRECT[3]], "watcher 1 received 3 events, not the 2"),
        (
            [CORRECT[2], CORRECT[1], CORRECT[0], CORRECT[3]],
            "watcher 0 received 2 events, not the 2 of its key in order",
        ),
        ([*CORRECT, (0, 1, 11)], "watcher 0 received 3 events"),
        ([*CORRECT, (0, 0, 15)], "put 0 has two revisions"),
        ([(0, 1, 11), *CORRECT[:1], *CORRECT[2:]], "watcher 0 received 3 events"),
    ],
    ids=["lost", "repeated", "out of order", "of another key", "two revisions", "sent to another watcher"],
)
def test_incorrect_events_are_rejected(events: list[tuple[int, int, int]], message: str) -> None:
    with pytest.raises(BadResponse, match=message):
        judge(PLAN, [Received(events)])


@pytest.mark.parametrize("size", [1, 2, 3, 5, 6, 7, 8, 13, 1000])
def test_marks_are_counted_across_chunks_of_any_size(size: int) -> None:
    data = (MARK + b"...") * 5 + b"#even" + MARK * 3 + b"#"
    marks = Marks()
    assert sum(marks.count(data[begin : begin + size]) for begin in range(0, len(data), size)) == 8


def test_events_count_even_if_their_markers_are_split(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Marks, "count", lambda *_: 0)
    monkeypatch.setattr("benchmarks.generators.puts_and_watches.RECOUNT_SECONDS", 0.0)
    endpoint = engine.members[0].endpoint
    plan = Watching(
        endpoint=endpoint, connections=1, streams=2, watchers=2, keys=1, prefix=False, puts=5, rate=0, window=3
    )
    assert run(plan).events == 20
    assert gc.isenabled()


@pytest.mark.parametrize("size", [1, 4, 5, 6, 1000])
def test_messages_are_assembled_from_frames(size: int) -> None:
    data, messages = frame(b"one") + frame(b"") + frame(b"three"), Messages()
    frames = [Frame(DATA, 0, 1, data[begin : begin + size]) for begin in range(0, len(data), size)]
    assert [message for one in frames for message in messages.take(one)] == [b"one", b"", b"three"]


def test_the_table_shows_latency_and_a_busy_generator() -> None:
    cell = Cell(
        kinds=("etcd", "plain"),
        members=1,
        work="watch",
        title="Watch",
        load="10×10",
        unit="/s",
        figures={"etcd": [1000.0], "plain": [2000.0]},
        latency_ms={"etcd": [(1.0, 20.0), (3.0, 40.0)], "plain": [(2.0, 4.0)]},
        saturated={"etcd": 0, "plain": 2},
    )
    assert (
        "| 1,000/s | **2.00** (generator busy or late in 2 runs) |  | 2.00 / 2.00 | 30.0 / 4.00 |"
    ) in table.markdown([cell], {}, "")
