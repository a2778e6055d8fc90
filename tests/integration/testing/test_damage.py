"""`damage_file` changes exactly one file, in the way that it reports."""

import random
from pathlib import Path

import pytest

from raftkv.testing import copy_files, damage_file
from raftkv.testing.damage import BLOCK_BYTES, FAULTS

USED_BYTES = 3 * BLOCK_BYTES


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("seed", range(5))
def test_a_fault_hits_bytes_that_are_in_use(tmp_path: Path, fault: str, seed: int) -> None:
    (tmp_path / "member/wal").mkdir(parents=True)
    log, vote = tmp_path / "member/wal/0.wal", tmp_path / "member/wal/vote.0"
    vote.write_bytes(b"vote")
    log.write_bytes(b"a" * 2 * BLOCK_BYTES + b"b")
    earlier = copy_files(tmp_path)
    log.write_bytes(before := (b"a" * 2 * BLOCK_BYTES + b"b" * BLOCK_BYTES).ljust(100 * BLOCK_BYTES, b"\0"))

    damage = damage_file(tmp_path, "log", fault, random.Random(seed), earlier)

    assert (damage.path, damage.offset < USED_BYTES, vote.read_bytes()) == (log, True, b"vote")
    head, rest = before[: damage.offset], before[damage.offset + BLOCK_BYTES :]
    if fault == "delete":
        assert not log.exists()
    elif fault == "flip":
        changed = int.from_bytes(before, "little") ^ int.from_bytes(log.read_bytes(), "little")
        assert (changed.bit_count(), (changed.bit_length() - 1) // 8) == (1, damage.offset)
    else:
        block = b"b".ljust(BLOCK_BYTES, b"\0") if fault == "stale" else bytes(BLOCK_BYTES)
        assert log.read_bytes() == (head if fault == "truncate" else head + block + rest)


def test_unknown_arguments_are_refused(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="choose one of flip"):
        damage_file(tmp_path, "wal", "flip", random.Random(0))
