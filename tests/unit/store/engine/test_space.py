"""The space, the files and the descriptors of compacted history are freed."""

import gc
import random
from collections.abc import Callable
from contextlib import closing
from itertools import cycle, islice
from pathlib import Path

import pytest

from raftkv.load.tasks import finish
from raftkv.pb import rpc_pb2 as pb
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.store.engine import Backend, Packer, Unpacker, View
from raftkv.store.mvcc import Events, Store, keyspace
from raftkv.system.resources import UNLIMITED
from tests.support.builders.store_steps import apply_delete, apply_put, compact, open_backend, reclaim
from tests.support.descriptors import removed_but_open
from tests.unit.store.engine import stores
from tests.unit.store.engine.stores import files, new_store, open_store, put, small_store, state

EVERYTHING = pb.DeleteRangeRequest(key=b"\0", range_end=b"\0")


def size_on(disk: FaultyDisk) -> int:
    return sum(map(len, files(disk).values()))


@pytest.mark.slow
@pytest.mark.parametrize("skew", [1, 4])
def test_the_files_stay_below_twice_the_data_in_use(skew: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.store.engine.reclaim.SMALL_BYTES", 0)
    disk, rng = FaultyDisk(), random.Random(skew)
    store = new_store(disk)
    for _ in range(60):
        before = store.revision
        put(store, bytes(1 + int(200 * rng.random() ** skew) for _ in range(40)), 1000)
        compact(store, before)
        reclaim(store.backend)
        assert size_on(disk) < 2 * store.backend.size_in_use_bytes
        assert size_on(disk) == pytest.approx(store.backend.size_bytes, rel=0.05)
    reopened = open_store(disk).backend
    assert (reopened.size_bytes, reopened.size_in_use_bytes) == (
        store.backend.size_bytes,
        store.backend.size_in_use_bytes,
    )


@pytest.mark.slow
@pytest.mark.parametrize("sizes", [[10], [10, 10, 10, 2000], [10, 300, 10, 10, 9000, 10, 10], [3**n for n in range(9)]])
def test_a_trickle_of_flushes_leaves_few_files_and_copies_little(sizes: list[int]) -> None:
    disk = FaultyDisk()
    store, copied = new_store(disk), 0
    for size in islice(cycle(sizes), 300):
        put(store, b"k", size)
        store.flush()
        assert len(disk.list(stores.DIRECTORY)) < 25
        while (rewrite := store.backend.begin_rewrite()) is not None:
            rewrite.write()
            store.backend.end_rewrite(rewrite)
            copied += sum(segment.live_bytes for segment, _ in rewrite.sources)
    assert copied < 8 * store.backend.size_in_use_bytes


def test_small_dead_versions_between_large_live_values_are_reclaimed() -> None:
    store = new_store(FaultyDisk())
    for document in b"abc":
        put(store, b"0123456789" * 100, 1)
        put(store, bytes([document]), 400_000)
    store.flush()
    before = store.index_bytes()
    compact(store, store.revision)
    reclaim(store.backend)
    assert store.index_bytes() < before / 4


def previous_values(store: Store) -> list[bool]:
    """Return whether each event of the compacted revision has its previous value."""
    first = store.history.first_at(store.compacted_revision)
    with closing(Events(store, first, UNLIMITED)) as events:
        encoded = finish(events.encode(range(first, store.position), True))
    return [event.HasField("prev_kv") for event in pb.WatchResponse.FromString(b"".join(encoded)).events]


@pytest.mark.slow
@pytest.mark.parametrize("steps_before_restart", [None, 0, 3, 1000])
@pytest.mark.parametrize(
    ("keys", "size", "kept"),
    [(1, 400_000, True), (4, 65_000, True), (4, 66_000, False), (2048, 1, True), (2049, 1, False)],
)
def test_compacting_at_a_deletion_frees_its_previous_values_unless_they_are_small(
    keys: int, size: int, kept: bool, steps_before_restart: int | None
) -> None:
    disk = FaultyDisk()
    store = new_store(disk)
    for number in range(keys):
        apply_put(store, pb.PutRequest(key=b"%d" % number, value=bytes(size)))
    store.flush()
    values = set(files(disk))
    apply_delete(store, EVERYTHING)
    store.compact(store.revision)
    if steps_before_restart is not None:
        for _ in range(steps_before_restart):
            store.compaction_step(keys // 2 + 1)
        store.flush()
        store = open_store(disk)
    while store.compaction_step():
        pass
    store.flush()
    assert (values <= set(files(disk))) == kept
    assert previous_values(store) == previous_values(open_store(disk)) == [kept] * keys
    put(store, b"k")
    compact(store, store.revision)
    reclaim(store.backend)
    assert size_on(disk) < 500
    assert not any(store.index.get(b"%d" % number) for number in range(keys))


def test_a_put_that_the_compacted_revision_deletes_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keyspace, "KEPT_PREVIOUS_BYTES", 0)
    disk = FaultyDisk()
    store = new_store(disk)
    put(store, b"a")
    store.txn(pb.TxnRequest(success=[{"request_put": {"key": b"k"}}, pb.RequestOp(request_delete_range=EVERYTHING)]))
    compact(store, store.revision)
    store.flush()
    stores.defragment(store.backend)
    assert previous_values(open_store(disk)) == [False, False, True]


def test_a_dead_segment_is_removed_without_writing_another() -> None:
    disk = FaultyDisk()
    store = new_store(disk)
    for keys in (b"ab", b"abc"):
        put(store, keys)
        store.flush()
    before = set(files(disk))
    compact(store, store.revision)
    store.flush()
    assert set(files(disk)) < before


def test_the_digest_depends_on_the_records_but_not_on_their_layout() -> None:
    disk = FaultyDisk()
    store = small_store(disk)
    received = stores.unpack(Unpacker(FaultyDisk(), "other", 2), stores.packed(store.backend), 1)
    digest = store.view().digest()
    stores.defragment(store.backend)
    assert {digest} == {one.view().digest() for one in (store.backend, received, open_store(disk).backend)}

    def digest_of(*changes: tuple[bytes, bytes]) -> bytes:
        other = Store(Backend())
        for key, value in changes:
            if value:
                apply_put(other, pb.PutRequest(key=key, value=value))
            else:
                apply_delete(other, pb.DeleteRangeRequest(key=key))
        return other.view().digest()

    lasts = [(b"a", b"1"), (b"a", b"2"), (b"b", b"1"), (b"a", b""), (b"b", b""), (b"missing", b"")]
    assert len({digest_of((b"a", b"1"), (b"b", b"1"), last) for last in lasts}) == len(lasts)


@pytest.mark.parametrize("reader", [Backend.view, Packer])
@pytest.mark.parametrize("replaced", [False, True])
def test_a_removed_file_is_closed_after_its_last_reader(
    reader: Callable[[Backend], View | Packer], replaced: bool, tmp_path: Path
) -> None:
    """Without the garbage collector, which a member runs rarely."""
    unrelated = removed_but_open()
    with closing(open_backend(tmp_path)) as backend:
        store = Store(backend)
        put(store, b"abc")
        store.flush()
        records, stream = state(store)[0], stores.packed(backend)
        opened = reader(backend)
        gc.disable()
        try:
            if replaced:
                backend.remove()
            else:
                put(store, b"abd")
                compact(store, store.revision)
                reclaim(backend)
                store.flush()
            assert len(removed_but_open() - unrelated) == 1
            if isinstance(opened, View):
                assert list(opened.records()) == records
            else:
                assert opened.read(len(stream) - 1) == stream[:-1]
            opened.close()
            if not replaced:
                store.flush()
            assert removed_but_open() <= unrelated
        finally:
            gc.enable()


@pytest.mark.parametrize("key_bytes", [20, 500])
def test_the_quota_counts_each_key_once_and_the_same_after_a_restart(key_bytes: int) -> None:
    disk = FaultyDisk()
    store = new_store(disk)
    keys = [bytes([number]) * key_bytes for number in range(1, 11)]

    def counted_bytes() -> int:
        store.flush()
        assert open_store(disk).backend.size_in_use_bytes == store.backend.size_in_use_bytes
        return store.history.quota_bytes

    for key in keys * 10:
        apply_put(store, pb.PutRequest(key=key))
    assert 100 * key_bytes < counted_bytes() < 100 * (key_bytes + 45)
    apply_delete(store, EVERYTHING)
    assert 110 * key_bytes < counted_bytes() < 110 * (key_bytes + 45)
    apply_put(store, pb.PutRequest(key=b"last"))
    compact(store, store.revision)
    assert counted_bytes() < 50
