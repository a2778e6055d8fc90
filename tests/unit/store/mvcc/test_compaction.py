"""Compaction in steps, with changes, flushes and restarts between them."""

import random
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2 as pb
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from tests.support.builders.store_steps import apply_delete, apply_put, open_backend

ALL = pb.RangeRequest(key=b"\0", range_end=b"\0")


def put(store: Store, key: bytes) -> None:
    apply_put(store, pb.PutRequest(key=key, value=b"%d" % store.revision))


def at(store: Store, revision: int) -> bytes:
    return b"".join(store.range(pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)))


@pytest.mark.parametrize(("keys", "limit", "removed"), [(1, 1, 1998), (1, 10, 1998), (1000, 100, 999)])
def test_a_compaction_step_respects_its_limit(keys: int, limit: int, removed: int) -> None:
    store = Store(Backend())
    for number in range(2000):
        put(store, b"k%d" % (number % keys))
    store.compact(store.revision)
    steps = most = 0
    while store.compacting:
        before = store.counts.compacted
        store.compaction_step(limit)
        most = max(most, store.counts.compacted - before)
        steps += 1
    assert store.counts.compacted == removed, "the version that the compacted revision replaced remains"
    assert most == limit
    assert steps <= 2000 // limit


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_changes_between_compaction_steps_lose_no_readable_revision(seed: int, tmp_path: Path) -> None:
    rng = random.Random(seed)
    backend = open_backend(str(tmp_path))
    store = Store(backend)
    known: dict[int, bytes] = {}

    def change() -> None:
        key = b"k%d" % min(rng.randrange(12), rng.randrange(12))
        if rng.random() < 0.2:
            apply_delete(store, pb.DeleteRangeRequest(key=key))
        else:
            put(store, key)
        known[store.revision] = b"".join(store.range(ALL))

    for _ in range(400):
        change()
    for _ in range(rng.randrange(1, 5)):
        store.compact(rng.randrange(max(store.compacted_revision, 1) + 1, store.revision + 1))
        for _ in range(rng.randrange(60)):
            store.compaction_step(rng.randrange(1, 5))
            if rng.random() < 0.5:
                change()
            if rng.random() < 0.2:
                store.flush()
        if rng.random() < 0.5:
            # Restart. Without a flush, the changes would have to be replayed from the log.
            store.flush()
            backend.close()
            backend = open_backend(str(tmp_path))
            store = Store(backend)
        for revision in range(store.compacted_revision, store.revision + 1):
            assert pb.RangeResponse.FromString(at(store, revision)) == pb.RangeResponse.FromString(known[revision])
    while store.compaction_step(rng.randrange(1, 50)):
        pass
    for revision in range(store.compacted_revision, store.revision + 1):
        assert pb.RangeResponse.FromString(at(store, revision)) == pb.RangeResponse.FromString(known[revision])
    revisions = [revision for revision, *_ in store.view().sizes()]
    assert sum(revision < store.compacted_revision for revision in revisions) <= 12, (
        "each key has at most one version before the compacted revision"
    )
    backend.close()
