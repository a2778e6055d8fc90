"""The LMDB backend: memory after the start, and removal of records."""

import random
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest
from raftkv.mvcc.backend import REVISIONS

from raftkv.mvcc import LmdbBackend, lmdb_backend
from raftkv.mvcc.records import REVISION

STATUS = Path("/proc/self/status")
RECORDS = 400
VALUE = b"v" * (100 << 10)


def mapped_bytes() -> int:
    """Return the bytes of mapped files in this process's memory."""
    line = next(line for line in STATUS.read_text().splitlines() if line.startswith("RssFile"))
    return int(line.split()[1]) << 10


@pytest.mark.skipif(not STATUS.exists() or "RssFile" not in STATUS.read_text(), reason="no RssFile in /proc")
def test_scanning_releases_the_mapped_pages(tmp_path: Path) -> None:
    backend = LmdbBackend(str(tmp_path))
    backend.put_revisions({REVISION.pack(number, 0): VALUE for number in range(RECORDS)})
    flush = backend.begin_flush()
    assert flush is not None
    flush.write()
    backend.end_flush(flush)
    backend.close()

    backend = LmdbBackend(str(tmp_path))
    before = mapped_bytes()
    assert sum(len(value) for _, value in backend.scan(REVISIONS)) == RECORDS * len(VALUE)
    assert mapped_bytes() - before < RECORDS * len(VALUE) // 4
    assert backend.get(REVISIONS, REVISION.pack(7, 0)) == VALUE
    assert [key for key, _ in backend.revisions(REVISION.pack(398, 0))] == [
        REVISION.pack(398, 0),
        REVISION.pack(399, 0),
    ]
    backend.close()


def flushed(backend: LmdbBackend) -> None:
    flush = backend.begin_flush()
    assert flush is not None
    flush.write()
    backend.end_flush(flush)


@pytest.mark.parametrize("seed", range(6))
def test_removing_records_keeps_all_others(seed: int, tmp_path: Path) -> None:
    """Whole blocks, parts of blocks, their first and last records, and records that were removed before."""
    rng = random.Random(seed)
    backend = LmdbBackend(str(tmp_path), map_bytes=1 << 30)
    expected: dict[bytes, bytes] = {}
    number = 0
    removed: list[bytes] = []
    for _ in range(8):
        for _ in range(rng.choice((0, 300))):
            number += rng.choice((1, 1, 1, 300, 1 << 20))
            key = REVISION.pack(number, rng.randrange(3))
            expected[key] = rng.randbytes(rng.choice((0, 10, 1000, 5000)))
            backend.put(REVISIONS, key, expected[key])
        backend.put(REVISIONS, REVISION.pack(number := number + 1, 0), b"one")
        expected[REVISION.pack(number, 0)] = b"one"
        keys = sorted(expected)
        begin = rng.randrange(len(keys))
        chosen = {*keys[begin : begin + rng.choice((0, 100, 1000))], *rng.sample(keys, len(keys) // 5)}
        for key in rng.sample(sorted(chosen), len(chosen)) + rng.sample(removed, len(removed) // 10):
            backend.delete(REVISIONS, key)
            removed.append(key)
            expected.pop(key, None)
        flushed(backend)
        assert dict(backend.revisions(b"")) == expected
    backend.close()
    backend = LmdbBackend(str(tmp_path), map_bytes=1 << 30)
    assert list(backend.scan(REVISIONS)) == sorted(expected.items())
    backend.close()


def test_removals_are_sorted_in_small_buckets(monkeypatch: pytest.MonkeyPatch) -> None:
    """A sort of many keys would hold the interpreter lock and so stop the event loop."""
    most = 0

    def counted(items: Iterable[Any]) -> list[Any]:
        nonlocal most
        found = sorted(items)
        most = max(most, len(found))
        return found

    monkeypatch.setattr(lmdb_backend, "sorted", counted, raising=False)
    keys = [REVISION.pack(number, number % 2) for number in range(100_000)]
    shuffled = random.Random(1).sample(keys, len(keys))
    assert lmdb_backend._sort_revisions(shuffled) == keys
    assert most <= 400
