"""A new file appears whole, and replaces another one only if that is allowed."""

import errno
import os
from pathlib import Path

import pytest

from raftkv.system import files
from raftkv.system.resources import UNLIMITED


@pytest.mark.parametrize("has_hard_links", [True, False])
def test_a_file_that_may_not_replace_takes_only_a_free_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_hard_links: bool
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.EPERM, "Operation not permitted")

    def write(name: str, data: bytes) -> None:
        with files.replacing(tmp_path / name, may_replace=lambda: False) as file:
            file.write(data)

    if not has_hard_links:
        monkeypatch.setattr(os, "link", refuse)
    (tmp_path / "link").symlink_to("file")
    (tmp_path / "dangling").symlink_to("nothing")
    write("file", b"first")
    for name in ("file", "link", "dangling"):
        with pytest.raises(FileExistsError):
            write(name, b"second")
    assert (tmp_path / "link").read_bytes() == b"first"
    assert sorted(os.listdir(tmp_path)) == ["dangling", "file", "link"]


@pytest.mark.parametrize(
    ("blocks", "inodes", "left"),
    [
        pytest.param((100, 7), (50, 3), (7, 3), id="ext4"),
        pytest.param((100, 0), (50, 0), (0, 0), id="full"),
        pytest.param((100, -2), (50, 3), (0, 3), id="within the reserve of root on BSD"),
        pytest.param((100, 7), (0, 0), (7, UNLIMITED), id="btrfs"),
        pytest.param((100, 7), (50, -1), (7, UNLIMITED), id="CephFS"),
        pytest.param((100, 7), (50, 2**64 - 1), (7, UNLIMITED), id="CephFS, unsigned"),
        pytest.param((0, 0), (0, 0), (UNLIMITED, UNLIMITED), id="ramfs"),
    ],
)
def test_a_file_system_that_reports_no_limit_has_none(monkeypatch, blocks, inodes, left) -> None:
    found = os.statvfs_result((1, 1, *blocks, blocks[1], *inodes, inodes[1], 0, 255))
    monkeypatch.setattr(os, "statvfs", lambda _: found)
    assert (files.free_bytes("/"), files.free_inodes("/")) == left
