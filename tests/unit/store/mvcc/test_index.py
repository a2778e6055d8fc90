"""The key index compared with a dict, and the search among the versions of one key."""

import random
import tracemalloc

import pytest

from raftkv.pb import rpc_pb2 as pb
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store, index
from raftkv.store.mvcc.index import KeyIndex
from raftkv.store.mvcc.interval import Interval, contains
from raftkv.store.mvcc.keyspace import HOP_COST
from tests.support.builders.store_steps import apply_delete, apply_put


def listed(keys: KeyIndex, span: Interval, max_keys: int, since: int, reverse: bool) -> list[tuple[bytes, int]]:
    found: list[tuple[bytes, int]] = []
    rest: Interval | None = span
    while rest is not None:
        some, heads, rest = keys.batch(rest, max_keys, since=since, reverse=reverse)
        assert len(some) <= max_keys
        found += zip(some, heads, strict=True)
    return found[::-1] if reverse else found


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_the_index_matches_a_dict(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index, "PAGE_KEYS", (1, 2, 3, 8)[seed % 4])
    rng, keys, number = random.Random(seed), KeyIndex([]), 1
    model: dict[bytes, int] = {}

    def some_key() -> bytes:
        return bytes(rng.choices(b"\0ab\xff", k=rng.randint(1, 3)))

    for _ in range(500):
        key, span, action = some_key(), (rng.choice((b"", some_key())), rng.choice((None, some_key()))), rng.random()
        if action < 0.75:
            head = number if action < 0.65 else -number
            assert keys.set(key, head) == (key, model.get(key, 0))
            model[key], number = head, number + 1
        elif action < 0.85:
            live = sorted(one for one in model if contains(span, one) and model[one] > 0)
            deleted, previous, rest = keys.delete_some(span, rng.randint(1, 9), number)
            assert deleted == [one for one in live if rest is None or one < rest[0]]
            for one, head in zip(deleted, previous, strict=True):
                assert model[one] == head
                model[one], number = -number, number + 1
        else:
            for one in rng.sample(sorted(model), len(model) // 2):
                keys.forget(one, number)
                if model[one] < 0:
                    keys.forget(one, -model.pop(one))
        assert keys.get(key) == model.get(key, 0)
        expected = sorted(item for item in model.items() if contains(span, item[0]))
        assert keys.count(span) == sum(head > 0 for _, head in expected)
        since = rng.choice((0, rng.randint(0, number), number))
        found = listed(keys, span, rng.randint(1, 9), since, rng.random() < 0.5)
        assert found == [item for item in expected if item[1] > 0 or -item[1] >= since or item in found]


def test_no_insertion_copies_the_whole_index() -> None:
    """A dict is copied at 43,690 keys, which takes megabytes."""
    keys, names = KeyIndex([]), [b"%d" % number for number in range(45_000)]
    for name in names[:40_000]:
        keys.set(name, 1)
    tracemalloc.start()
    try:
        for name in names[40_000:]:
            keys.set(name, 1)
        assert tracemalloc.get_traced_memory()[1] < 256 << 10
    finally:
        tracemalloc.stop()


@pytest.mark.slow
@pytest.mark.parametrize(("versions", "deleted_every"), [(100_000, 0), (20_000, 2)])
def test_an_old_version_of_a_hot_key_is_found_in_few_hops(versions: int, deleted_every: int) -> None:
    store = Store(Backend())
    put, delete = pb.PutRequest(key=b"k", value=b"v"), pb.DeleteRangeRequest(key=b"k")
    deletions = range(deleted_every, versions + 1, deleted_every) if deleted_every else ()
    for number in range(1, versions + 1):
        if number in deletions:
            apply_delete(store, delete)
        else:
            apply_put(store, put)
    for number in range(0, versions + 1, 97):
        found, cost = store.version_at(b"k", number + 1)
        assert found == (0 if number in deletions else number)
        assert cost < 400 * HOP_COST
