"""Each revision has its own response, except in history and for a slow client.

Guarantees: ordered-watches.
"""

from collections.abc import Iterable
from pathlib import Path

import pytest

from raftkv.load.policy import PATIENCE_SECONDS
from raftkv.store.watch import queue as watch_queue
from raftkv.store.watch.hub import SMALL_GROUP
from tests.unit.store.watch.world import Client, WatchedStore, flat, revisions, watching

VALUE = bytes(500)


def one_each(numbers: Iterable[int]) -> list[list[int]]:
    return [[number] for number in numbers]


@pytest.fixture
def behind(world: WatchedStore, monkeypatch: pytest.MonkeyPatch) -> Client:
    """A client whose queue a burst of writes has filled."""
    for name, size in (("QUEUE_BYTES", 2000), ("RESUME_BYTES", 1000), ("SEND_BYTES", 2000)):
        monkeypatch.setattr(watch_queue, name, size)
    client = world.client()
    client.create(watching(b"k"))
    for _ in range(40):
        world.put_together([b"k"] * 5, VALUE)
    assert client.stream.unsynced
    return client


@pytest.mark.parametrize("watchers", [1, SMALL_GROUP + 2])
def test_revisions_that_are_applied_together_share_a_write_but_no_response(world: WatchedStore, watchers: int) -> None:
    client = world.client()
    for number in range(watchers):
        client.create(watching(b"k", watch_id=number**3))
    client.read_all()
    world.put_together([b"k"] * 3)
    world.hub.fan_out(1 << 30)
    client.take()
    assert revisions(client) == one_each([2, 3, 4]) * watchers


def test_only_the_revisions_before_the_creation_of_a_watcher_are_merged(world: WatchedStore) -> None:
    early, late = world.client(), world.client()
    for client in (early, late):
        world.put_together([b"k"] * 2)
        client.create(watching(b"k", start=2))
    world.put_together([b"k"] * 2)
    world.settle()
    assert [revisions(early), revisions(late)] == [[[2, 3], [4], [5], [6], [7]], [[2, 3, 4, 5], [6], [7]]]


def test_the_revisions_in_a_snapshot_are_not_merged(world: WatchedStore, tmp_path: Path) -> None:
    client, other = world.client(), WatchedStore(tmp_path / "other")
    client.create(watching(b"k"))
    other.put_together([b"k"] * 3)
    world.install(other)
    world.settle()
    assert revisions(client) == one_each([2, 3, 4])


@pytest.mark.slow
def test_a_client_that_gains_ground_may_take_any_time(world: WatchedStore, behind: Client) -> None:
    world.put_together([b"k"] * 200, VALUE)
    waits = 0
    while behind.stream.unsynced:
        world.wait(PATIENCE_SECONDS / 2)
        waits += 1
        behind.read_all()
        world.catch_up()
    world.settle()
    assert waits >= 6
    assert revisions(behind) == one_each(range(2, 402))


def test_a_pause_of_the_member_does_not_count_against_a_client(world: WatchedStore, behind: Client) -> None:
    world.wait(10 * PATIENCE_SECONDS, ticks=1)
    world.settle()
    assert revisions(behind) == one_each(range(2, 202))


def test_the_backlog_of_a_client_that_does_not_read_is_merged_until_it_has_caught_up(
    world: WatchedStore, behind: Client
) -> None:
    world.wait(PATIENCE_SECONDS)
    world.settle()
    assert len(revisions(behind)) < 20
    behind.responses.clear()
    for _ in range(4):
        world.put_together([b"k"] * 5, VALUE)
    assert behind.stream.unsynced
    world.settle()
    assert revisions(behind) == one_each(range(202, 222))


def test_the_backlog_of_a_client_that_loses_ground_is_merged(world: WatchedStore, behind: Client) -> None:
    for _ in range(4):
        assert len(revisions(behind)) == len(flat(behind))
        world.put_together([b"k"] * 20, VALUE)
        world.wait(PATIENCE_SECONDS / 2)
        behind.take()
        world.catch_up()
    world.settle()
    assert len(revisions(behind)) < len(flat(behind)) / 2


@pytest.mark.parametrize("cause", ["the member catches up", "a new watcher"])
def test_a_client_loses_no_ground_through_old_revisions(world: WatchedStore, behind: Client, cause: str) -> None:
    world.catching_up = cause == "the member catches up"
    for step in range(4):
        if world.catching_up:
            world.put_together([b"k"] * 20, VALUE)
        elif step == 3:
            behind.create(watching(b"other", start=1))
        world.wait(PATIENCE_SECONDS / 2)
        behind.take()
        world.catch_up()
    world.settle()
    assert len(revisions(behind)) == len(flat(behind))


def test_responses_without_events_are_reported_too(world: WatchedStore) -> None:
    client, sizes = world.client(), []
    client.stream.on_queued = lambda size, _: sizes.append(size)
    client.create(watching(b"k"))
    client.stream.request_progress()
    client.stream.cancel(0)
    client.read_all()
    assert len(sizes) == len(client.responses) == 3
