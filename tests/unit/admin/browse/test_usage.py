"""The sums of `raftctl du`.

Guarantees: complete-reads.
"""

import tracemalloc
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.admin.browse.usage import BATCH_BYTES, Tally, Usage, add_history, scan
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse

KEYS = st.text("ab/", min_size=1, max_size=6).map(str.encode)


def tallied(sizes: dict[bytes, int], prefix: bytes = b"", depth: int = 2, top: int = 20) -> Usage:
    tally = Tally(prefix, depth, top)
    for key in sorted(sizes):
        if key.startswith(prefix):
            tally.add(key, sizes[key])
    return tally.result()


def test_levels_end_with_slashes_and_the_largest_come_first() -> None:
    total = tallied({b"/r/a/1": 1, b"/r/a/2": 2, b"/r/b/x/1": 9, b"/r/c": 1, b"/r/d": 5, b"top": 4}, top=3)
    assert [(one.prefix, one.keys, one.size) for one in total.children] == [(b"/r/", 5, 18), (b"top", 1, 4)]
    inner = total.children[0]
    assert [(one.prefix, one.size, one.children) for one in inner.children] == [
        (b"/r/b/", 9, []),
        (b"/r/d", 5, []),
        (b"/r/a/", 3, []),
    ]
    assert (inner.omitted, inner.rest().keys, inner.rest().size) == (1, 1, 1)


@pytest.mark.slow
@given(st.dictionaries(KEYS, st.integers(1, 99)), st.sampled_from([b"", b"/", b"a", b"a/"]), st.integers(1, 3))
def test_every_entry_has_the_sums_of_its_keys(sizes: dict[bytes, int], prefix: bytes, top: int) -> None:
    def check(usage: Usage, everything: Usage, *, folder: bool) -> None:
        inside = [
            size for key, size in sizes.items() if key == usage.prefix or (folder and key.startswith(usage.prefix))
        ]
        assert (usage.keys, usage.size) == (len(inside), sum(inside))
        assert [one.size for one in usage.children] == [one.size for one in everything.children[:top]]
        assert len(usage.children) + usage.omitted == len(everything.children)
        for child in usage.children:
            (same,) = [one for one in everything.children if one.prefix == child.prefix]
            check(child, same, folder=child.prefix.endswith(b"/") and child.prefix != b"/")

    check(tallied(sizes, prefix, 3, top), tallied(sizes, prefix, 3, 1000), folder=True)


@pytest.mark.slow
def test_memory_does_not_grow_with_the_keys() -> None:
    tally = Tally(b"")
    tracemalloc.start()
    try:
        for number in range(20_000):
            tally.add(b"%03d/%05d" % (number // 100, number), number)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 500_000
    assert tally.result().keys == 20_000


def test_earlier_versions_and_deleted_keys_are_history() -> None:
    tally = Tally(b"a")
    add_history(tally, [(2, b"a1", 10), (3, b"a2", 20), (4, b"a1", 0), (5, b"a2", None), (6, b"b", 99)])
    total = tally.result()
    assert (tally.revision, total.keys, total.size, total.history) == (6, 1, 2, 12 + 22 + 2)


class Store:
    """Answers ranges like a cluster whose revision rises with every request."""

    def __init__(self, values: dict[bytes, bytes]) -> None:
        self.values = values
        self.revisions: list[int] = []
        self.largest = 0

    async def call(self, _: Any, request: RangeRequest) -> RangeResponse:
        self.revisions.append(request.revision)
        keys = [key for key in self.values if request.key <= key < request.range_end]
        listed = keys[: request.limit or None]
        kvs = [{"key": key, "value": b"" if request.keys_only else self.values[key]} for key in listed]
        header = {"revision": 6 + len(self.revisions)}
        response = RangeResponse(header=header, kvs=kvs, count=len(keys), more=listed != keys)
        self.largest = max(self.largest, response.ByteSize())
        return response


async def test_a_cluster_is_read_in_small_parts_at_one_revision() -> None:
    store, tally = Store(dict.fromkeys((b"k%03d" % number for number in range(150)), bytes(200_000))), Tally(b"k")
    assert [progress async for progress in scan(store, tally)][-1] == (150, 150)
    assert (tally.result().size, tally.revision) == (150 * 200_004, 7)
    assert set(store.revisions[1:]) == {7}
    assert store.largest <= BATCH_BYTES
