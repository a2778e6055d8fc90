"""Continuous backup to a real S3 server."""

from collections.abc import Iterator

import pytest

from raftkv.archive.errors import ArchiveError
from raftkv.archive.urls import open_bucket
from tests.support.buckets import check_bucket
from tests.support.s3_server import BUCKET, S3Server, s3_server


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with s3_server(tmp_path_factory.mktemp("s3")) as running:
        yield running


def test_a_folder_is_a_bucket_that_does_not_see_its_neighbours(server: S3Server) -> None:
    neighbours = [open_bucket(f"s3://{BUCKET}{folder}") for folder in ("", "/a/one2", "/a/one/below")]
    for neighbour in neighbours:
        neighbour.put("t-a", b"other")
    check_bucket(open_bucket(f"s3://{BUCKET}/a/one"))
    assert [neighbour.list() for neighbour in neighbours] == [{"t-a": 5}] * 3


def test_a_wrong_secret_is_explained_without_showing_it(server: S3Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "s3cret-wrong")
    bucket = open_bucket(f"s3://{BUCKET}/refused")
    for call in (bucket.list, lambda: bucket.put("x", b"1"), lambda: bucket.get("x"), lambda: bucket.delete(["x"])):
        with pytest.raises(ArchiveError, match=r"HTTP status 403.*: check AWS_ACCESS_KEY_ID") as raised:
            call()
        assert "s3cret" not in str(raised.value)


def test_a_misspelled_bucket_is_not_taken_for_an_empty_one(server: S3Server) -> None:
    with pytest.raises(ArchiveError, match=r"NoSuchBucket\): create the bucket"):
        open_bucket("s3://absent/folder").list()
