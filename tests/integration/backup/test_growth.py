"""What bounds the number of objects: --backup-interval, and the permission to delete those that are merged."""

import json
import time
import uuid
from collections.abc import Callable
from pathlib import Path

from raftkv.backup.archive import Bucket, open_bucket
from raftkv.backup.archiver import Problem
from raftkv.backup.archiver.retention import MERGED
from raftkv.testing import until
from tests.integration.backup.operating import (
    check_backup_works,
    export,
    flags,
    reported,
    wait_checked,
)
from tests.integration.cluster.archives import metric, point, put, wait_archived, writing
from tests.support.faults.file_server import mounted
from tests.support.programs.processes import Cluster, cluster
from tests.support.programs.s3_server import UNPRIVILEGED, S3Server


def segments(bucket: Bucket) -> set[str]:
    return {name for name in bucket.list() if "-changes-" in name}


def test_the_interval_limits_the_uploads(bucket: Bucket, tmp_path: Path) -> None:
    began = time.monotonic()
    with cluster(tmp_path, 1, "--backup-url", bucket.url, "--backup-interval", "3s") as running:
        (member,) = running.members
        wait_archived(bucket, 1)
        with writing(running) as writes:
            until(lambda: writes and writes[-1].time - writes[0].time > 2, "the cluster has written for two seconds")
        wait_archived(bucket, writes[-1].revision)
        # The first upload may take two objects: only the entries of the leader's own term have exact times.
        assert len(segments(bucket)) <= 2 + (time.monotonic() - began) / 3
        assert metric(member, "interval_seconds") == 3
    assert export(bucket).keys() >= {one.key for one in writes}


def test_a_key_that_may_not_delete_is_reported(server: S3Server, tmp_path: Path) -> None:
    name = uuid.uuid4().hex
    bucket = open_bucket(f"s3://{name}/archive")

    def allow(*actions: str) -> None:
        resources = [f"arn:aws:s3:::{name}", f"arn:aws:s3:::{name}/*"]
        statement = {"Effect": "Allow", "Principal": "*", "Action": actions, "Resource": resources}
        server.request("PUT", f"{name}?policy=", json.dumps({"Version": "2012-10-17", "Statement": [statement]}))

    others = "s3:GetObject", "s3:PutObject", "s3:ListBucket"
    server.request("PUT", name)
    allow(*others)
    with Cluster(tmp_path, 1, *flags(bucket)) as running:
        for variable, value in UNPRIVILEGED.items():
            running.members[0].set_variable(variable, value)
        running.start()
        check_failing_deletions(running, bucket, "permission", lambda: allow(*others, "s3:DeleteObject"))


def test_a_mount_that_forbids_deletions_is_reported(tmp_path: Path) -> None:
    share, link = tmp_path / "share", tmp_path / "archive"
    bucket = open_bucket(f"file://{link}")
    share.mkdir()
    with mounted(share, tmp_path / "mount", "--delete-deny") as mount:
        point(link, mount)
        with cluster(tmp_path, 1, *flags(bucket)) as running:
            check_failing_deletions(running, bucket, "writable", lambda: point(link, share))


def check_failing_deletions(running: Cluster, bucket: Bucket, advice: str, remedy: Callable[[], None]) -> None:
    """Check that the backup works without deletions, and that merging resumes after the remedy.

    Args:
        running: a cluster of one member, which may not delete.
        bucket: its archive.
        advice: words of the remedy in its log.
        remedy: allows it to delete.
    """
    (member,) = running.members
    for number in range(MERGED + 1):
        wait_archived(bucket, put(running, f"key-{number}"))
    reported(member, Problem.DELETION, advice)
    wait_checked(member, put(running, "during"))
    assert b"during" in export(bucket)
    left = segments(bucket)
    remedy()
    check_backup_works(running, bucket)
    until(lambda: len(left - segments(bucket)) >= MERGED, "the merged segments are deleted")
