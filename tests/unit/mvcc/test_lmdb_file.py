"""Truncated stores are refused before LMDB maps them. Intact files can also end before their last page."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import lmdb
import pytest
from raftkv.mvcc.lmdb_file import check_length

from raftkv.mvcc import LmdbBackend

PAGE_BYTES = 4096


@pytest.fixture
def environment(tmp_path: Path) -> Iterator[lmdb.Environment]:
    with lmdb.open(str(tmp_path / "store"), map_size=1 << 30) as opened:
        yield opened


def store(environment: lmdb.Environment) -> Path:
    return Path(environment.path()) / "data.mdb"


def put(environment: lmdb.Environment, **sizes: int) -> None:
    with environment.begin(write=True) as txn:
        for key, size in sizes.items():
            txn.put(key.encode(), b"v" * size)


def test_a_truncated_store_is_refused(environment: lmdb.Environment, tmp_path: Path) -> None:
    put(environment, a=10_000, b=10_000)
    whole = store(environment).stat().st_size
    cut = tmp_path / "cut" / "data.mdb"
    cut.parent.mkdir()
    # LMDB itself refuses a file that is shorter than its two meta pages.
    for size in (2 * PAGE_BYTES, whole // 2, whole - PAGE_BYTES, whole - 1):
        shutil.copyfile(store(environment), cut)
        os.truncate(cut, size)
        with pytest.raises(lmdb.CorruptedError, match=f"{cut} is truncated: it has {size} of {whole} bytes"):
            LmdbBackend(str(cut.parent))
        assert cut.stat().st_size == size


def test_a_store_without_its_free_last_pages_is_opened(environment: lmdb.Environment, tmp_path: Path) -> None:
    put(environment, a=50_000)
    with environment.begin(write=True) as txn:
        txn.delete(b"a")
    put(environment, b=10)
    put(environment, b=11)
    with environment.begin(write=True) as txn:
        txn.put(b"c", b"v" * 100_000)
        txn.delete(b"c")
    allocated = (environment.info()["last_pgno"] + 1) * PAGE_BYTES
    assert store(environment).stat().st_size < allocated
    assert check_length(str(store(environment)))
    cut = tmp_path / "cut"
    shutil.copyfile(store(environment), cut)
    os.truncate(cut, 2 * PAGE_BYTES)
    with pytest.raises(lmdb.CorruptedError):
        check_length(str(cut))


def test_other_files_are_left_to_lmdb(tmp_path: Path) -> None:
    assert not check_length(str(tmp_path / "missing"))
    for content in (b"", b"text", b"x" * 3 * PAGE_BYTES):
        (tmp_path / "other").write_bytes(content)
        assert not check_length(str(tmp_path / "other"))


@pytest.mark.parametrize("size", [28, 88, 200, PAGE_BYTES + 28])
def test_a_file_that_ends_within_its_meta_pages_is_refused(environment: lmdb.Environment, size: int) -> None:
    put(environment, a=10)
    cut = store(environment).parent.parent / "cut"
    cut.mkdir()
    (cut / "data.mdb").write_bytes(store(environment).read_bytes()[:size])
    with pytest.raises(lmdb.Error):
        LmdbBackend(str(cut))
