"""The lock of a member's directory on one machine. tests/integration/cluster/storage/test_file_server.py has two."""

import contextlib
import fcntl
from pathlib import Path

import pytest

from raftkv.server.config import StartError
from raftkv.server.datadir.data_dir import DataDir
from raftkv.system import files
from raftkv.system.directory_lock import FILE, DirectoryLock


def test_a_file_that_its_holder_removes_between_open_and_flock_does_not_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, real = tmp_path / FILE, files.lock
    steps = [lambda: None, path.unlink]

    def lock_late(fd: int, *, shared: bool) -> None:
        if steps:
            steps.pop(0)()
        real(fd, shared=shared)

    monkeypatch.setattr(files, "lock", lock_late)
    lock = DirectoryLock(str(tmp_path))
    lock.acquire()
    with path.open("a") as other_machine, pytest.raises(BlockingIOError):
        fcntl.flock(other_machine, fcntl.LOCK_EX | fcntl.LOCK_NB)
    lock.release(keep_file=False)
    assert not path.exists()


def test_deleting_the_file_lets_no_process_of_this_machine_in(tmp_path: Path) -> None:
    with contextlib.closing(DataDir(str(tmp_path))) as first:
        first.lock()
        (tmp_path / "member" / FILE).unlink()
        with pytest.raises(StartError, match="is in use"):
            DataDir(str(tmp_path)).lock()


def test_a_reader_creates_nothing_and_keeps_writers_out(tmp_path: Path) -> None:
    with pytest.raises(StartError, match="no such file"):
        DataDir(str(tmp_path)).lock(read_only=True)
    (tmp_path / "member/wal").mkdir(parents=True)
    with contextlib.closing(DataDir(str(tmp_path))) as reader:
        reader.lock(read_only=True)
        with pytest.raises(StartError, match="is in use"):
            DataDir(str(tmp_path)).lock()
        assert [path.name for path in (tmp_path / "member").iterdir()] == ["wal"]
