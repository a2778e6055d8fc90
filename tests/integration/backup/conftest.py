"""Fixtures that run a test once with a directory, and once with SeaweedFS."""

import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.backup.archive import Bucket, open_bucket
from tests.support.programs.s3_server import BUCKET, S3Server, started_server


@pytest.fixture(scope="package")
def shared_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    """One server per worker for the tests of this folder, because a new one delays writes for 15 seconds."""
    with started_server(tmp_path_factory.mktemp("s3")) as running:
        yield running


@pytest.fixture
def server(shared_server: S3Server) -> Iterator[S3Server]:
    """The shared server, to which the AWS_* variables point during the test. The test must leave it running."""
    with shared_server.selected():
        yield shared_server


@pytest.fixture(params=["directory", pytest.param("s3", marks=pytest.mark.soak)])
def storage(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """The URL of an empty folder, in which the test may create archives. A test may ask for S3 in CI too."""
    if request.param == "s3":
        request.getfixturevalue("server")
        return f"s3://{BUCKET}/{uuid.uuid4().hex}"
    (tmp_path / "mount").mkdir()
    return f"file://{tmp_path}/mount"


@pytest.fixture
def bucket(storage: str) -> Bucket:
    """An archive in `storage` that does not exist yet."""
    return open_bucket(f"{storage}/archive")
