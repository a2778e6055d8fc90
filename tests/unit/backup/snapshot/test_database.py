"""Reading bbolt files. Damaged ones are refused."""

import struct
from collections.abc import Callable
from pathlib import Path

import pytest

from raftkv.backup.snapshot.bbolt import DamagedFile
from raftkv.backup.snapshot.bbolt.database import Database
from tests.support.builders.bbolt_writer import PAGE, Builder, branch, bucket, inline_bucket, leaf, meta

ITEMS = [(b"key%04d" % number, b"v" * (number % 50)) for number in range(95)]


def read(path: Path, data: bytes, name: bytes = b"b") -> list[tuple[bytes, bytes]]:
    path.write_bytes(data)
    with Database(str(path)) as database:
        return list(dict(database.root.buckets())[name].items())


def intact_file(page_bytes: int = PAGE) -> bytes:
    builder = Builder(page_bytes)
    return builder.file(builder.leaf([(1, b"b", builder.bucket(ITEMS))]))


@pytest.mark.parametrize("page_bytes", [1024, 4096, 65536])
def test_all_items_of_a_bucket_are_read(tmp_path: Path, page_bytes: int) -> None:
    assert read(tmp_path / "db", intact_file(page_bytes)) == ITEMS


def test_inline_and_nested_buckets_are_read(tmp_path: Path) -> None:
    builder = Builder()
    inner = builder.leaf(
        [(0, b"plain", b"1"), (1, b"within", inline_bucket(ITEMS[:3])), (1, b"zero", inline_bucket([]))]
    )
    path = tmp_path / "db"
    path.write_bytes(builder.file(builder.leaf([(1, b"outer", bucket(inner))])))
    with Database(str(path)) as database:
        ((name, outer),) = database.root.buckets()
        assert name == b"outer"
        assert list(outer.items()) == [(b"plain", b"1")]
        assert [(name, list(nested.items())) for name, nested in outer.buckets()] == [
            (b"within", ITEMS[:3]),
            (b"zero", []),
        ]


def test_values_larger_than_a_page_are_read(tmp_path: Path) -> None:
    items = [(b"a", b"x" * 100_000), (b"b", b""), (b"c", b"y" * PAGE)]
    builder = Builder()
    assert read(tmp_path / "db", builder.file(builder.leaf([(1, b"b", builder.bucket(items))]))) == items


def test_the_newer_valid_meta_page_is_used(tmp_path: Path) -> None:
    builder = Builder()
    old = builder.leaf([(1, b"b", builder.bucket([(b"age", b"old")]))])
    new = builder.leaf([(1, b"b", builder.bucket([(b"age", b"new")]))])
    rest = builder.file(new)[2 * PAGE :]
    end = builder.next_page

    def read_with(first: bytes, second: bytes) -> list[tuple[bytes, bytes]]:
        return read(tmp_path / "db", first + second + rest)

    assert read_with(meta(8, new, end), meta(7, old, end)) == [(b"age", b"new")]
    assert read_with(meta(8, old, end), meta(9, new, end)) == [(b"age", b"new")]
    torn = bytearray(meta(9, new, end))
    torn[16 + 48] ^= 1
    assert read_with(meta(8, old, end), bytes(torn)) == [(b"age", b"old")]
    assert read_with(bytes(torn), meta(8, old, end)) == [(b"age", b"old")]
    with pytest.raises(DamagedFile, match="neither meta page is valid"):
        read_with(bytes(torn), bytes(torn))


def test_the_second_meta_page_is_found_without_the_first(tmp_path: Path) -> None:
    for page_bytes in (512, 4096, 1 << 16):
        data = intact_file(page_bytes)
        assert read(tmp_path / "db", bytes(page_bytes) + data[page_bytes:]) == ITEMS


def patched(data: bytes, offset: int, form: str, *values: int) -> bytes:
    """Return the file with some numbers replaced."""
    return data[:offset] + struct.pack(form, *values) + data[offset + struct.calcsize(form) :]


def one_leaf(count: int = 3) -> tuple[bytes, int]:
    """Return a file whose bucket has a single page, and the offset of that page."""
    builder = Builder()
    page_id = builder.next_page
    return builder.file(builder.leaf([(1, b"b", builder.bucket(ITEMS[:count]))])), page_id * PAGE


REFUSED: dict[str, tuple[Callable[[bytes, int], bytes], str]] = {
    "another page ID": (lambda data, at: patched(data, at, "<Q", 9), "its header says page 9"),
    "meta page": (lambda data, at: patched(data, at + 8, "<H", 4), "has flags 0x4"),
    "free list": (lambda data, at: patched(data, at + 8, "<H", 0x10), "has flags 0x10"),
    "too many elements": (lambda data, at: patched(data, at + 10, "<H", 0xFFFF), "too small"),
    "more elements than data": (lambda data, at: patched(data, at + 10, "<H", 200), "invalid bounds"),
    "overflow beyond the file": (lambda data, at: patched(data, at + 12, "<I", 0xFFFFFFFF), "beyond the end"),
    "unknown kind of element": (lambda data, at: patched(data, at + 16, "<I", 6), "unknown kind"),
    "element after the page": (lambda data, at: patched(data, at + 20, "<I", 0xFFFFFFFF), "invalid bounds"),
    "element within the header": (lambda data, at: patched(data, at + 20, "<I", 0), "invalid bounds"),
    "key longer than the page": (lambda data, at: patched(data, at + 24, "<I", 0xFFFFFFF0), "invalid bounds"),
    "value longer than the page": (lambda data, at: patched(data, at + 28, "<I", 4090), "invalid bounds"),
    "keys out of order": (lambda data, at: data[: at + 64] + b"z" + data[at + 65 :], "out of order"),
    "truncated file": (lambda data, at: data[:-1], "truncated"),
    "empty file": (lambda data, at: b"", "neither meta page"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_damaged_files_are_refused(tmp_path: Path, name: str) -> None:
    damage, words = REFUSED[name]
    data, at = one_leaf()
    assert read(tmp_path / "db", data) == ITEMS[:3]
    with pytest.raises(DamagedFile, match=words):
        read(tmp_path / "db", damage(data, at))


def file_with_root(make: Callable[[Builder], int]) -> bytes:
    """Return a file with a bucket whose root is the page that `make` returns."""
    builder = Builder()
    root = make(builder)
    return builder.file(builder.leaf([(1, b"b", bucket(root))]))


INVALID_ROOTS: dict[str, tuple[Callable[[Builder], int], str]] = {
    "a branch that is its own child": (lambda builder: builder.branch([(b"a", builder.next_page)]), "twice"),
    "a cycle of two branches": (
        lambda builder: builder.branch([(b"a", builder.branch([(b"a", builder.next_page + 1)]))]),
        "twice",
    ),
    "a leaf that is referenced many times": (lambda builder: builder.branch([(b"a", builder.leaf([]))] * 200), "twice"),
    "a meta page": (lambda builder: 1, "does not exist"),
    "a page beyond the end": (lambda builder: 1 << 40, "does not exist"),
    "the highest page": (lambda builder: (1 << 64) - 1, "does not exist"),
    "the free list": (lambda builder: 2, "has flags 0x10"),
}


@pytest.mark.parametrize("name", INVALID_ROOTS)
def test_invalid_references_to_pages_are_refused(tmp_path: Path, name: str) -> None:
    make, words = INVALID_ROOTS[name]
    with pytest.raises(DamagedFile, match=words):
        read(tmp_path / "db", file_with_root(make))


def test_the_depth_of_a_tree_is_not_limited_by_the_stack(tmp_path: Path) -> None:
    def deep_tree(builder: Builder) -> int:
        page_id = builder.leaf([(0, *ITEMS[0])])
        for _ in range(3000):
            page_id = builder.branch([(b"a", page_id)])
        return page_id

    assert read(tmp_path / "db", file_with_root(deep_tree)) == ITEMS[:1]


def test_malformed_inline_buckets_are_refused(tmp_path: Path) -> None:
    for value in (b"", bucket(0), bucket(0, branch(0, [])), bucket(0, leaf(0, [(0, b"a", b"b")], pad=False)[:20])):
        builder = Builder()
        with pytest.raises(DamagedFile):
            read(tmp_path / "db", builder.file(builder.leaf([(1, b"b", value)])))
