"""Long chains keep every version while compactions cut them and rewrites join them."""

import random

import pytest

from raftkv.pb import rpc_pb2 as pb
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.attachments import AttachedKeys
from raftkv.store.mvcc.encoding import decode_kv
from raftkv.store.mvcc.writer import Writer
from tests.support.builders.store_steps import apply_delete, compact, compress
from tests.unit.store.engine.stores import new_store, open_store

KEYS = (b"a", b"b", b"c")
LEASE = -(1 << 62)


def write(stores: list[Store], rng: random.Random) -> None:
    """Make the same change in all stores. It rarely ends a chain."""
    key, value, chance = rng.choice(KEYS), rng.randbytes(rng.randrange(9)), rng.random()
    for store in stores:
        if chance < 0.03:
            apply_delete(store, pb.DeleteRangeRequest(key=key))
        else:
            store.leases.track({LEASE: AttachedKeys()})
            Writer(store).put(pb.PutRequest(key=key, lease=LEASE if chance > 0.98 else 0), value)
            store.commit()


def rewrite_all(backend: Backend) -> None:
    while rewrite := backend.begin_rewrite():
        rewrite.write()
        backend.end_rewrite(rewrite)


def check_columns(store: Store) -> None:
    for segment in store.history.segments:
        for row, number in enumerate(segment.number):
            assert segment.skip[row] < number, "a search would follow this link forever"
            if segment.size[row]:
                kv = decode_kv(segment.read(row))
                assert segment.fields(row) == (kv.key, kv.create_revision, kv.version, kv.lease)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_a_store_of_chains_reads_like_one_that_is_never_flushed(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    if seed >= 12:
        monkeypatch.setattr("raftkv.store.engine.compression.LONG_RECORDS", 0)
    rng, disk = random.Random(seed), FaultyDisk()
    store, plain = new_store(disk), Store(Backend())
    longest = 0
    for _ in range(16):
        for _ in range(rng.randrange(10, 30)):
            write([store, plain], rng)
        revision = min(store.revision, max(1, store.compacted_revision) + rng.randrange(1, 12))
        compact(store, revision)
        compact(plain, revision)
        store.flush()
        rewrite_all(store.backend)
        compress(store.backend)
        if rng.random() < 0.2:
            store.flush()
            store = open_store(disk)
        check_columns(store)
        for old in rng.choices(range(revision, store.revision + 1), k=20):
            request = pb.RangeRequest(key=b"a", range_end=b"d", revision=old, limit=rng.randrange(3))
            assert b"".join(store.range(request)) == b"".join(plain.range(request))
        assert list(store.view().records()) == list(plain.view().records())
        longest = max(longest, *(one.rows // len(one.chain_keys) for one in store.history.segments[:-1]))
    assert longest >= 5
