"""A process is killed while it writes the log. Every acknowledged entry is present, complete and in order."""

import random
from pathlib import Path

import pytest

from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk
from tests.integration.cluster.storage.writer_process import numbers_until_killed
from tests.support.builders.log_writer import SEGMENT_BYTES, value


def check(directory: Path, acknowledged: int) -> int:
    """Check that the log contains every acknowledged entry, at most one more write, and nothing else. Return its last
    index."""
    wal, contents = Wal.open(OsDisk(), str(directory), SEGMENT_BYTES)
    wal.repair()
    wal.close()
    assert contents.losses == 0, "a kill has begun a recovery"
    last = contents.entries[-1].index
    assert acknowledged <= last <= acknowledged + 4
    assert contents.entries == [(1, index, 0, value(index)) for index in range(1, last + 1)]
    return last


def rounds(directory: Path, count: int, seed: int) -> None:
    rng = random.Random(seed)
    last = 0
    for number in range(count):
        acknowledged = numbers_until_killed("log_writer", directory, last + 1, number, lines=rng.randint(1, 60))
        last = check(directory, acknowledged[-1])


def test_a_killed_writer_loses_no_acknowledged_entry(tmp_path: Path) -> None:
    rounds(tmp_path / "wal", 8, seed=1)


@pytest.mark.soak
def test_400_killed_writers_lose_no_acknowledged_entry(tmp_path: Path) -> None:
    for directory in range(10):
        rounds(tmp_path / str(directory) / "wal", 40, seed=directory)
