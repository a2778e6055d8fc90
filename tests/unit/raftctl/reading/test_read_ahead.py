"""Reading ahead keeps the order of the records, and the limit of its file, even if that cannot be written."""

import random
import tempfile
import threading
from pathlib import Path
from typing import IO, Any

import pytest

from raftctl.reading import read_ahead as module
from raftctl.reading.read_ahead import read_ahead

RECORDS = [random.Random(number).randbytes(1 + number * 7 % 300) for number in range(400)]


@pytest.fixture(autouse=True)
def little_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MEMORY_BYTES", 100)


class Source:
    """Returns `RECORDS`, and then raises EOFError."""

    def __init__(self) -> None:
        self._rest = RECORDS[::-1]
        self.returned = threading.Semaphore(0)

    def read(self) -> bytes:
        self.returned.release()
        if not self._rest:
            raise EOFError
        return self._rest.pop()


def consume(file_bytes: int, lead: int) -> None:
    """Take all records, each only when the source is `lead` records ahead."""
    source = Source()
    records = read_ahead(source.read, file_bytes)
    calls = 0
    for number, expected in enumerate(RECORDS):
        assert next(records) == expected
        while calls < min(number + lead, len(RECORDS) + 1):
            assert source.returned.acquire(timeout=60)
            calls += 1
    with pytest.raises(EOFError):
        next(records)


def test_an_error_follows_all_records_that_were_read_ahead() -> None:
    consume(1 << 20, lead=1000)


@pytest.mark.parametrize(("file_bytes", "lead"), [(2003, 6), (200, 1)])
def test_the_file_is_reused_within_its_limit(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, file_bytes: int, lead: int
) -> None:
    def named(**options: Any) -> IO[bytes]:
        return tempfile.NamedTemporaryFile(dir=tmp_path, delete=False, **options)

    monkeypatch.setattr(tempfile, "TemporaryFile", named)
    consume(file_bytes, lead)
    assert all(file.stat().st_size <= file_bytes for file in tmp_path.iterdir())


def test_nothing_is_lost_on_a_full_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "TemporaryFile", lambda **options: open("/dev/full", "r+b", **options))  # noqa: SIM115
    consume(1 << 20, lead=2)
