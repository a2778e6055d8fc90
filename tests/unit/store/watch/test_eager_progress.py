"""For a short time after a progress request, a stream's watchers with `progress_notify` learn of each new revision."""

from pathlib import Path
from typing import Any

import pytest

from raftkv.load.policy import EAGER_PROGRESS_BUDGET
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.watch import hub as watch_hub
from raftkv.store.watch import queue as watch_queue
from raftkv.store.watch.progress import EAGER_SECONDS, EAGER_STREAMS, EAGER_WATCHERS
from tests.support.builders.store_steps import apply_put
from tests.unit.store.watch.world import Client, WatchedStore, watching


def asking(world: WatchedStore, watchers: int = 1, **fields: Any) -> Client:
    """Return a client that watches `k`, and has just requested progress."""
    client = world.client()
    for _ in range(watchers):
        client.create(watching(b"k", progress_notify=True, **fields))
    client.stream.request_progress()
    client.read_all()
    return client


def write(world: WatchedStore, *keys: bytes) -> None:
    """Put each key, and let the clients read the notifications that follow it."""
    for key in keys:
        world.put(key)
        world.eager_progress()
        for client in world.clients:
            client.read_all()


def test_each_revision_without_an_event_is_reported_until_the_time_is_up(world: WatchedStore) -> None:
    client = asking(world)
    write(world, b"other", b"k", b"other")
    world.wait(EAGER_SECONDS * 0.9, ticks=1)
    write(world, b"other")
    world.wait(EAGER_SECONDS * 0.2, ticks=1)
    write(world, b"other")
    assert client.watchers[0].progress == [2, 4, 5]
    world.put(b"other")
    assert not world.hub.has_eager_progress()
    client.stream.request_progress()
    world.eager_progress()
    write(world, b"other")
    assert (client.progress, client.watchers[0].progress) == ([1, 7], [2, 4, 5, 8])


def test_only_streams_that_ask_and_watchers_with_the_flag_are_notified(world: WatchedStore) -> None:
    client, silent = asking(world), world.client()
    silent.create(watching(b"k", progress_notify=True))
    client.create(watching(b"k"))
    write(world, b"other")
    client.create(watching(b"k", progress_notify=True))
    write(world, b"other")
    assert [watcher.progress for watcher in client.watchers.values()] == [[2, 3], [], [3]]
    assert len(silent.responses) == 1


def test_a_filtered_event_is_reported_as_progress(world: WatchedStore) -> None:
    client = asking(world, filters=[pb.WatchCreateRequest.NOPUT])
    write(world, b"k")
    assert client.watchers[0].progress == [2]


def test_a_watcher_is_not_notified_before_its_start(world: WatchedStore) -> None:
    client = asking(world, start=4)
    write(world, b"other", b"other", b"other", b"other")
    assert (client.progress, client.watchers[0].progress) == ([4], [5])


def test_an_unsynced_watcher_is_not_notified(world: WatchedStore) -> None:
    world.put(b"k")
    client = asking(world, start=1)
    write(world, b"other")
    world.settle()
    write(world, b"other")
    assert client.watchers[0].progress == [4]


def test_a_watcher_with_a_backlog_is_not_notified(world: WatchedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch_hub, "SMALL_GROUP", 0)
    client = asking(world)
    write(world, b"k", b"other")
    world.settle()
    write(world, b"other")
    assert client.watchers[0].progress == [4]


def test_a_round_waits_for_the_events_of_a_new_revision(world: WatchedStore) -> None:
    client = asking(world)
    world.put(b"other")
    apply_put(world.store, pb.PutRequest(key=b"k"))
    assert world.eager_progress() == 0
    assert not client.take()


def test_a_closed_stream_is_forgotten(world: WatchedStore) -> None:
    asking(world).stream.close()
    world.put(b"other")
    assert not world.hub.has_eager_progress()


def test_the_changes_of_a_snapshot_are_not_overtaken(world: WatchedStore, tmp_path: Path) -> None:
    client, other = asking(world), WatchedStore(tmp_path / "other")
    other.put(b"k")
    world.install(other)
    write(world, b"other")
    world.settle()
    write(world, b"other")
    assert client.watchers[0].progress == [4]


def test_a_watcher_without_permission_is_canceled_instead(world: WatchedStore) -> None:
    client = asking(world)
    client.revoke()
    write(world, b"other")
    assert (client.watchers[0].canceled, client.watchers[0].progress) == (True, [])


def test_a_client_that_reads_late_still_gets_the_latest_revision(world: WatchedStore) -> None:
    client = asking(world)
    for _ in range(3):
        world.put(b"other")
        world.eager_progress()
    client.read_all()
    assert client.watchers[0].progress == [2, 3, 4]


def test_notifications_never_fill_a_queue(world: WatchedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch_queue, "QUEUE_BYTES", 200)
    monkeypatch.setattr(watch_queue, "RESUME_BYTES", 100)
    client = asking(world, 20)
    world.put(b"other")
    world.eager_progress()
    assert 0 < client.stream.queue.size < 200


def test_a_member_without_free_memory_sends_none(tmp_path: Path) -> None:
    world = WatchedStore(tmp_path, max_bytes=1 << 20)
    client = asking(world)
    world.hub.memory.count_queued(1 << 30)
    write(world, b"other")
    assert not client.watchers[0].progress
    world.close()


def test_a_large_stream_costs_nothing(world: WatchedStore) -> None:
    small, large = asking(world), asking(world, EAGER_WATCHERS + 1)
    world.put(b"other")
    assert world.eager_progress() < EAGER_PROGRESS_BUDGET
    world.settle()
    assert (small.watchers[0].progress, large.watchers[0].progress) == ([2], [])


def test_each_watcher_adds_to_the_cost_of_a_round(world: WatchedStore) -> None:
    asking(world, EAGER_WATCHERS)
    world.put(b"other")
    assert world.eager_progress() > EAGER_WATCHERS


def test_a_round_that_meets_a_newer_revision_reports_it_only_once(world: WatchedStore) -> None:
    clients = [asking(world) for _ in range(2)]
    world.put(b"other")
    world.eager_progress(1)
    write(world, b"other")
    assert sorted(client.watchers[0].progress for client in clients) == [[2, 3], [3]]


def test_streams_take_turns_and_get_the_latest_revision(world: WatchedStore) -> None:
    clients = [asking(world) for _ in range(3)]
    for _ in range(6):
        world.put(b"other")
        world.eager_progress(1)
        world.settle()
    assert sorted(client.watchers[0].progress for client in clients) == [[2, 5], [3, 6], [4, 7]]


def test_a_crowd_suspends_the_notifications_until_it_has_expired(world: WatchedStore) -> None:
    client, *_ = (asking(world) for _ in range(EAGER_STREAMS + 1))
    world.put(b"other")
    assert not world.hub.has_eager_progress()
    world.wait(EAGER_SECONDS, ticks=1)
    client.stream.request_progress()
    write(world, b"other")
    assert client.watchers[0].progress == [3]
