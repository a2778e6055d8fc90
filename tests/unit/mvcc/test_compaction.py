"""Compaction in steps, with changes, flushes and restarts between them."""

import random
from pathlib import Path

import pytest
from raftkv.backup.memory import MemoryBackend

from raftkv.mvcc import LmdbBackend, Store
from raftkv.mvcc.records import REVISION
from raftkv.pb import rpc_pb2 as pb

ALL = pb.RangeRequest(key=b"\0", range_end=b"\0")


class Counting(MemoryBackend):
    """Counts removed records."""

    deleted = 0

    def delete(self, table: bytes, key: bytes) -> None:
        self.deleted += 1
        super().delete(table, key)


def put(store: Store, key: bytes) -> None:
    store.put(pb.PutRequest(key=key, value=b"%d" % store.revision))


def at(store: Store, revision: int) -> bytes:
    return b"".join(store.range(pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)))


def test_a_long_history_of_one_key_is_compacted_in_steps() -> None:
    backend = Counting()
    store = Store(backend)
    for _ in range(1000):
        put(store, b"k")
    store.compact(store.revision)
    more, most = True, 0
    while more:
        before = backend.deleted
        more = store.compaction_step(1)
        most = max(most, backend.deleted - before)
    assert most == 10
    assert store.counts.compacted == backend.deleted == 998, (
        "the version before the compacted revision remains readable"
    )


def test_a_compaction_step_respects_its_key_limit() -> None:
    backend = Counting()
    store = Store(backend)
    for number in range(2000):
        put(store, b"k%d" % (number % 1000))
    store.compact(store.revision)
    steps = most = 0
    while store.compacting:
        before = backend.deleted
        store.compaction_step()
        most = max(most, backend.deleted - before)
        steps += 1
    assert backend.deleted == 999, "the key changed at the compacted revision needs no earlier version"
    assert most <= 100
    assert steps <= 11


@pytest.mark.parametrize("seed", range(20))
def test_changes_between_compaction_steps_lose_no_readable_revision(seed: int, tmp_path: Path) -> None:
    rng = random.Random(seed)
    backend = LmdbBackend(str(tmp_path), map_bytes=1 << 30)
    store = Store(backend)
    known: dict[int, bytes] = {}

    def change() -> None:
        key = b"k%d" % min(rng.randrange(12), rng.randrange(12))
        if rng.random() < 0.2:
            store.delete_range(pb.DeleteRangeRequest(key=key))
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
            if rng.random() < 0.2 and (flush := store.begin_flush()) is not None:
                flush.write()
                backend.end_flush(flush)
        if rng.random() < 0.5:
            # Restart. Without a flush, the changes would have to be replayed from the log.
            flush = store.begin_flush()
            assert flush is not None
            flush.write()
            backend.close()
            backend = LmdbBackend(str(tmp_path), map_bytes=1 << 30)
            store = Store(backend)
        for revision in range(store.compacted_revision, store.revision + 1):
            assert pb.RangeResponse.FromString(at(store, revision)) == pb.RangeResponse.FromString(known[revision])
    while store.compaction_step(rng.randrange(1, 50)):
        pass
    for revision in range(store.compacted_revision, store.revision + 1):
        assert pb.RangeResponse.FromString(at(store, revision)) == pb.RangeResponse.FromString(known[revision])
    revisions = [REVISION.unpack(key)[0] for key, _ in backend.revisions(b"")]
    assert sum(revision < store.compacted_revision for revision in revisions) <= 12, (
        "each key has at most one version before the compacted revision"
    )
    backend.close()
