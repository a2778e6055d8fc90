"""etcd's guarantees for watches. The client in `world` checks each response.

Guarantees: ordered-watches.
"""

from pathlib import Path

import pytest

from raftkv import errors
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.watch import history as watch_history
from raftkv.store.watch import hub as watch_hub
from raftkv.store.watch import queue as watch_queue
from raftkv.store.watch.stream import TOO_MANY, WATCHER_BYTES
from tests.unit.store.watch.world import WatchedStore, flat, overflow, revisions, watching

NOPUT, NODELETE = pb.WatchCreateRequest.NOPUT, pb.WatchCreateRequest.NODELETE


def test_events_are_ordered(world: WatchedStore) -> None:
    """Also between events read from history and new ones."""
    for number in range(10):
        world.put(b"k", b"%d" % number)
    client = world.client()
    client.create(watching(b"k", start=4))
    for number in range(10):
        world.put(b"k", b"%d" % number)
        if number == 5:
            world.catch_up()
        client.take()
    world.settle()
    assert flat(client) == list(range(4, 22))


def test_events_are_unique_and_reliable_for_a_reader_that_pauses(world: WatchedStore) -> None:
    """Its watcher becomes unsynced and synced again, several times."""
    client = world.client()
    watcher = client.create(watching(b"k"))
    for _ in range(4):
        overflow(world, client)
        world.settle()
        assert not client.stream.unsynced
    assert len(watcher.received) == world.store.revision - 1
    assert flat(client) == list(range(2, world.store.revision + 1))


@pytest.mark.parametrize("start", [0, 1])
def test_revisions_are_atomic(world: WatchedStore, start: int) -> None:
    """All changes of a revision are in one response, even if it is larger than a queue."""
    client = world.client()
    if not start:
        client.create(watching(b"k", b"l"))
    world.put_all({b"k%d" % number: bytes(50_000) for number in range(10)})
    world.put_all({b"k%d" % number: b"small" for number in range(10)})
    if start:
        client.create(watching(b"k", b"l", start=1))
    world.settle()
    whole = sorted(flat(client))
    assert whole == [2] * 10 + [3] * 10
    assert all(found.count(2) in (0, 10) and found.count(3) in (0, 10) for found in revisions(client))


def test_watches_are_resumable(world: WatchedStore) -> None:
    """A new watcher can continue from any revision."""
    for number in range(20):
        world.put(b"k%d" % (number % 3), b"")
    for start in range(1, 23):
        client = world.client()
        client.create(watching(b"k", b"l", start=start))
        world.settle()
        assert flat(client) == list(range(max(start, 2), 22))


def test_progress_is_bookmarkable(world: WatchedStore) -> None:
    """A progress response follows all events up to its revision, also if they are still queued."""
    client = world.client()
    client.create(watching(b"k", progress_notify=True))
    world.put(b"k")
    client.stream.periodic_progress()
    client.stream.periodic_progress()
    client.stream.request_progress()
    client.read_all()
    kinds = [(response.watch_id, response.header.revision, len(response.events)) for response in client.responses]
    assert kinds == [(0, 1, 0), (0, 2, 1), (0, 2, 0), (-1, 2, 0)]


def test_no_events_before_the_start_revision(world: WatchedStore) -> None:
    client = world.client()
    client.create(watching(b"k", b"l", start=5))
    world.put(b"k")
    world.put(b"k")
    world.put_all({b"k": b"", b"k1": b""})
    world.put_all({b"k": b"", b"k1": b""})
    world.settle()
    assert revisions(client) == [[5, 5]]


def test_no_events_before_the_start_revision_within_a_batch(world: WatchedStore) -> None:
    """Revisions that are applied together share a batch, and a watcher may start in the middle of it."""
    clients = [world.client() for _ in range(2)]
    for client, start in zip(clients, (0, 3), strict=True):
        client.create(watching(b"k", start=start))
    world.put_together([b"k"] * 3)
    world.settle()
    assert [revisions(client) for client in clients] == [[[2], [3], [4]], [[3], [4]]]


# Creation and cancellation


@pytest.mark.parametrize(
    ("request_", "reason"),
    [
        (watching(b"b", b"a"), "mvcc: watcher range is empty"),
        (watching(b"b", b"b"), "mvcc: watcher range is empty"),
        (watching(b"b", watch_id=3), "mvcc: duplicate watch ID provided on the WatchStream"),
        (watching(b"b", start=-1), errors.Compacted.TEXT),
    ],
)
def test_invalid_requests_are_refused(world: WatchedStore, request_: pb.WatchCreateRequest, reason: str) -> None:
    """A watch from revision -1 was accepted, and other watchers missed events (etcd #20709).

    A refused watch canceled the watch with ID 0 (etcd #14563).
    """
    client = world.client()
    client.create(watching(b"x", watch_id=3))
    client.create(request_)
    client.read_all()
    answer = client.responses[-1]
    assert (answer.watch_id, answer.created, answer.canceled, answer.cancel_reason) == (-1, True, True, reason)
    assert answer.compact_revision == 0
    assert answer.header.revision == 1


def test_watch_ids_are_the_next_free_ones(world: WatchedStore) -> None:
    client = world.client()
    for watch_id in (0, 1, 0, 7, 0):
        client.create(watching(b"k", watch_id=watch_id))
    client.stream.cancel(0)
    client.create(watching(b"k"))
    client.read_all()
    assert [response.watch_id for response in client.responses if response.created] == [0, 1, 2, 7, 3, 4]


def test_a_canceled_watcher_receives_nothing_more(world: WatchedStore) -> None:
    """A refused watch canceled the watch with ID 0 (etcd #14563)."""
    client = world.client()
    client.create(watching(b"k"))
    client.create(watching(b"k"))
    overflow(world, client)
    for watch_id in (0, 99, 0):
        client.stream.cancel(watch_id)
    world.put(b"k")
    world.settle()
    assert [response.watch_id for response in client.responses if response.canceled] == [0]
    assert client.responses[-1].watch_id == 1


def test_filters_exclude_types_of_events(world: WatchedStore) -> None:
    client = world.client()
    for filters in ([NOPUT], [NODELETE], [NOPUT, NODELETE], []):
        client.create(watching(b"k", filters=filters))
    world.put(b"k")
    world.delete(b"k")
    world.settle()
    received = [(response.watch_id, response.events[0].type) for response in client.responses if response.events]
    assert sorted(received) == [(0, 1), (1, 0), (3, 0), (3, 1)]


@pytest.mark.parametrize("fragment", [True, False])
def test_large_responses_are_fragmented_on_request(tmp_path: Path, fragment: bool) -> None:
    """Fragments are below the limit, except for a single larger event, and only the last has no `fragment` flag."""
    world = WatchedStore(tmp_path / "fragments", fragment_bytes=1000)
    client = world.client()
    client.create(watching(b"k", b"l", fragment=fragment))
    world.put_all({b"k%02d" % number: bytes(100) for number in range(30)})
    world.put_all({b"k": bytes(5000), b"k1": bytes(10)})
    world.settle()
    answers = [response for response in client.responses if response.events]
    if fragment:
        assert [answer.fragment for answer in answers] == [True] * 4 + [False, True, False]
        assert all(answer.ByteSize() < 1000 for answer in answers if len(answer.events) > 1)
    else:
        assert [len(answer.events) for answer in answers] == [30, 2]
    world.close()


# Compaction


def test_previous_values_survive_compaction_with_their_event(world: WatchedStore) -> None:
    """Change the key at 2, 3 and 4, delete it at 5, and compact at each: a watcher that starts there gets all
    `prev_kv`."""
    world.put(b"k", b"2")
    world.put(b"k", b"3")
    world.put(b"k", b"4")
    world.delete(b"k")
    for compacted in (2, 3, 4, 5):
        world.compact(compacted)
        world.flush()
        client = world.client()
        client.create(watching(b"k", start=compacted, prev_kv=True))
        world.settle()
        previous = [event.prev_kv.value for response in client.responses for event in response.events]
        assert previous == [b"", b"2", b"3", b"4"][compacted - 2 :]


def test_queued_events_survive_compaction(world: WatchedStore) -> None:
    client = world.client()
    watcher = client.create(watching(b"k", prev_kv=True))
    for number in range(5):
        world.put(b"k", b"%d" % number)
    world.compact(world.store.revision)
    world.settle()
    assert len(watcher.received) == 5


@pytest.mark.parametrize("start", [3, 4, 5])
def test_a_watcher_of_compacted_revisions_is_canceled(world: WatchedStore, start: int) -> None:
    """A watcher that starts below the compacted revision is canceled. One that starts at that revision gets all
    events."""
    for _ in range(4):
        world.put(b"k")
    world.compact(4)
    client = world.client()
    client.create(watching(b"k", start=start))
    world.settle()
    answers = [
        (response.watch_id, response.created, response.canceled, response.compact_revision, len(response.events))
        for response in client.responses
    ]
    received = (0, False, True, 4, 0) if start < 4 else (0, False, False, 0, 6 - start)
    assert answers == [(0, True, False, 0, 0), received]
    # As in etcd, the header of this response has no revision.
    assert client.responses[1].header.revision == (0 if start < 4 else 5)


def test_compaction_cancels_a_reader_that_it_overtakes(world: WatchedStore) -> None:
    client = world.client()
    client.create(watching(b"k"))
    overflow(world, client)
    unsynced = next(iter(client.stream.unsynced)).next_revision
    world.put(b"k")
    world.compact(unsynced + 1)
    world.settle()
    last = client.responses[-1]
    assert (last.canceled, last.compact_revision) == (True, unsynced + 1)
    assert flat(client) == list(range(2, unsynced))
    assert not client.stream.watchers


# Snapshots


@pytest.mark.parametrize("unsynced", [False, True])
def test_a_snapshot_neither_loses_nor_repeats_events(world: WatchedStore, tmp_path: Path, unsynced: bool) -> None:
    """Watchers that start now, in the past and in the future, and one whose history is compacted."""
    other = WatchedStore(tmp_path / "other")
    for number in range(20):
        for each in (world, other) if number < 10 else (other,):
            each.put(b"k", b"%d" % number)
    client, late = world.client(), world.client()
    for start in (0, 5, 15, 21, 30):
        client.create(watching(b"k", start=start))
    if not unsynced:
        client.read_all()
        world.catch_up()
    late.create(watching(b"k", start=2))
    other.compact(5)
    world.install(other)
    world.settle()
    assert late.responses[-1].compact_revision == 5
    first = [watcher.received[0].revision if watcher.received else 0 for watcher in client.watchers.values()]
    assert first == [12, 5, 15, 21, 0]
    world.put(b"k", b"after")
    world.settle()
    assert [len(watcher.received) for watcher in client.watchers.values()] == [11, 18, 8, 2, 0]


def test_batches_are_bounded(world: WatchedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each batch is limited in revisions and in watchers."""
    monkeypatch.setattr(watch_history, "BATCH_REVISIONS", 10)
    monkeypatch.setattr(watch_hub, "BATCH_WATCHERS", 7)
    for _ in range(100):
        world.put(b"k")
    clients = [world.client() for _ in range(20)]
    for client in clients:
        client.create(watching(b"k", start=1))
    batches = 0
    while world.catch_up():
        batches += 1
        moved = sum(response > 50 for response in (client.stream.queue.size for client in clients))
        assert moved <= 7 * batches
    assert batches >= 20 * 100 // (7 * 10) - 1
    world.settle()


def test_a_distant_watcher_does_not_delay_a_close_one(world: WatchedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    """The watcher that has nearly caught up is synced within two batches."""
    monkeypatch.setattr(watch_history, "BATCH_REVISIONS", 10)
    for _ in range(200):
        world.put(b"k")
    far, near = world.client(), world.client()
    far.create(watching(b"k", start=1))
    near.create(watching(b"k", start=200))
    for _ in range(2):
        world.catch_up()
    near.read_all()
    assert flat(near) == [200, 201]
    assert far.stream.unsynced
    world.settle()


@pytest.mark.slow
def test_the_queue_of_a_paused_reader_is_bounded(world: WatchedStore) -> None:
    client, quick = world.client(), world.client()
    for each in (client, quick):
        for _ in range(10):
            each.create(watching(b"k"))
    for _ in range(100):
        world.put(b"k", bytes(10_000))
        world.catch_up()
        quick.read_all()
        assert client.stream.queue.size < watch_queue.QUEUE_BYTES + 20_000
    assert not quick.stream.unsynced
    assert len(client.stream.unsynced) == 10
    world.settle()


def test_the_memory_of_all_watchers_is_bounded(tmp_path: Path) -> None:
    world = WatchedStore(tmp_path / "few", max_bytes=10 * WATCHER_BYTES)
    clients = [world.client() for _ in range(4)]
    many = [client.create(watching(b"k%d" % number)) for client in clients for number in range(20)]
    for client in clients:
        client.read_all()
    refused = [watcher for watcher in many if watcher.canceled]
    assert len(refused) == 70
    assert world.hub.memory.watcher_bytes < 11 * WATCHER_BYTES
    reasons = {answer.cancel_reason for client in clients for answer in client.responses if answer.canceled}
    assert reasons == {TOO_MANY}
    # A closed stream makes room for others.
    clients.pop(0).stream.close()
    world.clients.pop(0)
    again = clients[0].create(watching(b"again"))
    clients[0].read_all()
    assert not again.canceled
    world.put(b"again")
    world.settle()
    for client in world.clients:
        client.stream.close()
    assert world.hub.memory.watcher_bytes == 0
    # All bytes of a long key count.
    long = world.client()
    created = [long.create(watching(bytes(3 * WATCHER_BYTES) + b"%d" % number)) for number in range(5)]
    long.read_all()
    assert [watcher.canceled for watcher in created] == [False, False, True, True, True]
    world.close()


@pytest.mark.slow
def test_the_memory_of_all_queues_is_bounded_without_losing_events(tmp_path: Path) -> None:
    """Each stream still receives all its events once it is read."""
    most = 400_000
    world = WatchedStore(tmp_path / "slow", max_bytes=2 * most + 21 * WATCHER_BYTES)
    clients = [world.client() for _ in range(20)]
    for number, client in enumerate(clients):
        client.create(watching(b"%d" % number))
        client.read_all()
    for number in range(800):
        world.put(b"%d" % (number % 20), bytes(5_000))
        world.catch_up()
        assert world.hub.memory.queued_bytes < most + len(clients) * 6_000
    assert world.hub.memory.queued_bytes >= most
    world.settle()
    assert world.hub.memory.queued_bytes == 0
    for client in clients:
        assert len(flat(client)) == 40
    world.close()


def test_a_value_in_many_queues_counts_once(tmp_path: Path) -> None:
    """One large value for many watchers neither exhausts the limit nor makes them unsynced."""
    world = WatchedStore(tmp_path / "same", max_bytes=400_000)
    clients = [world.client() for _ in range(50)]
    for number, client in enumerate(clients):
        client.create(watching(b"k", bytes((ord("l") + number % 5,))))
        client.read_all()
    for _ in range(2):
        world.put(b"k", bytes(50_000))
    assert 100_000 <= world.hub.memory.queued_bytes < 120_000
    assert world.hub.count().unsynced == 0
    # The value counts until the last queue has sent it.
    for client in clients[1:]:
        client.take()
    assert 100_000 <= world.hub.memory.queued_bytes < 101_000
    clients[0].stream.close()
    assert world.hub.memory.queued_bytes == 0
    world.clients.pop(0)
    world.settle()
    world.close()


def test_the_hub_counts_streams_watchers_and_events(world: WatchedStore) -> None:
    clients = [world.client() for _ in range(3)]
    for client in clients:
        client.create(watching(b"k"))
        client.create(watching(b"k"))
    world.put(b"k")
    world.settle()
    clients.pop().stream.close()
    clients[0].stream.cancel(1)
    assert world.hub.count() == (2, 3, 0, 6)
    overflow(world, clients[0])
    assert world.hub.count().unsynced == 3


def test_progress_does_not_overtake_events_that_are_sent_while_the_queue_fills(world: WatchedStore) -> None:
    client = world.client(prompt=True)
    for _ in range(2):
        client.create(watching(b"k", start=2))
    client.stream.request_progress()
    world.put(b"k", bytes(watch_queue.QUEUE_BYTES))
    world.settle()
    assert client.progress == [2]


def test_a_batch_ends_when_its_time_is_up(world: WatchedStore) -> None:
    """The size of a batch does not count previous values."""
    world.put_all({b"k%d" % number: bytes(150_000) for number in range(12)})
    for number in range(12):
        world.delete(b"k%d" % number)
    client = world.client(prompt=True)
    client.create(watching(b"k", b"l", start=3, prev_kv=True))
    world.seconds_per_reading = watch_history.BATCH_SECONDS / 2.5
    world.catch_up()
    assert 0 < world.hub.count().events <= 6
    world.settle()


def test_the_time_of_a_batch_also_limits_its_watchers(world: WatchedStore) -> None:
    """Selecting the events of an interval takes time, even if the watcher then receives few of them."""
    world.put(b"z")
    for number in range(100):
        world.client().create(watching(b"%d" % number, b"\0", start=1))
    world.seconds_per_reading = watch_history.BATCH_SECONDS / 40
    world.catch_up()
    assert 0 < world.hub.count().events <= 50
    world.settle()


def test_deep_queues_leave_most_of_the_memory_to_others(tmp_path: Path) -> None:
    world = WatchedStore(tmp_path / "deep", max_bytes=24 << 20)
    streams = [world.hub.open(lambda: None, deep=True) for _ in range(5)]
    for number, stream in enumerate(streams):
        stream.create(watching(b"%d" % number))
        for _ in range(50):
            world.put(b"%d" % number, bytes(100_000))
    assert [stream.queue.size >> 20 for stream in streams] == [4, 4, 0, 0, 0]
    world.close()
