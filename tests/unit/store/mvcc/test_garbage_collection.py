"""Collections stop the event loop, so the number of tracked objects must not grow with the number of keys.

Guarantees: lease-expiry.
"""

import gc

import pytest

from raftkv.pb import rpc_pb2
from raftkv.store.engine import Backend
from raftkv.store.lease import LeaseStore
from raftkv.store.mvcc import Store
from tests.support.builders.store_steps import apply_delete, apply_put

KEYS = 5000


@pytest.mark.slow
def test_the_garbage_collector_tracks_no_keys_or_versions() -> None:
    """Live, updated and deleted keys, with a few versions each."""
    store = Store(Backend())
    gc.collect()
    before = len(gc.get_objects())
    for number in range(KEYS):
        for _ in range(1 + number % 4):
            apply_put(store, rpc_pb2.PutRequest(key=b"%05d" % number, value=b"v"))
    apply_delete(store, rpc_pb2.DeleteRangeRequest(key=b"0", range_end=b"03"))
    gc.collect()
    assert len(gc.get_objects()) - before < KEYS / 10


def test_the_garbage_collector_tracks_two_objects_per_lease() -> None:
    """The second is the dict of its keys."""
    store = Store(Backend())
    leases = LeaseStore(store)
    gc.collect()
    before = len(gc.get_objects())
    for lease_id in range(1, 1001):
        leases.grant(lease_id, 60)
        for number in range(10):
            store.leases.attach(lease_id, b"%d/%d" % (lease_id, number))
    gc.collect()
    assert len(gc.get_objects()) - before < 2100
    assert len(leases.keys_of(7)) == 10


def test_many_versions_of_one_key_are_readable_until_compacted() -> None:
    store = Store(Backend())
    for _ in range(100):
        apply_put(store, rpc_pb2.PutRequest(key=b"k", value=b"v"))
    last = store.revision
    at = [rpc_pb2.RangeRequest(key=b"k", revision=revision) for revision in (2, last - 3, last)]
    assert all(b"v" in b"".join(store.range(request)) for request in at)
    store.compact(last - 3)
    while store.compaction_step():
        continue
    assert store.counts.compacted == 95
    assert all(b"v" in b"".join(store.range(request)) for request in at[1:])
