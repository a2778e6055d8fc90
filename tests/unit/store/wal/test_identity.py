"""The identity of a log can be extended."""

from contextlib import closing
from pathlib import Path

from raftkv.raft import Entry, EntryKind
from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk


def test_a_suffix_outlasts_the_segment_of_its_record(tmp_path: Path) -> None:
    disk, directory, expected = OsDisk(), str(tmp_path), b"member"
    Wal.create(disk, directory, expected, 4096).close()
    for index, suffix in enumerate((b"-one", b"", b"-two", b"", b""), 1):
        wal, contents = Wal.open(disk, directory, 4096)
        with closing(wal):
            assert contents.identity == expected
            wal.repair()
            entry = Entry(1, index, EntryKind.NORMAL, bytes(3000))
            wal.write([wal.encode((1, 0, index), [entry], snapshot=(index - 1, 1, b""), identity_suffix=suffix)])
            wal.release(index - 1)
        expected += suffix
    assert len(list(tmp_path.glob("*.wal"))) == 1
