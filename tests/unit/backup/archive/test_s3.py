"""The errors of a bucket on S3. tests/integration/backup/test_s3_bucket.py uses a real server."""

import http.server
import socket
import traceback
from collections.abc import Iterator

import pytest

from raftkv.backup.archive import s3
from raftkv.backup.archive.bucket import Bucket
from raftkv.backup.archive.errors import ArchiveError, Damaged, ObjectMissing
from raftkv.backup.archive.limits import MAX_OBJECT_BYTES
from raftkv.backup.archive.s3 import S3Bucket
from raftkv.backup.archive.urls import open_bucket
from tests.support.buckets import clear_aws_settings
from tests.support.libraries import uninstall
from tests.support.programs.s3_proxy import serving


@pytest.fixture(autouse=True)
def credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    clear_aws_settings(monkeypatch)
    monkeypatch.setenv("HOME", "/absent")
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"):
        monkeypatch.setenv(name, f"s3cret-{name}")


@pytest.fixture
def port(monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """The socket at the endpoint. It refuses connections until it listens."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{bound.getsockname()[1]}")
        yield bound


def failures(bucket: Bucket) -> list[str]:
    """Return the error of each method, after checking that not even its traceback shows a credential."""
    found = []
    for call in (lambda: bucket.put("x", b"1"), lambda: bucket.get("x"), bucket.list, lambda: bucket.delete(["x"])):
        with pytest.raises(ArchiveError) as raised:
            call()
        assert "s3cret" not in "".join(traceback.format_exception(raised.value))
        assert "\n" not in str(raised.value)
        assert not isinstance(raised.value, ObjectMissing)
        found.append(str(raised.value))
    return found


@pytest.mark.parametrize(
    ("status", "code", "expected"),
    [
        (403, "SignatureDoesNotMatch", "(HTTP status 403, SignatureDoesNotMatch): check AWS_ACCESS_KEY_ID"),
        (404, "NoSuchBucket", "(HTTP status 404, NoSuchBucket): create the bucket"),
        (400, "QuotaExceeded", "(HTTP status 400, QuotaExceeded): check that the server is healthy and not full"),
    ],
)
def test_a_response_that_quotes_the_request_is_reduced_to_its_code(
    status: int, code: str, expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Refusing(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            body = f"<Error><Code>{code}</Code><Request>{self.headers} fetched-s3cret</Request></Error>".encode()
            self.send_response_only(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        do_PUT = do_POST = do_DELETE = do_GET

    with serving(Refusing) as endpoint:
        monkeypatch.setenv("AWS_ENDPOINT_URL", endpoint)
        for failure in failures(open_bucket("s3://bucket/a/b/")):
            assert f"the archive s3://bucket/a/b {expected}" in failure


def test_an_object_that_is_too_large_is_refused_before_its_body(monkeypatch: pytest.MonkeyPatch) -> None:
    class Announcing(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response_only(200)
            self.send_header("Content-Length", str(MAX_OBJECT_BYTES + 1))
            self.end_headers()

    with serving(Announcing) as endpoint:
        monkeypatch.setenv("AWS_ENDPOINT_URL", endpoint)
        with pytest.raises(Damaged, match="and the limit is"):
            open_bucket("s3://bucket").get("x")


def test_a_server_that_is_down(port: socket.socket) -> None:
    with pytest.raises(ArchiveError, match=r"no response from http://127.0.0.1:\d+: Connection refused\): check"):
        open_bucket("s3://bucket").list()


def test_a_frozen_server_times_out(port: socket.socket) -> None:
    port.listen()
    assert all("did not respond in time" in one for one in failures(S3Bucket("bucket", "", silence_seconds=0.05)))


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("AWS_ENDPOINT_URL", "http://key:s3cret@host"),
        ("AWS_ENDPOINT_URL_S3", "s3cret:9000"),
        ("AWS_SESSION_TOKEN", "s3cret\n"),
    ],
)
def test_an_invalid_variable_is_named_but_not_shown(name: str, value: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(name, value)
    with pytest.raises(ArchiveError, match=f"^{name} ") as raised:
        open_bucket("s3://bucket")
    assert "s3cret" not in str(raised.value)


def test_the_missing_extra_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    uninstall(monkeypatch, "obstore.store", s3)
    with pytest.raises(ArchiveError, match=r"pip install '\.\[s3\]'"):
        open_bucket("s3://bucket")
