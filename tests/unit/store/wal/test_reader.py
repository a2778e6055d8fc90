"""The search for the end of a segment skips the space that was never written, and nothing else."""

import errno
import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.store.wal.log import SEGMENT_BYTES
from raftkv.store.wal.reader import WINDOW_BYTES, Reader
from raftkv.system.disk import File, OsDisk


@pytest.fixture
def segment(tmp_path: Path) -> Iterator[File]:
    with closing(OsDisk().create(str(tmp_path / "segment"), SEGMENT_BYTES)) as file:
        file.write(0, b"header")
        yield file


@pytest.mark.parametrize("synced", [False, True])
@pytest.mark.parametrize("offset", [WINDOW_BYTES, SEGMENT_BYTES // 2, SEGMENT_BYTES - 1])
def test_a_byte_after_a_hole_is_found(segment: File, offset: int, synced: bool) -> None:
    segment.write(offset, b"x")
    if synced:
        segment.sync()
    assert Reader(segment).used_end(0) == offset + 1


def test_the_scan_ends_at_the_first_zeros_in_a_reported_hole(segment: File) -> None:
    segment.write(0, b"x" * 3 * WINDOW_BYTES)
    mistaken = Mock(wraps=segment, data_end=lambda: 0)
    assert Reader(mistaken).used_end(0) == 3 * WINDOW_BYTES
    assert mistaken.read.call_count == 4


def test_a_file_system_that_knows_no_holes_has_only_data(segment: File, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "lseek", Mock(side_effect=OSError(errno.EINVAL, "Invalid argument")))
    assert segment.data_end() == SEGMENT_BYTES
