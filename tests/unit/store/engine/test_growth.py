"""No cost of the store grows with the product of two sizes."""

from collections.abc import Callable, Iterable

import pytest

from raftkv.pb import rpc_pb2 as pb
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.store.engine import history
from raftkv.store.mvcc import Store
from tests.support.builders.store_steps import apply_delete, apply_put, compact
from tests.support.steps import assert_grows_with_sum, count_steps
from tests.unit.store.engine.stores import new_store

pytestmark = pytest.mark.plain_python("counts the lines that are executed")


def put_all(store: Store, keys: Iterable[bytes]) -> None:
    for count, key in enumerate(keys):
        apply_put(store, pb.PutRequest(key=key))
        if count % 256 == 0:
            store.flush()
    store.flush()


def numbered(prefix: bytes, count: int) -> list[bytes]:
    return [b"%b%06d" % (prefix, number) for number in range(count)]


def old_range_behind_other_keys(store: Store, size: int) -> Callable[[], object]:
    put_all(store, numbered(b"a", 10) + numbered(b"q", size))
    return lambda: store.range(pb.RangeRequest(key=b"a", range_end=b"b", revision=11))


def recent_page_of_a_large_range(store: Store, size: int) -> Callable[[], object]:
    put_all(store, numbered(b"a", size))
    return lambda: store.range(pb.RangeRequest(key=b"a", range_end=b"b", revision=size - 50, limit=10))


def range_behind_tombstones(store: Store, size: int) -> Callable[[], object]:
    put_all(store, numbered(b"a", size) + numbered(b"b", 1))
    apply_delete(store, pb.DeleteRangeRequest(key=b"a", range_end=b"b"))
    return lambda: store.range(pb.RangeRequest(key=b"a", range_end=b"c"))


def compaction_beside_other_keys(store: Store, size: int) -> Callable[[], object]:
    put_all(store, numbered(b"a", size))
    compact(store, store.revision)

    def update_and_compact() -> None:
        apply_put(store, pb.PutRequest(key=b"a"))
        compact(store, store.revision)

    return update_and_compact


@pytest.mark.slow
@pytest.mark.parametrize(
    "prepare",
    [old_range_behind_other_keys, recent_page_of_a_large_range, range_behind_tombstones, compaction_beside_other_keys],
)
def test_a_small_call_does_not_pay_for_a_large_store(prepare: Callable[[Store, int], Callable[[], object]]) -> None:
    def cost(calls: int, size: int) -> int:
        call = prepare(new_store(FaultyDisk()), size)
        return sum(count_steps(call) for _ in range(calls))

    assert_grows_with_sum(cost, 2, 1024)


@pytest.mark.slow
@pytest.mark.parametrize("segment_records", [16, 1000])
def test_an_old_version_among_many_is_found_in_few_hops(segment_records: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "SEGMENT_RECORDS", segment_records)
    store = new_store(FaultyDisk())
    put_all(store, [b"k"] * 10_000)
    for position in range(1, store.position, 7):
        number, cost = store.version_at(b"k", position)
        assert number == position - 1
        assert cost < 200
