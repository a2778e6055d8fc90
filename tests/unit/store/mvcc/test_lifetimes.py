"""The number of keys in an interval at an old revision."""

import random
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2 as pb
from raftkv.store.mvcc import Store
from tests.support.builders.store_steps import apply_delete, apply_put, open_backend

SPANS = [(b"", None), (b"k02", b"k05"), (b"k05", b"k02"), (b"k03", b"k03\0")]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_counts_of_old_revisions_survive_compaction_and_restart(seed: int, tmp_path: Path) -> None:
    rng = random.Random(seed)
    backend = open_backend(str(tmp_path))
    store = Store(backend)
    lived: list[set[bytes]] = [set(), set()]
    for _ in range(200):
        key = b"k%02d" % rng.randrange(8)
        alive = set(lived[-1])
        if rng.random() < 0.4 and key in alive:
            apply_delete(store, pb.DeleteRangeRequest(key=key))
            alive.remove(key)
        else:
            apply_put(store, pb.PutRequest(key=key, value=b"v"))
            alive.add(key)
        lived.append(alive)
    store.compact(rng.randrange(1, 100))
    check(store, lived)
    store.compaction_step(3)
    store.flush()
    backend.close()
    backend = open_backend(str(tmp_path))
    store = Store(backend)
    check(store, lived)
    while store.compaction_step():
        pass
    check(store, lived)
    backend.close()


def check(store: Store, lived: list[set[bytes]]) -> None:
    assert store.compacted_revision > 0
    for revision in range(store.compacted_revision, store.revision + 1):
        for first, end in SPANS:
            expected = [key for key in lived[revision] if first <= key and (end is None or key < end)]
            request = pb.RangeRequest(key=first or b"\0", range_end=end or b"\0", revision=revision, count_only=True)
            assert pb.RangeResponse.FromString(b"".join(store.range(request))).count == len(expected)
