"""A flush writes only what has changed, and the delta files stay few, small and intact."""

import errno
import random
import tracemalloc
from collections.abc import Callable
from contextlib import suppress
from itertools import count

import pytest

from raftkv.pb import rpc_pb2 as pb
from raftkv.simulation.world.disk import FaultyDisk, FaultyFile, PowerCut
from raftkv.store.engine import AUTH, LEASES, MANIFEST, META, Backend, StoreDamaged, Unpacker, deltas, history, manifest
from raftkv.store.engine.files import RESTORE_REMEDY
from raftkv.store.mvcc import Store
from tests.support.builders.store_steps import apply_put, compact, reclaim
from tests.support.faults.recording_disk import RecordingDisk
from tests.unit.store.engine import stores
from tests.unit.store.engine.stores import DIRECTORY, files, new_store, open_store, put, state, unused_files

PAGE_BYTES = 4096


class CountingDisk(FaultyDisk):
    """Counts the pages of the files that are created. The store writes each of them once."""

    pages = 0

    def create(self, path: str, size: int) -> FaultyFile:
        self.pages += -(-size // PAGE_BYTES)
        return super().create(path, size)


def grant(store: Store, leases: range) -> None:
    for lease in leases:
        store.backend.put(LEASES, lease.to_bytes(8, "big"), bytes(24))


def revoke(store: Store, leases: range) -> None:
    for lease in leases:
        store.backend.delete(LEASES, lease.to_bytes(8, "big"))


def delta_files(disk: FaultyDisk) -> dict[str, bytes]:
    return {path: image for path, image in files(disk).items() if path.endswith(".delta")}


def many_leases(store: Store) -> None:
    grant(store, range(100_000))


def many_users(store: Store) -> None:
    for number in range(10_000):
        store.backend.put(AUTH, b"user/%d" % number, bytes(100))


def many_dead_records(store: Store) -> None:
    for step in (1, 1000):
        for key in range(0, 40_000, step):
            apply_put(store, pb.PutRequest(key=b"%d" % key))
    compact(store, store.revision)


def many_segments(store: Store) -> None:
    for _ in range(400):
        put(store, b"k")
        store.history.seal()


@pytest.mark.slow
@pytest.mark.parametrize("fill", [many_leases, many_users, many_dead_records, many_segments])
def test_a_flush_of_one_put_writes_two_pages_beside(fill: Callable[[Store], None]) -> None:
    disk = CountingDisk()
    store = new_store(disk)
    fill(store)
    store.flush()
    disk.pages = 0
    for _ in range(20):
        put(store, b"k")
        store.flush()
    assert disk.pages == 2 * 20


@pytest.mark.slow
def test_leases_that_come_and_go_cost_little_with_all_merges() -> None:
    """One flush of all leases would write 88 pages. etcd writes at least five for any commit."""
    disk, leases, step = CountingDisk(), 10_000, 16
    store = new_store(disk)
    grant(store, range(leases))
    store.flush()
    disk.pages, oldest = 0, set(delta_files(disk))
    for first in range(0, leases, step):
        revoke(store, range(first, first + step))
        grant(store, range(leases + first, leases + first + step))
        store.flush()
        assert len(store.backend.deltas.parts) <= 20
    assert not oldest & set(delta_files(disk))
    assert disk.pages < 2.5 * leases / step


@pytest.mark.slow
def test_the_event_loop_copies_no_table_for_a_flush() -> None:
    store = new_store(FaultyDisk())
    grant(store, range(20_000))
    store.flush()
    grant(store, range(20_000, 20_010))

    def peak_bytes(work: Callable[[], object]) -> int:
        tracemalloc.start()
        try:
            work()
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    begun = []
    assert peak_bytes(lambda: begun.append(store.begin_flush())) < 20_000
    assert peak_bytes(begun[0].write) < 100_000
    assert peak_bytes(lambda: store.backend.end_flush(begun[0])) < 20_000


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_random_changes_survive_restarts_and_transfers(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deltas, "INLINE_BYTES", (0, 60, 300)[seed % 3])
    monkeypatch.setattr(manifest, "_STEP_ITEMS", 5)
    monkeypatch.setattr(history, "SEGMENT_RECORDS", 3)
    rng, disk, most = random.Random(seed), FaultyDisk(seed), 0
    store = new_store(disk)
    for _ in range(100):
        for _ in range(rng.choice((0, 1, 3, 40))):
            table, key = rng.choice((LEASES, AUTH, META)), b"%d" % rng.randrange(50)
            if rng.random() < 0.4:
                store.backend.delete(table, key)
            else:
                store.backend.put(table, key, rng.randbytes(rng.randrange(30)))
        put(store, bytes(rng.choices(b"abcdefgh", k=rng.randrange(5))))
        if rng.random() < 0.2 and store.revision > store.compacted_revision:
            compact(store, store.revision)
        store.flush()
        if rng.random() < 0.3:
            reclaim(store.backend)
        expected, sizes = state(store), [len(part.data) for part in store.backend.deltas.parts]
        assert all(deltas.MERGE_RATIO * size > sum(sizes[at + 1 :]) for at, size in enumerate(sizes))
        assert not unused_files(disk, store.backend)
        most = max(most, len(sizes))
        if rng.random() < 0.2:
            stream, disk = stores.packed(store.backend), FaultyDisk(seed)
            store = Store(stores.unpack(Unpacker(disk, DIRECTORY, 2), stream))
            store.backend.tidy()
        elif rng.random() < 0.3:
            disk.crash()
            store = open_store(disk)
        assert state(store) == state(Store(Backend(DIRECTORY, disk))) == expected
    assert most >= 2


def test_the_space_of_revoked_leases_is_counted_and_returns() -> None:
    disk = FaultyDisk()
    store = new_store(disk)
    backend = store.backend
    grant(store, range(1000))
    assert backend.pending_bytes == 32 * 1000
    store.flush()
    revoke(store, range(300))
    store.flush()
    assert backend.size_bytes - backend.size_in_use_bytes == pytest.approx(300 * 36, rel=0.1)
    backend.defragment_manifest()
    store.flush()
    assert backend.size_bytes == backend.size_in_use_bytes
    for first in range(300, 1000, 50):
        revoke(store, range(first, first + 50))
        store.flush()
        assert sum(map(len, delta_files(disk).values())) <= 2.5 * backend.size_in_use_bytes
    assert list(files(disk)) == [f"{DIRECTORY}/{MANIFEST}"]


def with_two_deltas(disk: FaultyDisk) -> Store:
    store = new_store(disk)
    for leases in (range(300), range(300, 400)):
        grant(store, leases)
        store.flush()
    assert len(delta_files(disk)) == 2
    return store


@pytest.mark.parametrize("place", [0, 1])
@pytest.mark.parametrize("lost", [False, True])
def test_a_damaged_delta_is_refused_at_a_start_but_a_running_store_sends_and_replaces_it(
    place: int, lost: bool
) -> None:
    disk = FaultyDisk()
    store = with_two_deltas(disk)
    path, expected, stream = sorted(delta_files(disk))[place], state(store), stores.packed(store.backend)
    if lost:
        disk.remove(path)
    else:
        disk.flip(path, 100, 0)
    with pytest.raises(StoreDamaged, match=path) as error:
        open_store(disk)
    assert error.value.sole_remedy == RESTORE_REMEDY
    assert stores.packed(store.backend) == stream
    store.backend.renew_manifest()
    store.flush()
    assert not unused_files(disk, store.backend)
    assert state(open_store(disk)) == expected


def test_a_scrub_does_not_write_intact_deltas_again() -> None:
    disk = FaultyDisk()
    store = with_two_deltas(disk)
    before = delta_files(disk)
    store.backend.renew_manifest()
    store.flush()
    assert delta_files(disk) == before


def test_a_repeated_flush_does_not_overwrite_a_delta_that_its_first_attempt_has_committed() -> None:
    for after in count():
        disk = RecordingDisk(after)
        store = with_two_deltas(disk)
        grant(store, range(400, 1000))
        flush, expected = store.begin_flush(), state(store)
        disk.fail("sync_directory", errno.ENOSPC, after=1)
        with pytest.raises(OSError, match="No space"):
            flush.write()
        disk.sync_directory(DIRECTORY)
        disk.cut_power(after=after)
        with suppress(PowerCut):
            flush.write()
        disk.crash()
        assert state(open_store(disk)) == expected
        if flush.committed:
            break
