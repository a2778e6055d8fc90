"""The hash of the history depends on the changes, not on flushes, compactions or the layout on disk."""

from contextlib import closing
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.pb import rpc_pb2
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store, hash_as_etcd, hash_history
from tests.support.builders.store_steps import apply_delete, apply_put, compact, flush, open_backend


def fill(store: Store, *, flush_every: int) -> None:
    """Create sixty revisions of seven keys, including deletions and transactions with several changes."""
    for number in range(60):
        key = b"key%d" % (number % 7)
        if number % 11 == 10:
            apply_delete(store, rpc_pb2.DeleteRangeRequest(key=b"key", range_end=b"kez"))
        elif number % 5 == 4:
            puts = [rpc_pb2.RequestOp(request_put={"key": key + b"-%d" % n, "value": b"v"}) for n in range(3)]
            store.txn(rpc_pb2.TxnRequest(success=puts))
        else:
            apply_put(store, rpc_pb2.PutRequest(key=key, value=b"value" * (number * 97 % 2000)))
        if number % flush_every == flush_every - 1:
            flush(store)


def crc(store: Store, revision: int = 0) -> int:
    return hash_history(store.view(), revision).hash


@pytest.fixture
def stores(tmp_path: Path) -> list[Store]:
    """Three stores with the same changes, flushed at different times."""
    found = [Store(open_backend(str(tmp_path / str(every)))) for every in (7, 13, 1000)]
    for store, every in zip(found, (7, 13, 1000), strict=True):
        fill(store, flush_every=every)
    return found


def test_the_hash_does_not_depend_on_flushes(stores: list[Store]) -> None:
    for revision in (0, 2, 17, 40, stores[0].revision):
        assert len({crc(store, revision) for store in stores}) == 1, revision


def test_every_revision_has_its_own_hash(stores: list[Store]) -> None:
    store = stores[1]
    assert len({crc(store, revision) for revision in range(2, store.revision + 1)}) == store.revision - 1


def test_a_hash_of_an_old_revision_does_not_change(stores: list[Store]) -> None:
    for store in stores:
        before = crc(store, 30)
        apply_put(store, rpc_pb2.PutRequest(key=b"later", value=b"x"))
        assert crc(store, 30) == before


def test_the_hash_does_not_depend_on_the_number_of_compactions(stores: list[Store]) -> None:
    once, twice, reopened = stores
    compact(once, 40)
    compact(twice, 12)
    flush(twice)
    compact(twice, 40)
    compact(reopened, 25)
    flush(reopened)
    reopened = Store(open_backend(reopened.backend.files.directory))
    compact(reopened, 40)
    flush(reopened)
    for revision in (0, 40, 50):
        assert len({crc(store, revision) for store in (once, twice, reopened)}) == 1, revision


def test_records_of_a_flush_in_progress_are_hashed_once(stores: list[Store]) -> None:
    quiet, busy = stores[1], stores[2]
    frozen = busy.begin_flush()
    assert crc(busy) == crc(quiet)
    frozen.write()
    assert crc(busy) == crc(quiet)
    busy.backend.end_flush(frozen)
    assert crc(busy) == crc(quiet)


def test_the_store_can_change_while_a_hash_is_computed(stores: list[Store]) -> None:
    store = stores[2]
    expected = crc(store)
    view = store.view()
    flush(store)
    for _ in range(20):
        apply_put(store, rpc_pb2.PutRequest(key=b"key0", value=b"later"))
    compact(store, store.revision)
    flush(store)
    assert hash_history(view).hash == expected


def test_the_hash_depends_on_values(stores: list[Store]) -> None:
    one, other = stores[0], stores[1]
    apply_put(one, rpc_pb2.PutRequest(key=b"k", value=b"a"))
    apply_put(other, rpc_pb2.PutRequest(key=b"k", value=b"b"))
    assert crc(one) != crc(other)


def test_compacted_revisions_cannot_be_hashed(stores: list[Store]) -> None:
    store = stores[0]
    compact(store, 20)
    assert hash_history(store.view(), 20).compacted_revision == 20
    with pytest.raises(errors.Compacted):
        crc(store, 19)


def test_hash_kv_matches_etcd(tmp_path: Path) -> None:
    """The expected values are those of etcd 3.7.4 after the same requests."""
    store = Store(open_backend(str(tmp_path)))

    def found(revision: int = 0) -> tuple[int, int, int]:
        with closing(store.view()) as view:
            return hash_as_etcd(view, revision)

    def put(key: bytes, value: bytes) -> None:
        apply_put(store, rpc_pb2.PutRequest(key=key, value=value))

    put(b"k", b"v")
    assert found() == (3658645045, 2, -1)
    put(b"gone", b"1")
    put(b"k", b"w")
    put(b"still", b"x")
    apply_delete(store, rpc_pb2.DeleteRangeRequest(key=b"gone"))
    put(b"k", b"new")
    assert (found(), found(5)) == ((3570287884, 7, -1), (3790886205, 5, -1))
    compact(store, 5)
    assert (found(), found(6)) == ((2513703948, 7, 5), (349809572, 6, 5))
    with pytest.raises(errors.Compacted):
        found(4)
    for key in (b"k", b"still"):
        apply_delete(store, rpc_pb2.DeleteRangeRequest(key=key))
    assert found() == (1084182200, 9, 5)


def test_hash_kv_omits_a_put_that_the_compacted_revision_deletes() -> None:
    """The expected values are those of etcd 3.7.4."""
    store = Store(Backend())
    apply_put(store, rpc_pb2.PutRequest(key=b"a", value=b"1"))
    request = rpc_pb2.TxnRequest()
    request.success.add(request_put={"key": b"k", "value": b"2"})
    request.success.add(request_delete_range={"key": b"j", "range_end": b"\0"})
    store.txn(request)
    assert hash_as_etcd(store.view()) == (343958129, 3, -1)
    compact(store, 3)
    assert hash_as_etcd(store.view()) == (2587454935, 3, 3)
