"""`files.read_cached` on real files."""

import ctypes
import os
import random
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.system import files
from raftkv.system.disk import DiskTimes, OsFile

DATA = random.Random(0).randbytes(1 << 20)
RWF_NOWAIT = getattr(os, "RWF_NOWAIT", 8)


@pytest.fixture
def fd(tmp_path: Path) -> Iterator[int]:
    with (tmp_path / "file").open("w+b", buffering=0) as file:
        file.write(DATA)
        os.fsync(file.fileno())
        yield file.fileno()


def can_tell(fd: int) -> bool:
    """Return whether the kernel says which parts of this file are cached."""
    # In conda-forge's Python, os.preadv takes no flags.
    preadv2 = getattr(ctypes.CDLL(None), "preadv2", None) if sys.platform == "linux" else None
    byte = ctypes.c_char()
    vector = (ctypes.c_size_t * 2)(ctypes.addressof(byte), 1)
    return preadv2 is not None and preadv2(fd, vector, 1, ctypes.c_long(0), RWF_NOWAIT) == 1


@pytest.mark.parametrize(("offset", "length"), [(0, 1), (4090, 10), (5, len(DATA) - 5), (len(DATA) - 1, 1)])
def test_cached_bytes_are_returned_where_the_kernel_can_tell(fd: int, offset: int, length: int) -> None:
    assert files.read_cached(fd, length, offset) == (DATA[offset : offset + length] if can_tell(fd) else None)


def test_a_read_beyond_the_end_returns_nothing_of_an_earlier_one(fd: int) -> None:
    files.read_cached(fd, 100, 0)
    for offset in (len(DATA) - 99, len(DATA), 1 << 40):
        assert files.read_cached(fd, 100, offset) is None
    assert files.read_cached(-1, 100, 0) is None


def test_offsets_have_64_bits_and_the_buffer_has_a_limit(fd: int) -> None:
    os.pwrite(fd, DATA * 3, 1 << 32)
    assert files.read_cached(fd, 10, (1 << 32) + len(DATA) + 7) == (DATA[7:17] if can_tell(fd) else None)
    assert files.read_cached(fd, 3 * len(DATA), 1 << 32) is None


def test_evicted_bytes_are_not_waited_for(fd: int) -> None:
    """A miss starts a read in the background, which a fast disk may complete in time. So this tries repeatedly."""
    found = set()
    for _ in range(1000):
        if sys.platform == "linux":
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        found.add(files.read_cached(fd, len(DATA), 0))
        if None in found:
            break
    assert found - {DATA} == {None}


def test_a_miss_is_no_refusal(fd: int) -> None:
    file, supported = OsFile(fd, DiskTimes(), "store"), can_tell(fd)
    assert file.read_cached(len(DATA), 1) is None
    assert file.read_cached(0, 5) == (DATA[:5] if supported else None)


@pytest.mark.skipif(sys.platform != "linux", reason="needs a file of tmpfs")
def test_a_file_system_that_refuses_is_not_asked_again(monkeypatch: pytest.MonkeyPatch) -> None:
    with tempfile.TemporaryFile(dir="/dev/shm", buffering=0) as temporary:
        temporary.write(DATA[:5])
        file, read_cached = OsFile(temporary.fileno(), DiskTimes(), "store"), Mock(wraps=files.read_cached)
        monkeypatch.setattr(files, "read_cached", read_cached)
        found = [file.read_cached(0, 5) for _ in range(3)]
        assert (found, read_cached.call_count) == (
            ([DATA[:5]] * 3, 3) if can_tell(temporary.fileno()) else ([None] * 3, 1)
        )
