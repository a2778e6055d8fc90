"""Continuous backup of real members to a directory, while members and the archive fail.

Guarantees: archive-lag.
"""

import fcntl
import json
import re
import shutil
import signal
import time
from pathlib import Path

import pytest

from raftkv.backup.archive import ArchiveError, BlockDecoder, Bucket, Catalog, Span, Target, open_bucket, verify
from raftkv.backup.archiver import ArchiveOptions
from raftkv.testing import Program, until
from tests.integration.cluster.archives import (
    exported_keys,
    lost_seconds,
    metric,
    point,
    put,
    seconds_not_exported,
    wait_archived,
    wait_for_more,
    writing,
)
from tests.support.builders.founders import create_initial_data
from tests.support.builders.restoring import raftctl, restore_flags
from tests.support.paths import PYTHONPATH
from tests.support.programs.processes import STABLE_LEADER, Cluster, cluster, wait_log


@pytest.fixture
def bucket(tmp_path: Path) -> Bucket:
    return open_bucket(f"file://{tmp_path}/archive")


def doctor(running: Cluster) -> dict:
    flags = ("--endpoints", running.endpoints, "--command-timeout", "60s", "--observe", "1s", "-w", "json")
    return json.loads(raftctl("doctor", *flags).stdout)


def check_no_gap(bucket: Bucket, first: Span, revision: int) -> None:
    """Check that the first base backup alone leads to a revision."""
    span = wait_archived(bucket, revision)
    assert (span.timeline, span.first, span.base_backups) == (first.timeline, first.first, 1)
    assert len(verify(bucket, BlockDecoder()).spans) == 1


def test_elections_and_restarts_leave_no_gap(bucket: Bucket, tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "--backup-url", bucket.url) as running:
        first = wait_archived(bucket, 1)
        with writing(running) as writes:
            for end in ("kill", "stop"):
                wait_for_more(writes)
                leader = running.leader()
                getattr(leader, end)()
                wait_for_more(writes)
                # A restart empties a member's backlog, so several can leave a gap unless the archive keeps up.
                wait_archived(bucket, writes[-1].revision)
                running.start()
        check_no_gap(bucket, first, writes[-1].revision)
        assert exported_keys(bucket, Target(), tmp_path).items() >= {one.key: one.key for one in writes}.items()
        until(lambda: not any(metric(one, "age_seconds") for one in running.members), "all members report the age 0")
        assert [metric(one, "gaps_total") for one in running.members] == [0, 0, 0]


def test_a_stop_archives_the_last_write_and_a_start_continues_there(bucket: Bucket, tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "--backup-url", bucket.url) as running:
        first = wait_archived(bucket, 1)
        with running.client() as client:
            # An upload has then just ended, so the next one is half a second away.
            wait_archived(bucket, client.put("before", "1"))
            revision = client.put("last", "1")
        running.members[0].stop()
        if "the archive is too slow" in running.members[0].log():
            return  # A stop waits only two seconds for a stalled disk.
        assert Catalog.read(bucket).spans[-1].last.revision == revision
        running.start()
        check_no_gap(bucket, first, put(running, "after"))


def test_the_loss_of_all_members_costs_at_most_two_seconds(bucket: Bucket, tmp_path: Path) -> None:
    def keeps_up() -> bool:
        acknowledged = writes[:]
        assert lost_seconds(acknowledged, Catalog.read(bucket).spans[-1].last.revision) <= 2
        return lost_seconds(acknowledged, 0) > 4

    with cluster(tmp_path, 3, "--backup-url", bucket.url, *STABLE_LEADER) as running:
        wait_archived(bucket, 1)
        with writing(running) as writes:
            # A single kill could come right after an upload, so the bound is also checked at every moment before it.
            until(keeps_up, "the cluster has written for four seconds")
            for member in running.members:
                member.signal(signal.SIGKILL)
    assert seconds_not_exported(bucket, writes, tmp_path) <= 2


def test_an_unwritable_archive_is_reported_and_archiving_resumes(bucket: Bucket, tmp_path: Path) -> None:
    link, mounted, broken = tmp_path / "archive", tmp_path / "mounted", tmp_path / "file"
    mounted.mkdir()
    broken.touch()
    point(link, mounted)
    with cluster(tmp_path, 3, "--backup-url", bucket.url, *STABLE_LEADER) as running:
        first, leader = wait_archived(bucket, 1), running.leader()
        # Members publish their names at the start. These writes take no revision, but count for the age.
        until(lambda: not metric(leader, "age_seconds"), "every write of the start is archived")
        until(lambda: metric(leader, "intact_revision"), "the leader has checked its base backup")
        point(link, broken)
        began = time.monotonic()
        put(running, "during")
        wait_log(leader, "the backup is ")
        assert re.search(r"the backup is \d\d+ s old: cannot \w+ .*\(Not a directory\): check", leader.log())
        assert metric(leader, "failures_total") > 0
        until(lambda: all(metric(one, "age_seconds") >= 10 for one in running.members), "all members report the age")
        assert 10 <= doctor(running)["backup_age_seconds"] <= time.monotonic() - began
        revision = put(running, "later")
        point(link, mounted)
        check_no_gap(bucket, first, revision)
        wait_log(leader, "the backup's problem (upload) has ended")
        until(lambda: not metric(leader, "age_seconds"), "the leader reports the age 0")
        until(lambda: doctor(running)["backup_age_seconds"] == 0, "the doctor reports the age 0")
    assert exported_keys(bucket, Target(), tmp_path).keys() == {b"during", b"later"}


@pytest.mark.soak
def test_the_doctor_warns_of_an_old_backup_and_of_a_missing_flag(bucket: Bucket, tmp_path: Path) -> None:
    (tmp_path / "archive").touch()
    with Cluster(tmp_path, 3, "--backup-url", bucket.url) as running:
        running.members[2].set_flag("--backup-url", "")
        create_initial_data(*running.members)
        running.start()
        put(running, "key")
        wanted = {"backup-old", "backup-partial"}
        until(lambda: wanted <= {one["code"] for one in doctor(running)["findings"]}, "the doctor warns", pause=5)


def test_a_frozen_archive_blocks_nothing_and_memory_is_bounded(bucket: Bucket, tmp_path: Path) -> None:
    limit = ArchiveOptions(retention_seconds=1).backlog_bytes
    program = Program.python(
        "tests.integration.cluster.backup.freezable", PYTHONPATH=PYTHONPATH, TEST_ARCHIVE_LOCK=f"{tmp_path}/lock"
    )
    with (
        (tmp_path / "lock").open("wb") as lock,
        cluster(tmp_path, 1, "--backup-url", bucket.url, program=program) as running,
    ):
        (member,) = running.members
        before = put(running, "before")
        wait_archived(bucket, before)
        fcntl.flock(lock, fcntl.LOCK_EX)
        with running.client() as client:
            for _ in range((limit >> 20) + 24):
                client.put("large", bytes(1 << 20))
        assert limit / 2 < metric(member, "backlog_bytes") <= limit
        assert metric(member, "age_seconds") > 0
        revision = put(running, "large", "last")

        fcntl.flock(lock, fcntl.LOCK_UN)
        wait_archived(bucket, revision)
        until(lambda: not metric(member, "age_seconds"), "the member reports the age 0")
        assert metric(member, "gaps_total") == 1
        old, new = Catalog.read(bucket).spans
        assert exported_keys(bucket, Target(revision=before), tmp_path) == {b"before": b"1"}
        with pytest.raises(ArchiveError, match=rf"does not cover .* \(--rev {old.last.revision}\)"):
            exported_keys(bucket, Target(revision=old.last.revision + 1), tmp_path)

        fcntl.flock(lock, fcntl.LOCK_EX)
        put(running, "unarchived")
        member.stop()
        assert "the last changes were not archived: the archive is too slow" in member.log()
        running.start()
        revision = put(running, "after")
        fcntl.flock(lock, fcntl.LOCK_UN)
        assert wait_archived(bucket, revision).timeline == new.timeline
    expected = {b"before": b"1", b"large": b"last", b"unarchived": b"1", b"after": b"1"}
    assert exported_keys(bucket, Target(), tmp_path) == expected


@pytest.mark.parametrize("way", ["restore", "rollback"])
def test_another_history_begins_a_new_timeline(way: str, bucket: Bucket, tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "--backup-url", bucket.url) as running:
        (member,) = running.members
        shared = put(running, "shared")
        wait_archived(bucket, shared)
        member.stop()
        shutil.copytree(member.data, tmp_path / "copy")
        running.start()
        old = wait_archived(bucket, put(running, "old"))
        member.stop()

        shutil.rmtree(member.data)
        if way == "restore":
            exported_keys(bucket, Target(revision=shared), tmp_path)
            # With the original token and without a gap, even the cluster ID and the revision are the same as before.
            flags = *restore_flags(running, 0, "etcd-cluster"), "--bump-revision=0"
            done = raftctl("snapshot", "restore", str(tmp_path / "exported.db"), *flags)
            assert done.returncode == 0, done.stderr
        else:
            (tmp_path / "copy").rename(member.data)
        running.start()
        new = wait_archived(bucket, put(running, "new"), other_than=old.timeline)

    # Both histories have a revision with this number.
    assert new.last.revision == old.last.revision
    # A snapshot file does not say where it comes from, and nobody has asked for the rollback. So the user must choose.
    with pytest.raises(ArchiveError, match="unrelated timelines" if way == "restore" else "have diverged"):
        exported_keys(bucket, Target(), tmp_path)
    assert exported_keys(bucket, Target(timeline=new.timeline), tmp_path) == {b"shared": b"1", b"new": b"1"}
    assert exported_keys(bucket, Target(timeline=old.timeline), tmp_path) == {b"shared": b"1", b"old": b"1"}
    for timeline in (old.timeline, new.timeline):
        assert verify(bucket, BlockDecoder(), timeline=timeline).spans


def test_force_new_cluster_begins_one_new_timeline(bucket: Bucket, tmp_path: Path) -> None:
    """Nothing in the archive contradicts the survivor, but the members that it has left behind may still be running."""
    with cluster(tmp_path, 2, "--backup-url", bucket.url) as running:
        old, survivor = wait_archived(bucket, put(running, "old")), running.members[0]
        running.kill()
        running.members[:] = [survivor]
        survivor.arguments.append("--force-new-cluster")
        running.start()
        new = wait_archived(bucket, put(running, "new"))
        assert new.timeline != old.timeline
        survivor.stop()
        running.start()
        assert wait_archived(bucket, put(running, "later")).timeline == new.timeline
    assert exported_keys(bucket, Target(), tmp_path).keys() == {b"old", b"new", b"later"}
    assert exported_keys(bucket, Target(timeline=old.timeline), tmp_path).keys() == {b"old"}
