"""A version takes little memory, and the store knows how much."""

import gc
import random
import tracemalloc
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.load.policy import MIN_LIMIT_BYTES
from raftkv.pb import rpc_pb2 as pb
from raftkv.replica.persistence.quota import CLEAR_PERCENT
from raftkv.server.config.memory import memory_budget
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.store.engine import Packer
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.writer import Writer
from tests.support.builders.store_steps import apply_delete, compact, open_backend, reclaim
from tests.unit.store.engine.stores import new_store, open_store, packed, put

VERSIONS = 1 << 14


@pytest.fixture
def traced() -> Iterator[None]:
    tracemalloc.start()
    yield
    tracemalloc.stop()


def allocated_bytes() -> int:
    gc.collect()
    return tracemalloc.get_traced_memory()[0]


def update(store: Store, keys: int, puts_per_revision: int) -> None:
    """Write two segments of small versions of random keys."""
    rng = random.Random(1)
    store.skip_revisions(10**9)
    for count in range(1, VERSIONS + 1):
        Writer(store).put(pb.PutRequest(key=b"/status/%09d" % rng.randrange(keys)), bytes(rng.randrange(30, 50)))
        if count % puts_per_revision == 0:
            store.commit()
        if count % (VERSIONS // 2) == 0:
            store.flush()


@pytest.mark.slow
@pytest.mark.usefixtures("traced")
@pytest.mark.parametrize(
    ("keys", "puts_per_revision", "max_bytes"), [(260, 1, 17), (260, 128, 18), (5000, 128, 60), (10**9, 128, 115)]
)
def test_memory_per_version(tmp_path: Path, keys: int, puts_per_revision: int, max_bytes: int) -> None:
    """260 keys in these segments are like 1,000 keys in those of the full size."""
    before = allocated_bytes()
    for restarted in (False, True):
        store = Store(open_backend(tmp_path))
        with closing(store.backend):
            if not restarted:
                update(store, keys, puts_per_revision)
            used = allocated_bytes() - before
            assert used / VERSIONS < max_bytes
            # The estimate includes the allocator's padding, which is not traced.
            assert 0.85 < store.index_bytes() / used < 1.2


def test_a_flush_frees_too_little_of_the_index_to_end_nospace() -> None:
    """Up to two windows of records wait to be packed. The smallest versions shrink the most."""
    store, budget = new_store(FaultyDisk()), memory_budget(MIN_LIMIT_BYTES)
    for _ in range(VERSIONS):
        Writer(store).put(pb.PutRequest(key=b"k"), b"")
        store.commit()
    before, flushed_bytes = store.index_bytes(), store.history.pending_bytes
    store.flush()
    freed_bytes = (before - store.index_bytes()) * 2 * budget.limits.window_bytes // flushed_bytes
    assert 100 * freed_bytes < (100 - CLEAR_PERCENT) * budget.limits.max_index_bytes


@pytest.mark.slow
def test_deleted_keys_count_until_they_are_compacted() -> None:
    store = new_store(FaultyDisk())
    update(store, 10**9, 128)
    full = store.index_bytes()
    apply_delete(store, pb.DeleteRangeRequest(key=b"/", range_end=b"0"))
    store.flush()
    assert store.index_bytes() > full
    compact(store, store.revision)
    reclaim(store.backend)
    assert store.index_bytes() < full / 3


@pytest.mark.parametrize("compressed", [False, True])
def test_a_damaged_index_of_chains_is_encoded_again_from_memory(
    monkeypatch: pytest.MonkeyPatch, compressed: bool
) -> None:
    if compressed:
        monkeypatch.setattr("raftkv.store.engine.compression.LONG_RECORDS", 0)
    disk = FaultyDisk()
    store = new_store(disk)
    put(store, b"abc" * 100)
    store.flush()
    backend = open_store(disk).backend
    intact, segment = packed(backend), backend.history.segments[0]
    assert (segment.key_table is not None) == compressed
    assert list(segment.chain_keys) == [b"a", b"b", b"c"]
    assert segment.file is not None
    disk.flip(segment.file.path, segment.values_bytes + 10, 0)
    assert Packer(backend).read(len(intact)) == intact
