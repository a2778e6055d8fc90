"""A bucket on a real S3 server, and the requests that it makes."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.backup.archive import ArchiveError, Target, open_bucket
from tests.integration.cluster.archives import exported_keys, wait_archived
from tests.support.buckets import check_bucket, clear_aws_settings
from tests.support.certificates import Authority
from tests.support.programs.processes import cluster
from tests.support.programs.s3_proxy import s3_proxy
from tests.support.programs.s3_server import BUCKET, CREDENTIALS, S3Server

PAGE = 1000
"""Objects in one response to a listing."""


def test_a_listing_requests_only_the_pages_that_it_needs(server: S3Server, monkeypatch: pytest.MonkeyPatch) -> None:
    shared = open_bucket("s3://shared")
    shared.put("a-1", b"")
    many = [f"m-{number:04}" for number in range(PAGE + 10)]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda name: shared.put(name, b""), ["b-1", "z-1", *(f"b/{one}" for one in ["a", *many, "z"])]))
    with s3_proxy(server.endpoint) as (endpoint, requests):
        monkeypatch.setenv("AWS_ENDPOINT_URL", endpoint)

        def listed(folder: str, prefix: str = "", after: str = "") -> tuple[list[str], int]:
            requests.clear()
            return [*open_bucket(f"s3://shared{folder}").list(prefix, after)], len(requests)

        assert listed("") == (["a-1", "b-1", "z-1"], 1)
        assert requests[0].response_bytes < 4000
        assert listed("", "", "a-1") == (["b-1", "z-1"], 1)
        assert listed("", "a-") == (["a-1"], 1)
        assert listed("", "z-") == (["z-1"], 1)
        assert listed("", "b") == (["b-1"], 2)
        assert listed("/b") == (["a", *many, "z"], 2)
        assert listed("/b", "m-") == (many, 2)
        assert listed("/b", "a") == (["a"], 1)
        assert listed("/b", "m-", many[-3]) == (many[-2:], 1)
        assert listed("/b", "m-", many[-1]) == ([], 1)


def test_folder_markers_and_odd_keys_of_neighbours_are_not_listed(server: S3Server) -> None:
    bucket = open_bucket(f"s3://{BUCKET}/odd")
    server.request("PUT", f"{BUCKET}/odd/")
    bucket.put("t-a", b"1")
    server.request("PUT", f"{BUCKET}/odd/u/")
    server.request("PUT", f"{BUCKET}/odd/u/a%09tab", "1")
    assert bucket.list() == bucket.list("t-") == {"t-a": 1}
    server.request("PUT", f"{BUCKET}/odd/a%09tab", "1")
    with pytest.raises(ArchiveError, match=r"odd/a\\ttab.*: remove that object, or .* a folder of its own"):
        bucket.list()
    assert open_bucket(f"{bucket.url}/own").list() == {}
    server.request("DELETE", f"{BUCKET}/odd/a%09tab")
    assert bucket.list() == {"t-a": 1}


def test_a_member_uses_a_profile_and_a_private_ca(server: S3Server, tmp_path: Path) -> None:
    authority, bucket = Authority(tmp_path), open_bucket(f"s3://{BUCKET}/profile")
    with s3_proxy(server.endpoint, authority.issue("s3")) as (endpoint, _), pytest.MonkeyPatch.context() as patch:
        lines = [f"{name.lower()} = {value}" for name, value in CREDENTIALS.items()]
        (tmp_path / "config").write_text("\n".join(["[profile backup]", f"endpoint_url = {endpoint}", *lines]))
        clear_aws_settings(patch)
        patch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
        patch.setenv("AWS_PROFILE", "backup")
        patch.setenv("AWS_CA_BUNDLE", str(authority.file))
        check_bucket(open_bucket(f"{bucket.url}-check"))
        with cluster(tmp_path / "cluster", 1, "--backup-url", bucket.url) as running, running.client() as client:
            wait_archived(bucket, client.put("key", "value"))
    assert exported_keys(bucket, Target(), tmp_path) == {b"key": b"value"}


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
