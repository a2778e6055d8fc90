"""A member does not find the cluster's archive. It keeps serving, reports that, and creates no other archive.

Guarantees: separate-timelines.
"""

import contextlib
import signal
import uuid
from pathlib import Path

import pytest

from raftkv.backup.archive import ArchiveError, Bucket, Catalog, open_bucket
from raftkv.backup.archive.names import LABEL
from raftkv.backup.archiver import Problem
from raftkv.testing import until
from tests.integration.backup.operating import (
    check_backup_works,
    elect,
    export,
    flags,
    logged,
    objects,
    reported,
    restart,
    wait_checked,
)
from tests.integration.cluster.archives import metric, put, wait_archived
from tests.support.programs.processes import Process, cluster
from tests.support.programs.s3_server import BUCKET, S3Server, started_server
from tests.support.remedies import quoted, run


def exists(bucket: Bucket) -> bool:
    """Return whether an archive has a directory, or a label on S3."""
    scheme, path = bucket.url.split("://")
    return Path(path).exists() if scheme == "file" else LABEL in bucket.list()


def take_away(bucket: Bucket, leader: Process) -> dict[str, bytes]:
    """Leave an empty mount point, or an empty prefix on S3. Return the objects, with the label last."""
    scheme, path = bucket.url.split("://")
    leader.pause()
    taken = objects(bucket)
    if scheme == "file":
        Path(path).rename(leader.directory / "unmounted")
    else:
        bucket.delete([*taken])
    leader.signal(signal.SIGCONT)
    return dict(sorted(taken.items(), key=lambda item: item[0] == LABEL))


def test_a_mount_that_is_missing_at_the_first_start_is_not_created(tmp_path: Path) -> None:
    bucket = open_bucket(f"file://{tmp_path}/mount/archive")
    with cluster(tmp_path, 1, *flags(bucket)) as running:
        put(running, "during")
        reported(running.members[0], Problem.UPLOAD, f"it is mounted, and that {tmp_path}/mount exists")
        assert not (tmp_path / "mount").exists()
        (tmp_path / "mount").mkdir()
        check_backup_works(running, bucket)


def test_a_bucket_that_is_missing_at_the_first_start_is_not_created(server: S3Server, tmp_path: Path) -> None:
    """SeaweedFS would create it at the first write."""
    name = uuid.uuid4().hex
    bucket = open_bucket(f"s3://{name}/archive")
    with cluster(tmp_path, 1, *flags(bucket)) as running:
        put(running, "during")
        reported(running.members[0], Problem.UNREACHABLE, "create the bucket")
        with pytest.raises(ArchiveError, match="NoSuchBucket"):
            bucket.list()
        server.request("PUT", name)
        check_backup_works(running, bucket)


@pytest.mark.parametrize("storage", ["directory", "s3"], indirect=True)
def test_an_archive_that_is_gone_is_only_created_again_on_request(bucket: Bucket, tmp_path: Path) -> None:
    with cluster(tmp_path, 1, *flags(bucket)) as running:
        (member,) = running.members
        wait_checked(member, put(running, "before"))
        take_away(bucket, member)
        put(running, "while running")
        logged(member, Problem.MISSING, "is gone, or is not mounted here")
        until(lambda: not metric(member, "intact_revision"), "the result of the last check is withdrawn")

        restart(member)
        put(running, "after a restart")
        line = reported(member, Problem.MISSING)
        assert not exists(bucket)
        run(running, quoted(line, "raftctl backup init"))
        check_backup_works(running, bucket)


@pytest.mark.soak
def test_an_archive_that_returns_is_continued(bucket: Bucket, tmp_path: Path) -> None:
    with cluster(tmp_path, 1, *flags(bucket)) as running:
        (member,) = running.members
        before = put(running, "before")
        wait_checked(member, before)
        taken = take_away(bucket, member)
        logged(member, Problem.MISSING)
        put(running, "during")
        if bucket.url.startswith("file:"):
            (tmp_path / "unmounted").rename(bucket.url.removeprefix("file://"))
        else:
            for name, data in taken.items():
                bucket.put(name, data)
        check_backup_works(running, bucket)
        assert export(bucket, "--rev", str(before)).keys() == {b"before"}


def test_another_url_is_only_used_once_the_operator_moves_there(storage: str, bucket: Bucket, tmp_path: Path) -> None:
    other = open_bucket(f"{storage}/other")
    with cluster(tmp_path, 3, *flags(bucket)) as running:
        first, leader = wait_archived(bucket, 1), running.leader()
        odd = running.serving_members(leader)[0]
        restart(odd, "--backup-url", other.url)
        line = reported(odd, Problem.URL, f"--backup-url {other.url}, but the cluster archives to {bucket.url}")
        wait_archived(bucket, put(running, "as a follower"))

        elect(running, odd)
        unarchived = put(running, "as the leader")
        reported(odd, Problem.URL)
        assert not exists(other)
        # The other members have kept the changes.
        elect(running, leader)
        assert wait_archived(bucket, unarchived).first == first.first

        run(running, quoted(line, "raftctl backup init"))
        elect(running, odd)
        for member in running.serving_members(odd):
            logged(member, Problem.URL, f"the cluster archives to {other.url}")
            restart(member, "--backup-url", f"{other.url}/")
        check_backup_works(running, other)
        assert export(bucket).keys() == {b"as a follower", b"as the leader"}


@pytest.mark.soak
def test_the_url_of_another_clusters_archive_is_not_followed(storage: str, bucket: Bucket, tmp_path: Path) -> None:
    foreign = open_bucket(f"{storage}/foreign")
    with cluster(tmp_path / "foreign", 1, *flags(foreign)):
        timeline = wait_archived(foreign, 1).timeline
    with cluster(tmp_path / "own", 1, *flags(bucket)) as running:
        (member,) = running.members
        wait_archived(bucket, 1)
        restart(member, "--backup-url", foreign.url)
        put(running, "during")
        reported(member, Problem.URL, "Give all members the same URL")
        restart(member, "--backup-url", bucket.url)
        assert [*Catalog.read(foreign).timelines] == [timeline]
        check_backup_works(running, bucket)


def test_the_same_path_on_another_disk_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The path depends on the working directory, which stands for the mounts of a machine."""
    bucket = open_bucket("file:///proc/self/cwd/archive")
    (tmp_path / "local").mkdir()
    monkeypatch.chdir(tmp_path)
    check_other_storage(bucket, contextlib.chdir(tmp_path / "local"), tmp_path)


@pytest.mark.soak
def test_the_same_bucket_on_another_server_is_reported(server: S3Server, tmp_path: Path) -> None:
    with started_server(tmp_path / "s3") as other:
        check_other_storage(open_bucket(f"s3://{BUCKET}/{uuid.uuid4().hex}"), other.selected(), tmp_path)


def check_other_storage(bucket: Bucket, elsewhere: contextlib.AbstractContextManager[None], directory: Path) -> None:
    """Check the reports of a follower that starts `elsewhere`, where the URL of `bucket` leads to other storage."""
    with cluster(directory, 3, *flags(bucket)) as running:
        wait_archived(bucket, 1)
        odd = running.serving_members(running.leader())[0]
        with elsewhere:
            restart(odd)
            line = logged(odd, Problem.MISSING, "Check that all members see the same storage")
            # The operator skips that check.
            run(running, quoted(line, "raftctl backup init"))
        reported(odd, Problem.UNSHARED, "check the mount, or AWS_ENDPOINT_URL")
        restart(odd)
        elect(running, odd)
        check_backup_works(running, bucket)
