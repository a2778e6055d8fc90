"""A bucket in a directory, and the URLs of buckets."""

import errno
import os
import stat
from pathlib import Path
from unittest import mock

import pytest

from raftkv.backup.archive.errors import ArchiveError, Damaged, ObjectMissing
from raftkv.backup.archive.limits import MAX_OBJECT_BYTES
from raftkv.backup.archive.names import LABEL
from raftkv.backup.archive.urls import open_bucket
from raftkv.system import files
from tests.support.buckets import check_bucket


def test_a_directory_is_a_bucket(tmp_path: Path) -> None:
    check_bucket(open_bucket(f"file://{tmp_path}/with space@and%20/"))


def test_only_the_label_creates_the_directory_and_only_for_its_owner(tmp_path: Path) -> None:
    bucket = open_bucket(f"file://{tmp_path}/a")
    assert bucket.list() == {}
    bucket.delete(["x"])
    with pytest.raises(ArchiveError, match="mounted"):
        bucket.put("x", b"1")
    assert list(tmp_path.iterdir()) == []
    bucket.put(LABEL, b"1")
    assert [stat.S_IMODE((tmp_path / name).stat().st_mode) for name in ("a", f"a/{LABEL}")] == [0o700, 0o600]


def test_a_missing_parent_is_not_created(tmp_path: Path) -> None:
    with pytest.raises(ArchiveError, match="mounted"):
        open_bucket(f"file://{tmp_path}/mount/a").put(LABEL, b"1")
    assert list(tmp_path.iterdir()) == []


def test_nothing_is_written_to_an_empty_mount_point(tmp_path: Path) -> None:
    bucket = open_bucket(f"file://{tmp_path}")
    bucket.put(LABEL, b"1")
    (tmp_path / LABEL).unlink()
    with pytest.raises(ArchiveError, match="mounted"):
        bucket.put("x", b"1")
    assert list(tmp_path.iterdir()) == []


def test_a_file_that_is_too_large_is_not_loaded(tmp_path: Path) -> None:
    with (tmp_path / "sparse").open("wb") as file:
        file.truncate(MAX_OBJECT_BYTES + 1)
    with pytest.raises(Damaged, match=f"the limit is {MAX_OBJECT_BYTES}"):
        open_bucket(f"file://{tmp_path}").get("sparse")


def test_contents_are_synced_before_the_name_appears_and_then_the_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bucket, synced = open_bucket(f"file://{tmp_path}/a"), []
    monkeypatch.setattr(files, "sync", lambda fd: synced.append((os.fstat(fd), bucket.list())))
    bucket.put(LABEL, b"123")
    assert [(status.st_ino, listed) for status, listed in synced] == [
        (tmp_path.stat().st_ino, {}),
        ((tmp_path / "a" / LABEL).stat().st_ino, {}),
        ((tmp_path / "a").stat().st_ino, {LABEL: 3}),
    ]
    assert synced[1][0].st_size == 3


def test_a_failed_put_keeps_the_old_object_and_leaves_no_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(fd: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    bucket = open_bucket(f"file://{tmp_path}")
    bucket.put(LABEL, b"old")
    monkeypatch.setattr(files, "sync", full)
    with pytest.raises(ArchiveError, match=rf"cannot write {LABEL} to .* \(No space left on device\): check"):
        bucket.put(LABEL, b"new")
    assert (os.listdir(tmp_path), bucket.get(LABEL)) == ([LABEL], b"old")


def test_a_listing_hides_other_entries_and_deletes_only_abandoned_files(tmp_path: Path) -> None:
    """This machine's clock is years ahead of the file server's."""
    (tmp_path / "lost+found").mkdir()
    for name in (".unfinished-old", ".nfs0001", "old"):
        (tmp_path / name).touch()
        os.utime(tmp_path / name, (0, 0))
    (tmp_path / ".unfinished-new").touch()
    for path in (tmp_path, tmp_path / ".unfinished-new"):
        os.utime(path, (10**6, 10**6))
    assert open_bucket(f"file://{tmp_path}").list() == {"old": 0}
    assert sorted(os.listdir(tmp_path)) == [".nfs0001", ".unfinished-new", "lost+found", "old"]


def test_an_unusable_directory_is_not_taken_for_an_empty_one(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    bucket = open_bucket(f"file://{tmp_path}/file")
    for call in (bucket.list, lambda: bucket.get("x"), lambda: bucket.put("x", b""), lambda: bucket.delete(["x"])):
        with pytest.raises(ArchiveError, match="Not a directory") as raised:
            call()
        assert not isinstance(raised.value, ObjectMissing)


@pytest.mark.parametrize(
    "url",
    [
        "",
        "/backup",
        "file://backup",
        "file:///a\nb",
        "gs://b/p",
        "s3://",
        "s3://b//p",
        "s3://b/../p",
        "s3://host:9000/b",
    ],
)
def test_an_invalid_url_is_refused(url: str) -> None:
    with pytest.raises(ArchiveError, match="is not the URL of an archive: use "):
        open_bucket(url)


@pytest.mark.parametrize(
    "url",
    [
        *("s3://key:s3cret@b/p", "s3://key:a/s3cret@b", "s3://key:s3cret", "s3://b/p?secret=s3cret"),
        *("https://key:s3cret@host/b", "file://key:s3cret@host/b", "key:s3cret@b"),
    ],
)
def test_credentials_in_a_url_are_refused_without_showing_them(url: str) -> None:
    with pytest.raises(ArchiveError, match="must not contain credentials") as raised:
        open_bucket(url)
    assert "s3cret" not in str(raised.value)


def test_a_merge_during_a_listing_does_not_look_like_a_gap(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    bucket, listdir = open_bucket(f"file://{tmp_path}"), os.listdir
    bucket.put(LABEL, b"")
    bucket.put("part", b"1")

    def list_and_merge(path: Path) -> list[str]:
        names = listdir(path)
        bucket.put("whole", b"12")
        bucket.delete(["part"])
        return names

    monkeypatch.setattr(os, "listdir", list_and_merge)
    assert bucket.list() == {LABEL: 0, "whole": 2}


def test_a_pass_that_misses_both_sides_of_a_merge_is_no_gap(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    bucket, listdir = open_bucket(f"file://{tmp_path}"), os.listdir
    bucket.put(LABEL, b"")
    bucket.put("part", b"1")

    def merge_while_listing(path: Path) -> list[str]:
        before = listdir(path)
        if "part" in before:
            bucket.put("whole", b"12")
            bucket.delete(["part"])
        return [name for name in listdir(path) if name in before]

    monkeypatch.setattr(os, "listdir", merge_while_listing)
    assert bucket.list() == {LABEL: 0, "whole": 2}


def test_a_stale_file_is_missing_but_a_stale_mount_is_not(tmp_path: Path) -> None:
    bucket = open_bucket(f"file://{tmp_path}")
    bucket.put(LABEL, b"")

    def error_with_stale(call, name):
        with (
            mock.patch(call, side_effect=OSError(errno.ESTALE, "Stale file handle", name)),
            pytest.raises(ArchiveError) as raised,
        ):
            bucket.get(LABEL)
        return raised.type

    assert error_with_stale("os.fstat", None) is ObjectMissing
    assert error_with_stale("builtins.open", LABEL) is ArchiveError
