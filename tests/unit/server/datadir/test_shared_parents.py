"""Processes that start at once create and remove the same directories."""

import contextlib
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from raftkv.server.config import StartError
from raftkv.server.datadir.data_dir import DataDir
from raftkv.system import files
from raftkv.system.disk import OsDisk


def before_next_mkdir(monkeypatch: pytest.MonkeyPatch, other_process: Callable[[], object]) -> None:
    def mkdir(path: str, mode: int) -> None:
        monkeypatch.undo()
        other_process()
        os.mkdir(path, mode)

    monkeypatch.setattr(os, "mkdir", mkdir)


def test_a_parent_that_another_member_creates_is_used_and_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    before_next_mkdir(monkeypatch, (tmp_path / "data").mkdir)
    with contextlib.closing(DataDir(str(tmp_path / "data/a"))) as directory:
        directory.lock()
    assert os.listdir(tmp_path / "data") == []


def test_a_parent_that_a_refused_member_removes_is_recreated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    refused = DataDir(str(tmp_path / "data/a"))
    refused.lock()
    before_next_mkdir(monkeypatch, refused.close)
    with contextlib.closing(DataDir(str(tmp_path / "data/b"))) as directory:
        directory.lock()
    assert os.listdir(tmp_path) == []


def test_a_new_directory_stays_if_another_process_has_its_lock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def lock(fd: int, *, shared: bool) -> None:
        raise BlockingIOError

    monkeypatch.setattr(files, "lock", lock)
    with pytest.raises(StartError, match="is in use"):
        DataDir(str(tmp_path)).lock()
    assert (tmp_path / "member").is_dir()


def test_a_dangling_link_is_reported(tmp_path: Path) -> None:
    (tmp_path / "data").symlink_to("missing")
    with pytest.raises(StartError, match="check its target"):
        DataDir(str(tmp_path / "data")).lock()


def test_the_disk_accepts_a_new_directory_but_no_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    before_next_mkdir(monkeypatch, (tmp_path / "data").mkdir)
    OsDisk().make_directory(str(tmp_path / "data/a"))
    before_next_mkdir(monkeypatch, (tmp_path / "data/a/file").touch)
    with pytest.raises(FileExistsError):
        OsDisk().make_directory(str(tmp_path / "data/a/file"))
