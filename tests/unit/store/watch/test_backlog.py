"""Large groups of watchers. The clients check each response against the guarantees.

Guarantees: watch-cost.
"""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2 as pb
from raftkv.store.mvcc import responses
from raftkv.store.watch import hub as watch_hub
from raftkv.store.watch.hub import BACKLOG_BYTES, SMALL_GROUP, WRITE_COST
from tests.support.line_counts import counting_lines
from tests.unit.store.watch.world import Client, WatchedStore, flat, revisions, watching

EVERYTHING = 1 << 30


def group(world: WatchedStore, **fields: bool) -> list[Client]:
    clients = [world.client() for _ in range(SMALL_GROUP + 2)]
    for client in clients:
        client.create(watching(b"k", b"l", 0, **fields))
        client.read_all()
    return clients


def lines(action: Callable[[], object]) -> int:
    """Return the number of lines of Python that an action runs."""
    with counting_lines() as count:
        action()
    return count[0]


def work_of_a_change(directory: Path, watchers: int, start: int) -> tuple[int, int]:
    """Return the work of one change before the next may be applied, and the work per watcher until all have it."""
    with closing(WatchedStore(directory / str(watchers))) as world:
        streams = [world.hub.open(lambda: None) for _ in range(watchers)]
        if start:
            world.put(b"k")
        request = watching(b"k", b"l", start)
        for stream in streams:
            stream.create(request)
        applying = 0 if start else lines(lambda: world.put(b"k"))

        def deliver() -> None:
            while world.hub.can_fan_out:
                assert world.hub.fan_out(8000) <= 8000 + WRITE_COST
            while world.catch_up():
                pass

        delivering = lines(deliver)
        assert world.hub.count() == (watchers, watchers, 0, watchers)
        return applying, delivering // watchers


@pytest.mark.slow
@pytest.mark.plain_python("counts lines of Python")
def test_the_work_of_a_change_is_linear_and_does_not_delay_the_next(tmp_path: Path) -> None:
    few, many = work_of_a_change(tmp_path, 1000, 0), work_of_a_change(tmp_path, 40_000, 0)
    assert many[0] <= few[0]
    assert many[1] <= few[1]


@pytest.mark.slow
@pytest.mark.plain_python("counts lines of Python")
def test_the_work_of_catching_up_is_linear(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch_hub, "BATCH_WATCHERS", 5)
    assert work_of_a_change(tmp_path, 2000, 2)[1] <= 1.1 * work_of_a_change(tmp_path, 400, 2)[1]


def test_a_watcher_receives_all_that_it_lacks_in_one_turn(world: WatchedStore) -> None:
    clients = group(world)
    world.put(b"k")
    world.hub.fan_out(1)
    world.put(b"k")
    late = world.client()
    late.create(watching(b"k", b"l"))
    world.put(b"k")
    world.hub.fan_out(EVERYTHING)
    assert world.hub.count().unsynced == 0
    assert all(client.take() for client in (*clients, late))
    assert [revisions(client) for client in (*clients, late)] == [[[2], [3], [4]]] * len(clients) + [[[4]]]
    assert world.hub.memory.queued_bytes == 0


def test_a_watcher_may_start_within_the_backlog(world: WatchedStore) -> None:
    group(world)
    future = world.client()
    future.create(watching(b"k", b"l", 3))
    for _ in range(3):
        world.put(b"k")
    world.settle()
    assert flat(future) == [3, 4]


def test_progress_neither_overtakes_the_backlog_nor_waits_for_it(world: WatchedStore) -> None:
    asking, quiet, *_ = group(world, progress_notify=True)
    world.put(b"k")
    asking.stream.request_progress()
    quiet.stream.periodic_progress()
    asking.read_all()
    assert (flat(asking), asking.progress) == ([2], [2])
    assert not quiet.take()


def test_a_backlog_is_bounded_and_counts_as_queued(world: WatchedStore) -> None:
    clients = group(world)
    world.put(b"k", bytes(BACKLOG_BYTES // 2))
    assert world.hub.memory.queued_bytes > BACKLOG_BYTES // 2
    world.put(b"k", bytes(BACKLOG_BYTES // 2))
    assert not world.hub.can_fan_out
    assert world.hub.count().events == 2 * len(clients)
    world.settle()
    world.put(b"k")
    for client in clients:
        client.stream.close()
    assert not world.hub.can_fan_out
    assert world.hub.memory.queued_bytes == 0


def test_the_responses_of_a_backlog_are_fragmented(tmp_path: Path) -> None:
    with closing(WatchedStore(tmp_path / "small", fragment_bytes=1000)) as world:
        first, *_ = group(world, fragment=True)
        for _ in range(2):
            world.put_all({b"k%d" % number: bytes(300) for number in range(5)})
        assert world.hub.can_fan_out
        world.settle()
        assert max(response.ByteSize() for response in first.responses) <= 1000


def test_a_snapshot_loses_nothing_of_the_backlog(world: WatchedStore, tmp_path: Path) -> None:
    first, *_ = group(world)
    other = WatchedStore(tmp_path / "other")
    for each in (world, other, other):
        each.put(b"k")
    world.install(other)
    world.settle()
    assert flat(first) == [2, 3]


def test_the_backlog_precedes_an_error(world: WatchedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(responses, "MAX_RESPONSE_BYTES", 5000)
    first, *_ = group(world)
    world.put(b"k")
    world.put(b"k", bytes(5000))
    world.settle()
    assert flat(first) == [2]
    assert first.watchers[0].canceled


@pytest.mark.parametrize("from_history", [False, True])
def test_a_revision_above_the_memory_limit_cancels_only_its_watchers(tmp_path: Path, from_history: bool) -> None:
    world = WatchedStore(tmp_path, max_bytes=4 * 5000, limited=True)
    client = Client(world)
    world.clients.append(client)

    def write() -> None:
        for key, size in ((b"a", 5000), (b"b", 4000)):
            world.put(key, bytes(size))
            world.settle()

    if from_history:
        write()
    large, small = [client.create(pb.WatchCreateRequest(key=key, start_revision=2)) for key in (b"a", b"b")]
    if not from_history:
        write()
    world.settle()
    assert [(len(one.received), one.canceled) for one in (large, small)] == [(0, True), (1, False)]
    assert any("memory limit" in response.cancel_reason for response in client.responses)


def test_a_canceled_watcher_and_its_successor_receive_nothing_of_the_backlog(world: WatchedStore) -> None:
    *_, last = group(world)
    world.put(b"k")
    world.hub.fan_out(1)
    last.stream.cancel(0)
    last.create(watching(b"k", b"l"))
    world.put(b"k")
    world.settle()
    assert flat(last) == [3]


def test_a_compaction_loses_nothing_of_the_backlog(world: WatchedStore) -> None:
    first, *_ = group(world, prev_kv=True)
    for value in (b"1", b"2", b"3"):
        world.put(b"k", value)
    world.compact(world.store.revision)
    world.settle()
    assert flat(first) == [2, 3, 4]
