"""A process is killed while it writes the log. Every acknowledged entry is present, complete and in order."""

import random
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk
from tests.support.builders.log_writer import SEGMENT_BYTES, value
from tests.support.paths import ROOT


def write_and_die(directory: Path, first: int, seed: int, after: int) -> int:
    """Kill a writer some time after it has acknowledged `after` writes, and return the last acknowledged index."""
    command = [sys.executable, "-m", "tests.support.builders.log_writer", str(directory), str(first), str(seed)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=ROOT) as process:
        try:
            assert process.stdout is not None
            output = [process.stdout.readline() for _ in range(after)]
        finally:
            process.kill()
        output += process.stdout.read().splitlines(keepends=True)
    complete = [line for line in output if line.endswith(b"\n")]
    assert len(complete) >= after, "the writer exited early"
    return int(complete[-1])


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
        last = check(directory, write_and_die(directory, last + 1, number, rng.randint(1, 60)))


def test_a_killed_writer_loses_no_acknowledged_entry(tmp_path: Path) -> None:
    rounds(tmp_path / "wal", 8, seed=1)


@pytest.mark.soak
def test_400_killed_writers_lose_no_acknowledged_entry(tmp_path: Path) -> None:
    for directory in range(10):
        rounds(tmp_path / str(directory) / "wal", 40, seed=directory)
