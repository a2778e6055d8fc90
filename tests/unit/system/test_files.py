"""A new file appears whole, and replaces another one only if that is allowed."""

import errno
import os
from pathlib import Path

import pytest

from raftkv.system import files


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
