"""The index of watchers."""

import random
import tracemalloc
from collections.abc import Callable

import pytest

from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.prefix import prefix_end
from raftkv.store.mvcc.interval import Interval, contains, interval
from raftkv.store.watch.index import IntervalTree, WatcherIndex
from tests.unit.store.watch.world import WatchedStore

KEYS = [bytes(key) for key in ((97,), (97, 98), (97, 255), (98,), (255,), (255, 255), (0,), (97, 0), (97,) * 200)]
ENDS = [None, *KEYS, b"b\0", b"c"]


def test_the_index_matches_a_linear_search() -> None:
    """Keys, short and long prefixes, unbounded and other intervals, added and removed in any order."""
    rng = random.Random(3)
    index: WatcherIndex[int] = WatcherIndex(rng)
    known: list[tuple[Interval, int, int]] = []
    for number in range(2000):
        if known and rng.random() < 0.45:
            span, options, watcher = known.pop(rng.randrange(len(known)))
            index.remove(span, options, watcher)
            assert watcher not in index.all_watchers()
        else:
            first, end = rng.choice(KEYS), rng.choice(ENDS)
            if rng.random() < 0.5:
                end = rng.choice((first + b"\0", interval(first, prefix_end(first))[1]))
            if end is not None and end <= first:
                continue
            known.append(((first, end), rng.randrange(3), number))
            index.add(*known[-1])
        key = rng.choice(KEYS) + rng.choice((b"", b"a", b"\xff", b"\0"))
        found = [watcher for group in index.match(key) for watchers in group.watchers.values() for watcher in watchers]
        assert sorted(found) == sorted(watcher for span, _, watcher in known if contains(span, key))
    for each in known:
        index.remove(*each)
    assert not index
    assert not index.match(b"a")


@pytest.mark.slow
def test_a_lookup_compares_few_intervals() -> None:
    """Among 20,000 overlapping intervals."""
    comparisons = 0

    class Counted(bytes):
        def __le__(self, other: bytes) -> bool:
            nonlocal comparisons
            comparisons += 1
            return bytes.__le__(self, other)

        def __ge__(self, other: bytes) -> bool:
            nonlocal comparisons
            comparisons += 1
            return bytes.__ge__(self, other)

    tree: IntervalTree[int] = IntervalTree(random.Random(2))
    order = list(range(20_000))
    random.Random(1).shuffle(order)
    for number in order:
        tree.add(b"%06d" % number, b"%06d" % (number + 3), number)
    assert sorted(tree.containing(Counted(b"010000"))) == [9998, 9999, 10000]
    assert 0 < comparisons < 400
    for number in order:
        tree.remove(b"%06d" % number, b"%06d" % (number + 3))
    assert tree.containing(b"010000") == []
    with pytest.raises(KeyError):
        tree.remove(b"a", b"b")


@pytest.mark.slow
def test_only_a_known_seed_allows_an_unbalanced_tree() -> None:
    """A client that knew the priorities could add intervals in an order that degrades the tree to a list."""
    known, size = random.Random(5), 900
    priorities = [known.random() for _ in range(size)]
    places = {number: place for place, number in enumerate(sorted(range(size), key=priorities.__getitem__))}

    def depth(rng: random.Random) -> int:
        tree: IntervalTree[int] = IntervalTree(rng)
        for number in range(size):
            tree.add(b"%06d" % places[number], b"%06d" % (places[number] + 1), number)
        levels, level = 0, [tree._root]
        while level := [node for node in level if node is not None]:
            levels += 1
            level = [child for node in level for child in (node.left, node.right)]
        return levels

    assert depth(random.Random(5)) == size
    assert depth(random.Random(6)) < 60


SPANS: list[Callable[[bytes], tuple[bytes, bytes]]] = [
    lambda name: (b"/registry/same", b""),
    lambda name: (name, b""),
    lambda name: (name, prefix_end(name)),
    lambda name: (name, name + b"/z"),
    lambda name: (name, b"\0"),
]
"""The same key for all watchers; then a key, a prefix, an interval and an unbounded interval for each."""


@pytest.mark.slow
@pytest.mark.parametrize("unsynced", [False, True])
@pytest.mark.parametrize("span", SPANS)
def test_a_watcher_costs_at_most_two_kilobytes(
    world: WatchedStore, span: Callable[[bytes], tuple[bytes, bytes]], unsynced: bool
) -> None:
    """On average over 1,000 watchers of one stream without queued responses, either all synced or all unsynced."""
    world.put(b"other", b"")
    stream = world.hub.open(lambda: None)
    tracemalloc.start()
    before = tracemalloc.get_traced_memory()[0]
    for number in range(1000):
        key, end = span(b"/registry/%d/" % number)
        request = pb.WatchCreateRequest(key=key, range_end=end, prev_kv=True, progress_notify=True)
        request.start_revision = 1 if unsynced else 0
        stream.create(request)
        while stream.take():
            continue
    grown = tracemalloc.get_traced_memory()[0] - before
    tracemalloc.stop()
    assert grown / 1000 <= 2000
    assert len(stream.watchers) == 1000
    assert len(stream.unsynced) == (1000 if unsynced else 0)


@pytest.mark.parametrize("prev_kv", [True, False])
def test_queues_share_one_encoded_event(world: WatchedStore, prev_kv: bool) -> None:
    """500 queues hold the same buffer, though their watchers have different intervals."""
    clients = [world.client() for _ in range(500)]
    for number, client in enumerate(clients):
        client.create(pb.WatchCreateRequest(key=b"a%03d" % number, range_end=b"l", prev_kv=prev_kv))
        client.read_all()
    tracemalloc.start()
    before = tracemalloc.get_traced_memory()[0]
    world.put(b"k", bytes(100_000))
    grown = tracemalloc.get_traced_memory()[0] - before
    tracemalloc.stop()
    assert grown < 1_500_000
    assert all(client.stream.queue.size > 100_000 for client in clients)
