"""A long history takes little memory, however its versions are spread over keys."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.pb import rpc_pb2 as pb
from raftkv.raft import InstallSnapshot
from raftkv.replica.persistence.snapshot_files import StoreCopy
from raftkv.replica.persistence.snapshot_transfer import receiver_beside
from raftkv.server.config.memory import memory_budget
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.store.engine import Backend, compression
from raftkv.store.engine.columns import compressed
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.writer import Writer
from raftkv.system.resources import UNLIMITED
from tests.support.builders.store_steps import compact, compress, reclaim
from tests.unit.store.engine.stores import DIRECTORY, new_store, open_store

RECORDS = 1 << 13
"""A quarter of a full segment, so a number of keys stands for four times as many."""
ETCD_VERSIONS = 6_660_000
"""The most that etcd has held at 384 MiB (tests/interop/scale/test_capacity.py)."""


@pytest.fixture(autouse=True)
def every_history_is_long(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compression, "LONG_RECORDS", 0)


def write_segment(store: Store, keys: list[int]) -> None:
    for count, key in enumerate(keys, 1):
        Writer(store).put(pb.PutRequest(key=b"/status/%09d" % key), bytes(30 + key % 20))
        if count % 128 == 0 or count == len(keys):
            store.commit()
    store.flush()
    compress(store.backend)


@pytest.mark.slow
@given(st.lists(st.tuples(st.integers(-(1 << 62), 1 << 62), st.sampled_from([0, 1, 999]), st.integers(1, 300))))
def test_a_compressed_column_has_the_same_values(runs: list[tuple[int, int, int]]) -> None:
    values = [0, *(first + step * row for first, step, length in runs for row in range(length))]
    column = compressed(values)
    assert list(column) == [column[row] for row in range(len(column))] == values
    assert column[-1] == values[-1]
    for rows in (slice(0, 0), slice(1, None), slice(7, 310), slice(200, -1)):
        assert list(column[rows]) == values[rows]


@pytest.mark.slow
@pytest.mark.parametrize("keys", [2500, 12_500])
def test_random_updates_take_less_memory_than_in_etcd(keys: int) -> None:
    rng, disk = random.Random(1), FaultyDisk()
    store = new_store(disk)
    store.skip_revisions(10**9)
    # Links then need more than two bytes.
    while store.history.end < 1 << 16:
        write_segment(store, rng.sample(range(keys), keys))
    before = store.index_bytes()
    for _ in range(2):
        write_segment(store, rng.choices(range(keys), k=RECORDS))
    version_bytes = (store.index_bytes() - before) / (2 * RECORDS)
    # The rest is for the keys, and for the records that are not flushed.
    assert version_bytes * ETCD_VERSIONS < 0.9 * memory_budget(384 << 20).limits.max_index_bytes
    assert open_store(disk).index_bytes() <= store.index_bytes()


@pytest.mark.parametrize(("limit", "expected"), [(UNLIMITED, False), (1 << 20, False), (1 << 14, True), (0, True)])
def test_a_start_and_a_snapshot_compress_only_what_might_not_fit(limit: int, expected: bool) -> None:
    disk = FaultyDisk()
    store = new_store(disk)
    for _ in range(3):
        write_segment(store, list(range(100)))
    started = Store(Backend(DIRECTORY, disk, max_index_bytes=limit))
    copy = StoreCopy(store.backend)
    receiver = receiver_beside(started, InstallSnapshot(sender=1, to=2, term=1, metadata=copy.metadata()))
    receiver.write(copy.read(copy.size_bytes))
    for loaded in (started, receiver.keep().store):
        assert any(segment.key_table for segment in loaded.history.segments) == expected


@pytest.mark.slow
def test_a_restart_between_a_compaction_and_its_rewrites_needs_little_memory() -> None:
    disk = FaultyDisk()
    store = new_store(disk)
    for survivor in range(1000, 1010):
        write_segment(store, [*range(1000), survivor])
    before = store.index_bytes()
    compact(store, store.revision)
    store.flush()
    assert open_store(disk).index_bytes() < 1.5 * before


def test_a_key_table_ends_after_a_compaction() -> None:
    store = new_store(FaultyDisk())
    for keys in (range(100), range(100), range(1), range(1)):
        write_segment(store, list(keys))
    table = store.history.segments[1].key_table
    assert table is not None
    for _ in range(2):
        compact(store, store.revision)
        write_segment(store, [0])
    reclaim(store.backend)
    assert table not in [segment.key_table for segment in store.history.segments]
