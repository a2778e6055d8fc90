"""A member has other recipients than its archive, or none. It keeps serving, reports that, and uploads nothing.

Guarantees: separate-timelines.
"""

import os
import shutil
from pathlib import Path

import pytest
from pyrage.x25519 import Identity

from raftkv.backup.archive import Bucket, Catalog
from raftkv.backup.archive.names import LABEL
from raftkv.backup.archiver import Problem
from tests.integration.backup.operating import (
    KEY,
    ExportRefused,
    check_backup_works,
    elect,
    export,
    flags,
    logged,
    objects,
    recipient,
    reported,
    restart,
)
from tests.integration.cluster.archives import put, wait_archived
from tests.support.builders.founders import create_initial_data
from tests.support.programs.processes import Cluster, cluster
from tests.support.remedies import attempt, quoted, run

SECRET = os.urandom(4096)
"""A value that compression leaves as it is."""


def check_no_plain_text(bucket: Bucket) -> None:
    assert not [name for name, data in objects(bucket).items() if SECRET[2000:2032] in data]


def test_a_member_without_recipients_writes_no_plain_text(bucket: Bucket, tmp_path: Path) -> None:
    with cluster(tmp_path, 1, *flags(bucket)) as running:
        (member,) = running.members
        before = wait_archived(bucket, put(running, "before", SECRET))
        restart(member, "--backup-recipient", "")
        put(running, "without the flag", SECRET)
        reported(member, Problem.RECIPIENTS, "Correct --backup-recipient, or stop encrypting")

        # Without its data, the member has no memory of the archive.
        member.stop()
        member.data.rename(tmp_path / "volume")
        create_initial_data(member)
        running.start()
        put(running, "without the volume", SECRET)
        logged(member, Problem.RECIPIENTS)

        # Without the label, only the objects show that the archive is encrypted.
        bucket.delete([LABEL])
        refused = attempt(running, quoted(logged(member, Problem.MISSING), "raftctl backup init"))
        assert (refused.status, "is encrypted" in refused.stderr) == (1, True), refused.stderr
        member.stop()
        check_no_plain_text(bucket)
        assert [span.last.revision for span in Catalog.read(bucket).spans] == [before.last.revision]

        shutil.rmtree(member.data)
        (tmp_path / "volume").rename(member.data)
        member.set_flag("--backup-recipient", recipient(KEY))
        running.start()
        run(running, quoted(logged(member, Problem.MISSING, recipient(KEY)), "raftctl backup init"))
        check_backup_works(running, bucket)
    check_no_plain_text(bucket)


def test_founders_with_different_recipients_create_no_archive(bucket: Bucket, tmp_path: Path) -> None:
    """Otherwise the first election would decide whether the archive is encrypted."""
    with Cluster(tmp_path, 2, *flags(bucket)) as running:
        odd, right = running.members
        odd.set_flag("--backup-recipient", "")
        for flag in ("--backup-url", "--backup-recipient"):
            right.set_flag(flag, "")
        running.start()
        put(running, "secret", SECRET)
        elect(running, odd)
        logged(odd, Problem.UPLOAD, "start all members with --backup-url")

        right.set_flag("--backup-url", bucket.url)
        restart(right, "--backup-recipient", recipient(KEY))
        for leader in (odd, right):
            elect(running, leader)
            logged(leader, Problem.RECIPIENTS, "give all members the same --backup-recipient")
        assert not bucket.list()
        restart(odd, "--backup-recipient", recipient(KEY))
        check_backup_works(running, bucket)
    check_no_plain_text(bucket)


def test_a_new_key_is_only_used_once_the_operator_confirms_it(bucket: Bucket, tmp_path: Path) -> None:
    new = Identity.generate()
    with cluster(tmp_path, 3, *flags(bucket)) as running:
        before = put(running, "before", SECRET)
        wait_archived(bucket, before)
        first = running.serving_members(running.leader())[0]
        restart(first, "--backup-recipient", recipient(new))
        line = logged(first, Problem.RECIPIENTS, recipient(new))
        elect(running, first)
        put(running, "during", SECRET)
        reported(first, Problem.RECIPIENTS)
        assert Catalog.read(bucket).spans[-1].last.revision == before

        run(running, quoted(line, "raftctl backup init"))
        for member in running.serving_members(first):
            logged(member, Problem.RECIPIENTS)
            restart(member, "--backup-recipient", recipient(new))
        # A new base backup makes the old key unnecessary for the newest state.
        check_backup_works(running, bucket, new)
        with pytest.raises(ExportRefused, match="encrypted for another key"):
            export(bucket)
        assert export(bucket, "--rev", str(before)) == {b"before": SECRET}
    check_no_plain_text(bucket)
