"""Regression tests for bugs of etcd and its alternatives, in progress responses and compaction.

The numbers are issues of etcd-io/etcd, k3s-io/kine, t4db/t4 and xline-kv/Xline.

Guarantees: ordered-watches.
"""

from pathlib import Path

import pytest

from raftkv import errors
from raftkv.pb import rpc_pb2 as pb
from tests.unit.store.watch.world import Client, WatchedStore, flat, overflow, watching


def progress(client: Client) -> list[int]:
    """Return the revisions of all responses to progress requests."""
    client.read_all()
    return client.progress


def test_requested_progress_does_not_overtake_queued_events(world: WatchedStore) -> None:
    """etcd 15220, kine 602, kine 731, t4 183."""
    client = world.client()
    client.create(watching(b"k"))
    for _ in range(5):
        world.put(b"k")
        client.stream.request_progress()
    client.read_all()
    received = [(response.watch_id, response.header.revision) for response in client.responses[1:]]
    assert received == [(watch_id, revision) for revision in range(2, 7) for watch_id in (0, -1)]


def test_requested_progress_waits_for_unsynced_watchers(world: WatchedStore) -> None:
    """etcd 15220, kine 731: one of two watchers is unsynced."""
    for _ in range(5):
        world.put(b"k")
    client = world.client()
    client.create(watching(b"other"))
    client.create(watching(b"k", start=2))
    client.stream.request_progress()
    assert progress(client) == []
    world.settle()
    assert progress(client) == [6]
    assert client.responses[-1].watch_id == -1


def test_periodic_progress_does_not_overtake_queued_events(world: WatchedStore) -> None:
    """etcd 15220."""
    client = world.client()
    client.create(watching(b"k", progress_notify=True))
    overflow(world, client)
    client.stream.periodic_progress()
    client.stream.periodic_progress()
    world.settle()
    assert all(response.events or response.created for response in client.responses)
    client.stream.periodic_progress()
    client.stream.periodic_progress()
    client.read_all()
    assert client.responses[-1].header.revision == world.store.revision


def test_periodic_progress_waits_for_unsynced_watchers(world: WatchedStore) -> None:
    """etcd 15220: the queue is empty, but the watcher is unsynced."""
    for _ in range(5):
        world.put(b"k")
    client = world.client()
    client.create(watching(b"k", start=2, progress_notify=True))
    client.stream.periodic_progress()
    client.stream.periodic_progress()
    client.read_all()
    assert all(response.created for response in client.responses)
    world.settle()
    assert flat(client) == [2, 3, 4, 5, 6]
    assert all(response.events for response in client.responses[1:])
    client.stream.periodic_progress()
    client.stream.periodic_progress()
    client.read_all()
    assert client.responses[-1].header.revision == 6


def test_a_new_watcher_without_events_receives_progress(world: WatchedStore) -> None:
    """etcd 17507: it starts in the past, without any events for it."""
    world.put(b"elsewhere")
    client = world.client()
    client.create(watching(b"k", start=1))
    client.stream.request_progress()
    world.settle()
    assert progress(client) == [2]


def test_progress_requests_are_answered(world: WatchedStore) -> None:
    """Xline 309, kine 267."""
    client = world.client()
    client.create(watching(b"k"))
    client.stream.request_progress()
    assert progress(client) == [1]


def test_progress_of_a_future_watcher_never_goes_back(world: WatchedStore) -> None:
    """etcd 20221: its client has read a later revision from another member."""
    client = world.client()
    client.create(watching(b"k", start=4, progress_notify=True))
    client.stream.request_progress()
    client.stream.periodic_progress()
    world.put(b"elsewhere")
    world.put(b"k")
    assert progress(client) == []
    world.put(b"elsewhere")
    assert progress(client) == [4]
    client.stream.periodic_progress()
    client.read_all()
    assert [response.header.revision for response in client.responses] == [1, 4, 4]


def test_a_future_watcher_receives_no_past_events_after_a_snapshot(world: WatchedStore, tmp_path: Path) -> None:
    """etcd 20221: the snapshot ends before the revision it waits for."""
    other = WatchedStore(tmp_path / "other")
    client = world.client()
    client.create(watching(b"k", start=5))
    client.stream.request_progress()
    other.put(b"k")
    other.put(b"k")
    world.install(other)
    while world.catch_up():
        continue
    assert progress(client) == []
    for _ in range(3):
        world.put(b"k")
    world.settle()
    assert flat(client) == [5, 6]
    assert progress(client) == [5]


def test_progress_is_never_zero_and_never_goes_back(world: WatchedStore) -> None:
    """kine 568: at revision 0, Kubernetes' cache waits forever."""
    client = world.client()
    client.create(watching(b"k"))
    for _ in range(3):
        client.stream.request_progress()
        world.put(b"elsewhere")
        world.catch_up()
    assert progress(client) == [1, 2, 3]


def test_progress_requests_do_not_pile_up_for_a_paused_reader(world: WatchedStore) -> None:
    client = world.client()
    client.create(watching(b"k"))
    overflow(world, client)
    queued = client.stream.queue.size
    for _ in range(1000):
        client.stream.request_progress()
    assert client.stream.queue.size == queued
    world.settle()
    assert progress(client) == [world.store.revision]


def test_progress_no_longer_waits_for_a_canceled_watcher(world: WatchedStore) -> None:
    for _ in range(3):
        world.put(b"k")
    client = world.client()
    client.create(watching(b"k"))
    client.create(watching(b"k", start=1))
    client.stream.request_progress()
    client.stream.cancel(1)
    assert progress(client) == [4]


def test_progress_does_not_wait_for_a_compacted_watcher(world: WatchedStore) -> None:
    """etcd waits for it before it reports progress."""
    for _ in range(3):
        world.put(b"k")
    world.compact(4)
    client = world.client()
    client.create(watching(b"k"))
    client.create(watching(b"k", start=1))
    client.stream.request_progress()
    world.settle()
    assert progress(client) == [4]


def test_no_event_is_lost_when_a_stream_starves(world: WatchedStore) -> None:
    """etcd 17529: the watchers of a paused stream become unsynced at different times."""
    client = world.client()
    for number in range(8):
        client.create(watching(b"k%d" % number, prev_kv=True))
    for round_ in range(200):
        world.put(b"k%d" % (round_ % 8), bytes(5_000))
        if round_ % 40 == 39:
            client.take()
            world.catch_up()
    world.settle()
    assert sorted(flat(client)) == list(range(2, 202))


def test_a_deletion_at_the_compacted_revision_is_delivered(world: WatchedStore) -> None:
    """etcd 18089, 19179."""
    world.put(b"k", b"last")
    world.delete(b"k")
    for flush in (False, True):
        if flush:
            world.flush()
        else:
            world.compact(3)
        client = world.client()
        client.create(watching(b"k", start=3, prev_kv=True))
        world.settle()
        event = client.responses[-1].events[0]
        assert (event.type, event.prev_kv.value) == (event.DELETE, b"last")
    world.put(b"k")
    world.compact(4)
    assert [revision for revision, *_ in world.store.view().sizes()] == [4]


def test_no_event_is_repeated_during_a_flush(world: WatchedStore) -> None:
    """etcd 17247: events of a transaction were read both from the buffer and from disk."""
    for value in (b"durable", b"being written", b"buffered"):
        world.put_all({b"a": value, b"b": value, b"c": value})
        if value == b"durable":
            world.flush()
        elif value == b"being written":
            world.begin_flush()
    unsynced = world.client()
    unsynced.create(watching(b"a", b"d", start=2))
    world.settle()
    world.end_flush()
    world.put_all({b"a": b"live", b"b": b"live"})
    world.settle()
    assert flat(unsynced) == [2, 2, 2, 3, 3, 3, 4, 4, 4, 5, 5]


def test_a_watch_can_start_at_the_compacted_revision(world: WatchedStore) -> None:
    """t4 163: off by one."""
    world.put(b"k")
    world.put(b"k")
    world.compact(2)
    client = world.client()
    client.create(watching(b"k", start=2))
    world.settle()
    assert flat(client) == [2, 3]


def test_the_revision_does_not_go_back_after_a_crash_during_compaction(world: WatchedStore) -> None:
    """etcd 17780: after all keys were deleted, compaction removed the last record of the revision."""
    for _ in range(3):
        world.put(b"k")
    world.delete(b"k")
    world.compact(5, steps=0)
    world.flush()
    world.store.compaction_step()
    world.flush()
    world.close()
    again = WatchedStore(Path(world.path))
    client = again.client()
    client.create(watching(b"k"))
    client.stream.request_progress()
    assert progress(client) == [5]
    assert again.store.revision == 5
    again.close()


def test_a_transaction_with_a_compacted_read_changes_nothing(world: WatchedStore) -> None:
    """etcd 18667: it must fail on all members, before any change."""
    world.put(b"k")
    world.put(b"k")
    world.compact(3, steps=0)
    read = pb.RequestOp(request_range=pb.RangeRequest(key=b"k", revision=2))
    write = pb.RequestOp(request_put=pb.PutRequest(key=b"k"))
    before = world.store.range(pb.RangeRequest(key=b"k"))
    with pytest.raises(errors.Compacted):
        world.store.txn(pb.TxnRequest(success=[write, read]))
    assert world.store.revision == 3
    assert world.store.range(pb.RangeRequest(key=b"k")) == before
