"""No cost of the hub is a product of two sizes, and no step visits all watchers of a stream.

Guarantees: watch-cost.
"""

import itertools
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from raftkv.load.tasks import advance
from raftkv.store.mvcc import index
from raftkv.store.watch import WatchStream
from raftkv.store.watch import history as watch_history
from tests.support.steps import assert_grows_with_sum, count_steps
from tests.unit.store.watch.world import Client, WatchedStore, flat, watching

pytestmark = pytest.mark.plain_python("counts the lines that are executed")
type NewWorld = Callable[[], WatchedStore]


@pytest.fixture
def new_world(tmp_path: Path) -> Iterator[NewWorld]:
    numbers = itertools.count()
    with ExitStack() as stack:
        yield lambda: stack.enter_context(closing(WatchedStore(tmp_path / str(next(numbers)))))


def catch_up(world: WatchedStore) -> None:
    while world.catch_up():
        pass


def crowded(world: WatchedStore, watchers: int, start: int = 0) -> Client:
    client = world.client()
    for number in range(watchers):
        client.create(watching(b"%d" % number, start=start, progress_notify=True))
    client.read_all()
    return client


@pytest.mark.slow
@pytest.mark.parametrize("together", [True, False])
@pytest.mark.parametrize("one_stream", [True, False])
def test_quiet_watchers_do_not_pay_for_the_history_of_other_keys(
    new_world: NewWorld, monkeypatch: pytest.MonkeyPatch, together: bool, one_stream: bool
) -> None:
    monkeypatch.setattr(watch_history, "BATCH_REVISIONS", 10)

    def cost(watchers: int, changes: int) -> int:
        world, steps = new_world(), 0
        for number in range(watchers):
            world.put(b"%d/key" % number)
            for _ in range(changes // watchers):
                world.put(b"busy")
        for number in range(watchers):
            client = world.clients[0] if number and one_stream else world.client()
            client.create(watching(b"%d/" % number, b"%d0" % number, start=2 + number))
            if not together or number == watchers - 1:
                steps += count_steps(lambda: catch_up(world))
        assert world.hub.count().events == watchers
        world.settle()
        return steps

    assert_grows_with_sum(cost, 10, 150)


def test_a_lookup_skips_the_pages_of_unchanged_keys(world: WatchedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index, "PAGE_KEYS", 8)
    world.put_all({b"k%03d" % number: b"" for number in range(400)})
    position = world.store.position
    world.delete(b"k399")
    assert world.store.index.changed((b"k", None), position)[:2] == ([position], None)


def test_the_values_of_other_keys_do_not_end_a_scan(world: WatchedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch_history, "LOOKUP_SHARE", 0.0)
    for _ in range(5):
        world.put(b"busy", bytes(watch_history.BATCH_BYTES))
    crowded(world, 1, start=2)
    assert not world.catch_up()


def test_a_progress_request_does_not_visit_the_watchers(new_world: NewWorld) -> None:
    def cost(watchers: int, requests: int) -> int:
        client = crowded(new_world(), watchers)
        steps = sum(count_steps(client.stream.request_progress) for _ in range(requests))
        client.read_all()
        assert len(client.progress) == requests
        return steps

    assert_grows_with_sum(cost, 30, 5)


@pytest.mark.parametrize("start", [1, 1000])
def test_writes_do_not_visit_waiting_progress_requests(new_world: NewWorld, start: int) -> None:
    def cost(streams: int, writes: int) -> int:
        world = new_world()
        for _ in range(streams):
            crowded(world, 1, start).stream.request_progress()
        return sum(count_steps(lambda: world.put(b"k")) for _ in range(writes))

    assert_grows_with_sum(cost, 30, 5)


@pytest.mark.parametrize("chore", [WatchStream.close, WatchStream.periodic_progress])
def test_chores_take_small_steps(new_world: NewWorld, chore: Callable[[WatchStream], None]) -> None:
    def longest(watchers: int) -> int:
        world = new_world()
        client = crowded(world, watchers)
        steps = [count_steps(lambda: chore(client.stream))]
        while world.hub.can_fan_out:
            steps.append(count_steps(lambda: world.hub.fan_out(100)))
        client.read_all()
        assert len(client.responses) == 2 * watchers or not world.hub._index
        return max(steps)

    assert longest(200) < 1.5 * longest(50)


def test_the_watchers_of_a_closed_stream_receive_nothing_and_give_way_to_new_ones(world: WatchedStore) -> None:
    closed = crowded(world, 50).stream
    closed.close()
    world.put(b"0")
    assert world.hub.memory.queued_bytes == world.hub.memory.watcher_bytes == 0
    new = crowded(world, 50)
    assert len(world.hub._index.all_watchers()) == 50
    world.put(b"0")
    new.read_all()
    assert flat(new) == [3]


def test_compacted_watchers_are_canceled_in_steps(world: WatchedStore) -> None:
    world.put(b"k")
    world.compact(2)
    client = crowded(world, 100, start=1)
    with closing(world.hub.sync()) as task:
        advance(task, 100)
    assert 50 < len(client.stream.watchers) < 100
    world.settle()
    assert {watcher.compact_revision for watcher in client.watchers.values()} == {2}
