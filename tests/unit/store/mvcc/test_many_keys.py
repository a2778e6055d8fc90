"""Reads of many keys share system calls, and return the same bytes as reading each version by itself."""

import errno
import hashlib
import random
import struct
from collections.abc import Callable

import pytest

from raftkv.load.tasks import BATCH_ITEMS, LARGE, finish, reserved_bytes
from raftkv.pb import kv_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.checksum import crc32c
from raftkv.protocol.chunked import ChunkedMessage
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.store.engine import StoreDamaged
from raftkv.store.mvcc import Events, Store, hash_as_etcd, ranges, txn
from raftkv.store.mvcc.encoding import decode_kv
from raftkv.system.resources import UNLIMITED
from tests.support.builders.store_steps import apply_delete, apply_put, compact, compress, open_backend, reclaim
from tests.support.faults.recording_disk import RecordingDisk

ALL = {"key": b"\0", "range_end": b"\0"}
KEYS = 700
FIELDS = {"KEY": "key", "VERSION": "version", "CREATE": "create_revision", "MOD": "mod_revision", "VALUE": "value"}


def random_store(seed: int) -> Store:
    """Return a store with files and unflushed records, deletions, dead and removed records, and a few large values."""
    rng, disk = random.Random(seed), FaultyDisk(seed)
    disk.cold = (0.0, 0.3, 1.0)[seed % 3]
    store = Store(open_backend("store", disk))
    for step in range(1, 3 * KEYS):
        key = b"%04d" % rng.randrange(KEYS)
        if rng.random() < 0.1:
            apply_delete(store, pb.DeleteRangeRequest(key=key))
        else:
            size = rng.choice((5000, 70_000)) if rng.random() < 0.01 else rng.choice((0, 1, 1, 30, 200))
            apply_put(store, pb.PutRequest(key=key, value=rng.randbytes(size)))
        if not step % 600:
            store.flush()
        if step == 1300 and seed % 2:
            compact(store, store.revision - 200)
            reclaim(store.backend)
            compress(store.backend)
    return store


def version(store: Store, number: int) -> kv_pb2.KeyValue:
    segment, row = store.history.find(number)
    return decode_kv(segment.read(row))


def current(store: Store) -> list[kv_pb2.KeyValue]:
    return [version(store, number) for key in range(KEYS) if (number := store.newest(b"%04d" % key))]


def all_events(store: Store, *, previous: bool = False) -> list[bytes]:
    first = store.history.first_at(store.compacted_revision)
    return finish(Events(store, first, UNLIMITED).encode(range(first, store.position), previous))


def all_differ(store: Store, value: bytes) -> bool:
    compare = pb.Compare(**ALL, target="VALUE", result="NOT_EQUAL", value=value)
    return pb.TxnResponse.FromString(store.txn(pb.TxnRequest(compare=[compare]))).succeeded


@pytest.mark.parametrize("seed", range(6))
def test_ranges_and_compares(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (ranges, txn):
        monkeypatch.setattr(module, "WINDOW_VERSIONS", (100, 10_000)[seed // 3])
    rng, store = random.Random(seed), random_store(seed)
    kvs = current(store)
    for target, field in FIELDS.items():
        for order in ("ASCEND", "DESCEND"):
            limit = rng.choice((0, 0, 1, 40, 400))
            ordered = sorted(kvs, key=lambda kv: getattr(kv, field), reverse=order == "DESCEND")
            expected = pb.RangeResponse(kvs=ordered[: limit or None], more=limit > 0, count=len(kvs))
            request = pb.RangeRequest(**ALL, sort_target=target, sort_order=order, limit=limit)
            assert b"".join(store.range(request)) == expected.SerializeToString()
            request.keys_only = True
            for kv in expected.kvs:
                kv.ClearField("value")
            assert b"".join(store.range(request)) == expected.SerializeToString()
    assert all_differ(store, b"missing")
    assert not any(all_differ(store, kv.value) for kv in (kvs[0], *rng.sample(kvs, 5), kvs[-1]))
    deleted = pb.DeleteRangeResponse(deleted=len(kvs), prev_kvs=kvs)
    assert apply_delete(store, pb.DeleteRangeRequest(**ALL, prev_kv=True)) == deleted.SerializeToString()


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("previous", [False, True])
def test_events(seed: int, previous: bool) -> None:
    store, expected = random_store(seed), pb.WatchResponse()
    for number in range(store.history.first_at(store.compacted_revision), store.position):
        segment, row = store.history.find(number)
        before = version(store, segment.previous[row]) if previous and segment.previous[row] > 0 else None
        if segment.size[row]:
            expected.events.add(kv=version(store, number), prev_kv=before)
        else:
            deleted = kv_pb2.KeyValue(key=segment.keys[row], mod_revision=segment.mod_revision[row])
            expected.events.add(type="DELETE", kv=deleted, prev_kv=before)
    assert b"".join(all_events(store, previous=previous)) == expected.SerializeToString()


@pytest.mark.parametrize("seed", range(4))
def test_hash(seed: int) -> None:
    store, expected = random_store(seed), crc32c(b"key")
    for segment in store.history.segments:
        for row, number in enumerate(segment.number):
            key, revision = segment.keys[row], segment.mod_revision[row]
            if revision > store.compacted_revision or store.newest(key) == number:
                kv = version(store, number) if segment.size[row] else kv_pb2.KeyValue(key=key)
                etcd_key = struct.pack(">QcQ", revision, b"_", 0) + (b"" if segment.size[row] else b"t")
                expected = crc32c(etcd_key + kv.SerializeToString(), expected)
    assert hash_as_etcd(store.view()).crc == expected


@pytest.mark.parametrize("seed", range(2))
def test_digest(seed: int) -> None:
    """Members of different versions compare it."""
    store, hashes = random_store(seed), b""
    end = store.revision - 10
    for name in ("mod_revision", "sub_revision", "size", "checksum"):
        fields = [
            getattr(segment, name)[row]
            for segment in store.history.segments
            for row in range(segment.rows)
            if not segment.is_dead(row) and segment.mod_revision[row] < end
        ]
        hashes += hashlib.sha256(struct.pack(f"<{len(fields)}Q", *fields)).digest()
    assert store.view().digest(end) == hashlib.sha256(hashes).digest()


READERS: dict[str, Callable[[Store], object]] = {
    "range": lambda store: store.range(pb.RangeRequest(**ALL)),
    "by revision": lambda store: store.range(pb.RangeRequest(**ALL, sort_target="MOD", sort_order="DESCEND")),
    "by value": lambda store: store.range(pb.RangeRequest(**ALL, sort_target="VALUE", sort_order="ASCEND")),
    "compare": lambda store: all_differ(store, b"missing"),
    "events": all_events,
    "hash": lambda store: hash_as_etcd(store.view()),
}


def shuffled_store(disk: FaultyDisk) -> Store:
    store = Store(open_backend("store", disk))
    for key in random.Random(0).sample(range(KEYS), KEYS):
        apply_put(store, pb.PutRequest(key=b"%04d" % key, value=b"value %04d" % key))
    store.flush()
    return store


def damage(store: Store, value: bytes) -> None:
    file = store.history.segments[0].file
    assert file is not None
    file.file.write(file.file.read(0, file.values_bytes).index(value), b"X")


@pytest.mark.parametrize("name", READERS)
def test_each_value_is_read_once_and_with_its_neighbours(name: str) -> None:
    disk = RecordingDisk()
    store = shuffled_store(disk)
    READERS[name](store)
    assert sum(disk.read_sizes) == store.history.segments[0].values_bytes
    assert len(disk.read_sizes) <= KEYS // BATCH_ITEMS + 1


def test_previous_values_are_read_with_their_neighbours() -> None:
    disk = RecordingDisk()
    store = shuffled_store(disk)
    for key in range(KEYS):
        apply_put(store, pb.PutRequest(key=b"%04d" % key))
    store.flush()
    all_events(store, previous=True)
    assert len(disk.read_sizes) <= 2 * (3 * KEYS // BATCH_ITEMS)


@pytest.mark.parametrize("limit", [0, 20])
def test_memory_is_reserved_for_large_values_that_displace_small_ones(limit: int) -> None:
    store = shuffled_store(FaultyDisk())
    for key in range(20):
        apply_put(store, pb.PutRequest(key=b"large %d" % key, value=b"z" * 500_000))
    request = pb.RangeRequest(**ALL, sort_target="VALUE", sort_order="DESCEND", limit=limit)
    steps = [step for step in store.read_range(request, ChunkedMessage()) if isinstance(step, int)]
    assert sum(reserved_bytes(step) for step in steps if step < LARGE) >= 20 * 500_000


@pytest.mark.parametrize("name", READERS)
@pytest.mark.parametrize("cold", [0.0, 1.0])
def test_damage_among_neighbours_is_reported_with_its_key(name: str, cold: float) -> None:
    disk = FaultyDisk()
    disk.cold = cold
    store = shuffled_store(disk)
    damage(store, b"value 0123")
    with pytest.raises(StoreDamaged, match=r"fails a checksum .* of key '0123'"):
        READERS[name](store)
    assert store.backend.damage is not None


def test_damage_between_the_wanted_values_does_not_matter() -> None:
    store = shuffled_store(FaultyDisk())
    request = pb.RangeRequest(key=b"0124", range_end=b"\0")
    expected = store.range(request)
    damage(store, b"value 0123")
    assert store.range(request) == expected
    assert store.backend.damage is None


@pytest.mark.parametrize("name", READERS)
def test_values_are_read_singly_if_their_common_read_fails(name: str) -> None:
    """The disk may fail only between them."""

    def fail_large_reads(_operation: str) -> None:
        if disk.read_sizes[-1] > 100:
            raise OSError(errno.EIO, "bad sector")

    disk = RecordingDisk()
    store = shuffled_store(disk)
    expected = READERS[name](store)
    disk.before = fail_large_reads
    assert READERS[name](store) == expected
    assert store.backend.damage is None
