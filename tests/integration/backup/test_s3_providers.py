"""A bucket on the stores and the links that people have."""

import random
import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from email.message import Message

import pytest

from raftkv.backup.archive import ArchiveError, open_bucket
from raftkv.backup.archive.names import LABEL
from raftkv.backup.archive.s3 import S3Bucket
from tests.support.buckets import check_bucket, clear_aws_settings
from tests.support.programs.s3_mock import Reply, Rule, S3Mock, error, object_lock, s3_mock
from tests.support.programs.s3_server import CREDENTIALS
from tests.support.programs.slow_link import slow_link

MBIT = 125_000
"""Bytes per second."""


@pytest.fixture
def mock(monkeypatch: pytest.MonkeyPatch) -> Iterator[S3Mock]:
    clear_aws_settings(monkeypatch)
    with s3_mock() as running:
        for name, value in {**CREDENTIALS, "AWS_ENDPOINT_URL": running.endpoint, "HOME": "/absent"}.items():
            monkeypatch.setenv(name, value)
        yield running


def refusing_checksums(reply: Reply) -> Rule:
    return lambda method, headers: reply if "x-amz-checksum-sha256" in headers else None


def refusing(refused: str, reply: Reply) -> Rule:
    return lambda method, headers: reply if method == refused else None


@pytest.mark.parametrize(
    "rules",
    [
        pytest.param([object_lock], id="lock"),
        pytest.param([refusing_checksums(error(400, "InvalidArgument"))], id="no checksums"),
        pytest.param([refusing_checksums(error(403, "SignatureDoesNotMatch"))], id="checksums break the signature"),
        pytest.param([object_lock, refusing_checksums(error(400, "InvalidArgument"))], id="lock with MD5 only"),
        pytest.param([refusing("POST", error(501, "NotImplemented"))], id="no batches, 501"),
        pytest.param([refusing("POST", error(400, "MalformedXML"))], id="no batches, 400"),
        pytest.param([refusing("POST", (405, "<html>"))], id="no batches, 405"),
        pytest.param([refusing("POST", (404, ""))], id="no batches, 404"),
        pytest.param([refusing("POST", (200, ""))], id="no batches, 200"),
    ],
)
def test_a_store_needs_no_setting_and_is_not_asked_in_vain_again(mock: S3Mock, rules: list[Rule]) -> None:
    mock.rules += rules
    bucket = open_bucket("s3://bucket/a")
    check_bucket(bucket)
    mock.requests.clear()
    bucket.put("x", b"1")
    bucket.delete(["x"])
    assert (len(mock.requests), mock.objects) == (2, {})


def test_a_lock_is_added_to_a_bucket_in_use(mock: S3Mock) -> None:
    bucket = open_bucket("s3://bucket")
    bucket.put("before", b"1")
    mock.rules.append(object_lock)
    bucket.put("after", bytes(1 << 20))
    assert bucket.list() == {"after": 1 << 20, "before": 1}


def test_an_outage_does_not_end_the_batches(mock: S3Mock) -> None:
    bucket = open_bucket("s3://bucket")
    mock.rules.append(refusing("POST", error(500, "InternalError")))
    bucket.delete(["x"])
    mock.rules.clear()
    mock.requests.clear()
    bucket.delete([str(number) for number in range(1001)])
    assert mock.requests == ["POST", "POST"]


@pytest.mark.parametrize(
    ("status", "code", "remedy"),
    [
        (301, "PermanentRedirect", "set AWS_REGION"),
        (400, "AuthorizationHeaderMalformed", "set AWS_REGION"),
        (400, "ExpiredToken", "renew the temporary credentials"),
        (403, "ExpiredToken", "renew the temporary credentials"),
        (403, "RequestTimeTooSkewed", "synchronise"),
        (403, "InvalidObjectState", "restore the object"),
        (403, "QuotaExceeded", "check that the server is healthy and not full"),
        (400, "KMS.DisabledException", "check that the bucket's KMS key"),
        (400, "EntityTooLarge", "raise the limit"),
        (403, "Unknown2", "check AWS_ACCESS_KEY_ID"),
    ],
)
def test_the_remedy_follows_from_the_code(mock: S3Mock, status: int, code: str, remedy: str) -> None:
    mock.rules.append(lambda method, headers: error(status, code))
    bucket = open_bucket("s3://bucket")
    for call in (
        bucket.list,
        lambda: bucket.get("x"),
        lambda: bucket.put("x", b"1"),
        lambda: bucket.put("x", bytes(1 << 20)),
        lambda: bucket.delete(["x"]),
    ):
        with pytest.raises(ArchiveError, match=re.escape(f"(HTTP status {status}, {code}): {remedy}")) as raised:
            call()
        assert "s3cret" not in str(raised.value)


def failed_key(code: str) -> Reply:
    return 200, f"<DeleteResult><Error><Key>x</Key><Code>{code}</Code><Message>s3cret</Message></Error></DeleteResult>"


@pytest.mark.parametrize(
    ("reply", "expected"),
    [
        (failed_key("AccessDenied"), "200, AccessDenied): check AWS_ACCESS_KEY_ID"),
        (failed_key("ExpiredToken"), "200, ExpiredToken): renew"),
        (error(200, "InternalError"), "200, InternalError): check that the server is healthy"),
        (error(200, "SlowDown"), "200, SlowDown): the server limits the requests"),
        (error(503, "SlowDown"), "503, SlowDown): the server limits the requests"),
    ],
)
def test_a_failed_batch_has_the_remedy_of_its_code(mock: S3Mock, reply: Reply, expected: str) -> None:
    mock.rules.append(refusing("POST", reply))
    with pytest.raises(ArchiveError, match=re.escape(expected)) as raised:
        open_bucket("s3://bucket").delete(["x"])
    assert "s3cret" not in str(raised.value)
    assert "DELETE" not in mock.requests


@pytest.mark.parametrize("size", [1, 1 << 20])
def test_an_upload_with_an_error_inside_a_200_fails(mock: S3Mock, size: int) -> None:
    mock.rules.append(refusing("PUT", error(200, "InternalError")))
    with pytest.raises(ArchiveError, match=r"200, but no valid response\): check that the server is healthy"):
        open_bucket("s3://bucket").put("x", bytes(size))


@pytest.mark.parametrize("prefix", ["", "0a"])
@pytest.mark.parametrize("page", [0, 1])
def test_a_listing_with_an_error_inside_a_200_is_never_taken_for_the_archive(
    mock: S3Mock, prefix: str, page: int
) -> None:
    """A member could found an empty cluster beside the backup, and a restore could stop early."""
    mock.objects, mock.page_objects = {f"a/{name}": b"1" for name in ("0a-1", "0a-2", "0a-3", "0b-1", LABEL)}, 2
    bucket = open_bucket("s3://bucket/a")
    whole = bucket.list(prefix)
    assert len(mock.requests) == (2 if prefix else 3)
    failing = {page}
    mock.rules.append(lambda *_: error(200, "InternalError") if len(mock.requests) - 1 in failing else None)
    mock.requests.clear()
    assert bucket.list(prefix) == whole
    # The request between the two attempts is for the label.
    failing.add(2 * page + 2)
    mock.requests.clear()
    with pytest.raises(ArchiveError, match=r"the listing is incomplete\): check that the server is healthy"):
        bucket.list(prefix)


@pytest.mark.parametrize(
    ("rate", "size", "silence_seconds"),
    [
        (8 * MBIT, 1536 << 10, 2),
        pytest.param(4 * MBIT, 16 << 20, 30, marks=pytest.mark.soak),
        pytest.param(MBIT, 16 << 20, 30, marks=pytest.mark.soak),
    ],
)
def test_transfers_that_share_a_link_may_outlast_the_timeout(
    mock: S3Mock, monkeypatch: pytest.MonkeyPatch, rate: int, size: int, silence_seconds: float
) -> None:
    data = random.Random(1).randbytes(size)
    mock.objects |= {"c": data, "d": data}
    sizes: list[str | None] = []
    mock.rules.append(lambda method, headers: sizes.append(headers["Content-Length"]))
    with slow_link(mock.endpoint, rate) as link, ThreadPoolExecutor(4) as pool:
        monkeypatch.setenv("AWS_ENDPOINT_URL", link.endpoint)
        bucket = S3Bucket("bucket", "", silence_seconds=silence_seconds)
        uploads = [pool.submit(bucket.put, name, data) for name in "ab"]
        assert [*pool.map(bucket.get, "cd")] == [data, data]
        assert [one.result() for one in uploads] == [None, None]
    assert (mock.objects, sizes.count(str(size))) == (dict.fromkeys("abcd", data), 2)


def test_a_black_hole_ends_an_upload(mock: S3Mock, monkeypatch: pytest.MonkeyPatch) -> None:
    with slow_link(mock.endpoint, 8 * MBIT) as link:
        monkeypatch.setenv("AWS_ENDPOINT_URL", link.endpoint)
        bucket = S3Bucket("bucket", "", silence_seconds=0.5)
        timer = threading.Timer(0.5, setattr, (link, "black_hole", True))
        timer.start()
        with pytest.raises(ArchiveError, match="did not respond in time"):
            bucket.put("x", bytes(16 << 20))
        timer.join()


@pytest.mark.parametrize("rules", [[], [object_lock]])
def test_a_server_that_answers_only_reads_ends_an_upload(mock: S3Mock, rules: list[Rule]) -> None:
    def hang(method: str, headers: Message) -> None:
        if method == "PUT":
            mock.closed.wait()

    mock.rules += [*rules, hang]
    with pytest.raises(ArchiveError, match="did not respond in time"):
        S3Bucket("bucket", "", silence_seconds=1).put("x", bytes(1 << 20))


def test_an_upload_that_alone_gets_no_response_is_given_up(mock: S3Mock) -> None:
    def hang(method: str, headers: Message) -> None:
        if method == "PUT" and int(headers.get("Content-Length", 0)):
            mock.closed.wait()

    bucket = S3Bucket("bucket", "", silence_seconds=2)
    bucket.put("x", bytes(16 << 20))
    mock.rules.append(hang)
    with pytest.raises(ArchiveError, match=r"has not accepted 1048576 bytes within \d+ s"):
        bucket.put("x", bytes(1 << 20))
