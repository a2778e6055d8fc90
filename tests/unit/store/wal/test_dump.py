"""The output of `raftkv wal dump`."""

import io
from pathlib import Path

import pytest

from raftkv.raft import Entry, EntryKind
from raftkv.store.wal import Wal
from raftkv.store.wal.dump import dump
from raftkv.system.disk import OsDisk

SEGMENT = 4096


@pytest.fixture
def log(tmp_path: Path) -> Path:
    wal = Wal.create(OsDisk(), str(tmp_path), b"id", SEGMENT)
    wal.write([wal.encode((3, 0xAB, 0), [Entry(3, 1, EntryKind.NORMAL, b"short")])])
    wal.write([wal.encode(None, [Entry(3, 2, EntryKind.CONF_CHANGE, b"\0long" * 300)])])
    wal.close()
    [path] = tmp_path.glob("*.wal")
    return path


def shown(path: Path) -> tuple[list[str], str | None]:
    out = io.StringIO()
    problem = dump(str(path.parent), out)
    return out.getvalue().splitlines(), problem


def test_each_record_is_printed_on_one_line(log: Path) -> None:
    lines, problem = shown(log)
    assert problem is None
    assert [line[:10].strip().isdigit() for line in lines[1:-2]] == [True] * 6
    assert lines[0].startswith("0000000000000000.wal segment 0 ")
    assert lines[1].endswith("state term=3 vote=ab commit=0")
    assert "entry term=3 index=1 kind=normal bytes=5" in lines[2]
    assert lines[2].endswith("'short'")
    assert "marker" in lines[3]
    assert "entry term=3 index=2 kind=conf-change bytes=1500" in lines[4]
    assert lines[4].endswith("…")
    assert max(map(len, lines)) < 200
    assert "end of segment" in lines[6]
    assert lines[7:] == [f"vote.{copy} term=3 vote=ab sequence=1 identity=6964" for copy in (0, 1)]


def test_only_the_loss_of_both_copies_of_the_vote_is_a_problem(log: Path) -> None:
    (log.parent / "vote.0").unlink()
    lines, problem = shown(log)
    assert (lines[-2], problem) == ("vote.0 missing", None)
    (log.parent / "vote.1").write_bytes(b"damaged")
    lines, problem = shown(log)
    assert lines[-1] == "vote.1 damaged"
    assert "vote.0 is missing and" in str(problem)


def test_a_torn_write_is_reported_but_is_not_damage(log: Path) -> None:
    image = bytearray(log.read_bytes())
    image[1024:1536] = bytes(512)
    log.write_bytes(image)
    lines, problem = shown(log)
    assert problem is None
    assert "torn tail" in lines[-4]
    assert "index=1 " in "\n".join(lines)
    assert "index=2 " not in "\n".join(lines)


def test_damage_is_reported_with_its_offset(log: Path) -> None:
    image = bytearray(log.read_bytes())
    place = image.index(b"short")
    image[place] ^= 1
    log.write_bytes(image)
    lines, problem = shown(log)
    assert problem is not None
    assert log.name in problem
    assert lines[-3].endswith("damaged")


def test_a_damaged_segment_does_not_hide_the_next(log: Path) -> None:
    wal, _ = Wal.open(OsDisk(), str(log.parent), SEGMENT)
    wal.repair()
    wal.write([wal.encode(None, [Entry(3, 3, EntryKind.NORMAL, b"x" * 4000)])])
    wal.close()
    image = bytearray(log.read_bytes())
    image[image.index(b"short")] ^= 1
    log.write_bytes(image)
    lines, problem = shown(log)
    assert problem is not None
    assert log.name in problem
    assert "index=3 " in "\n".join(lines)


def test_a_missing_last_segment_is_a_problem(log: Path) -> None:
    wal, _ = Wal.open(OsDisk(), str(log.parent), SEGMENT)
    wal.repair()
    wal.write([wal.encode(None, [Entry(3, 3, EntryKind.NORMAL, b"x" * 4000)])])
    wal.close()
    max(log.parent.glob("*.wal")).unlink()
    assert "0000000000000001.wal is missing" in str(shown(log)[1])
