"""Written bbolt files: every key can be read, and every page is used exactly once."""

import random
import tracemalloc
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.backup.snapshot.bbolt import encode, measure, pages
from raftkv.backup.snapshot.bbolt.database import Database
from raftkv.backup.snapshot.bbolt.writer import PAGE_BYTES
from tests.support.builders.etcd_files import write_buckets

type Buckets = dict[bytes, list[tuple[bytes, bytes]]]


def random_buckets(rng: random.Random) -> Buckets:
    """Return buckets of all sizes. Their keys and values take from a few bytes to several pages."""
    key_bytes = rng.choice([3, 20, 1500, 6000])

    def items(count: int) -> list[tuple[bytes, bytes]]:
        keys = sorted({rng.randbytes(rng.randrange(1, key_bytes)) for _ in range(count)})
        return [(key, rng.randbytes(rng.choice([0, 10, 2000, rng.randrange(50_000)]))) for key in keys]

    return {name: items(rng.choice([0, 1, 2, 3, 30, 700])) for name in (b"a", b"b", b"c" * 3000)}


def used_pages(database: Database, root: int) -> Iterator[int]:
    """Yield the pages of a tree and of its buckets, each as often as it is referenced."""
    waiting = [root]
    while waiting:
        page_id = waiting.pop()
        kind, count, page = database.page(page_id)
        yield from range(page_id, page_id + len(page) // PAGE_BYTES)
        if kind == pages.BRANCH:
            # bbolt never leaves a branch page with a single child.
            assert count >= 2
            waiting += [child for _, child in pages.branch(page, count, "")]
        else:
            buckets = [value for is_bucket, _, value in pages.leaf(page, count, "") if is_bucket]
            waiting += [pages.BUCKET_HEADER.unpack(value)[0] for value in buckets]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_every_key_can_be_read_and_every_page_is_used_once(seed: int, tmp_path: Path) -> None:
    buckets = random_buckets(random.Random(seed))
    write_buckets(tmp_path / "db", buckets)
    with Database(str(tmp_path / "db")) as database:
        assert {name: list(bucket.items()) for name, bucket in database.root.buckets()} == buckets
        assert database.size_bytes == (tmp_path / "db").stat().st_size
        meta = pages.decode_meta((tmp_path / "db").read_bytes()[:PAGE_BYTES])
        assert meta is not None
        # Pages 0 to 2 are the meta pages and the free list.
        assert sorted(used_pages(database, meta.root)) == [*range(3, meta.high_water)]


def test_values_of_a_few_kilobytes_need_little_padding(tmp_path: Path) -> None:
    write_buckets(tmp_path / "db", {b"key": ((b"%08d" % number, bytes(4200)) for number in range(1000))})
    assert (tmp_path / "db").stat().st_size < 1.15 * 1000 * 4200


@pytest.mark.slow
def test_writing_takes_the_memory_of_a_few_pages() -> None:
    def buckets() -> Iterator[tuple[bytes, Iterator[tuple[bytes, bytes]]]]:
        yield b"key", ((b"%08d" % number, b"v" * 100) for number in range(100_000))

    tracemalloc.start()
    size = sum(map(len, encode(buckets(), measure(buckets()))))
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 50 * PAGE_BYTES < size // 50


@pytest.mark.parametrize("keys", [[b"b", b"a"], [b"a", b"a"], [b""]])
def test_keys_out_of_order_are_refused(keys: list[bytes]) -> None:
    with pytest.raises(ValueError, match="comes after"):
        measure([(b"bucket", [(key, b"") for key in keys])])
    with pytest.raises(ValueError, match="comes after"):
        measure([(name, []) for name in keys])


def test_the_layout_of_other_buckets_is_refused() -> None:
    with pytest.raises(ValueError, match="the buckets have"):
        list(encode([(b"key", [(b"a", bytes(5000))])], measure([(b"key", [(b"a", b"")])])))
