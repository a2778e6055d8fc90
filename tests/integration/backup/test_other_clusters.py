"""Two histories meet in one archive. The cluster reports that, and no command chooses between them.

Guarantees: separate-timelines.
"""

import re
import shutil
from pathlib import Path

import pytest

from raftkv.admin.doctor.remedies import Remedy
from raftkv.backup.archive import Bucket, Catalog, open_bucket
from raftkv.backup.archiver import Problem
from tests.integration.backup.operating import (
    ExportRefused,
    check_backup_works,
    export,
    flags,
    key_file,
    logged,
    problems,
    reported,
    restart,
    timeline_of,
    wait_checked,
)
from tests.integration.cluster.archives import put, wait_archived
from tests.support.builders.founders import create_initial_data
from tests.support.builders.restoring import raftctl, restore_flags
from tests.support.programs.processes import Cluster, cluster
from tests.support.remedies import advised, attempt, quoted, run


def test_a_restart_on_an_empty_volume_is_not_taken_for_the_cluster(bucket: Bucket, tmp_path: Path) -> None:
    with cluster(tmp_path, 1, *flags(bucket)) as running, key_file() as identity:
        (member,) = running.members
        put(running, "one")
        lost = wait_archived(bucket, put(running, "two")).timeline
        member.kill()
        shutil.rmtree(member.data)
        create_initial_data(member)
        running.start()
        empty = wait_archived(bucket, 1, other_than=lost).timeline

        line = reported(member, Problem.UNRELATED, lost)
        assert "restore it with --restore-from" in line
        assert "delete the last backup with --force" in attempt(running, quoted(line, "raftctl backup prune")).stderr
        with pytest.raises(ExportRefused, match="unrelated timelines") as refused:
            export(bucket)
        choices = re.findall(r"--timeline (\w+) \(cluster \w+ of m0; (\d+) keys", str(refused.value))
        assert dict(choices) == {lost: "2", empty: "0"}
        listed = run(running, f"raftctl backup list {bucket.url}")
        assert all(words in listed for words in (lost, empty, "m0", "2 keys", "0 keys")), listed
        assert export(bucket, "--timeline", lost).keys() == {b"one", b"two"}

        member.kill()
        shutil.rmtree(member.data)
        member.arguments += ["--restore-from", bucket.url, "--restore-timeline", lost]
        member.set_flag("--restore-identity", str(identity))
        running.start()
        prune = quoted(logged(member, Problem.UNRELATED, empty), "raftctl backup prune")
        wait_checked(member, 1)

        # The restore has superseded the lost timeline, which no retention covers any more.
        assert lost in run(running, f"raftctl backup prune {bucket.url} --dry-run")
        assert export(bucket, "--timeline", lost).keys() == {b"one", b"two"}
        run(running, f"{prune} --timeline {lost}")
        assert {span.timeline for span in Catalog.read(bucket).spans} == {timeline_of(member)}
        check_backup_works(running, bucket)
        assert export(bucket).keys() == {b"one", b"two", b"latest"}


def test_staging_on_the_same_url_never_reaches_production(storage: str, bucket: Bucket, tmp_path: Path) -> None:
    with (
        cluster(tmp_path / "production", 1, *flags(bucket)) as production,
        Cluster(tmp_path / "staging", 1, *flags(bucket)) as staging,
        production.client() as client,
        key_file() as identity,
    ):
        (member,), (intruder,) = production.members, staging.members
        then = client.put("/app/mode", "production")
        own = wait_archived(bucket, then).timeline
        create_initial_data(intruder)
        staging.start()
        assert put(staging, "/app/mode", "staging") == then
        other = wait_archived(bucket, then, other_than=own).timeline

        assert "Give each cluster its own --backup-url" in reported(member, Problem.SECOND_WRITER, other)
        logged(intruder, Problem.SECOND_WRITER, own)
        for options in ((), ("--rev", str(then))):
            with pytest.raises(ExportRefused, match="unrelated timelines"):
                export(bucket, *options)
        client.admin.compact(client.put("/app/mode", "mistake"))
        run(production, f"raftctl revert /app/ --prefix --from {bucket.url} --identity {identity} --rev {then} --yes")
        assert [item.value for item in client.scan()] == [b"production"]

        separate = open_bucket(f"{storage}/staging")
        restart(intruder, "--backup-url", separate.url)
        run(staging, quoted(logged(intruder, Problem.URL), "raftctl backup init"))
        check_backup_works(staging, separate)
        staging.kill()
        run(production, f"raftctl backup prune {bucket.url} --timeline {other}")
        check_backup_works(production, bucket)


def test_a_copy_of_the_data_directory_does_not_write_to_the_same_timeline(bucket: Bucket, tmp_path: Path) -> None:
    """The copy has the same cluster ID and the same timeline, as after the cloning of a virtual machine."""
    with (
        cluster(tmp_path / "original", 1, *flags(bucket)) as original,
        Cluster(tmp_path / "copy", 1, *flags(bucket)) as copy,
    ):
        (member,) = original.members
        own = wait_archived(bucket, put(original, "shared")).timeline
        member.stop()
        shutil.copytree(member.data, copy.members[0].data)
        original.start()
        wait_archived(bucket, put(original, "original"))
        copy.start()
        other = wait_archived(bucket, put(copy, "copy"), other_than=own).timeline

        reported(member, Problem.SECOND_WRITER, other)
        copy.kill()
        with pytest.raises(ExportRefused, match="timelines that have diverged"):
            export(bucket)
        assert export(bucket, "--timeline", own).keys() == {b"shared", b"original"}
        assert export(bucket, "--timeline", other).keys() == {b"shared", b"copy"}


@pytest.mark.parametrize(
    "how", ["archive", pytest.param("snapshot", marks=pytest.mark.soak), pytest.param("forced", marks=pytest.mark.soak)]
)
def test_a_site_that_returns_reports_that_it_was_replaced(tmp_path: Path, how: str) -> None:
    bucket, file = open_bucket(f"file://{tmp_path}/archive"), tmp_path / "saved.db"
    # A forced start waits for an election timeout.
    settings = (*flags(bucket, None), "--election-timeout", "1000")
    with (
        cluster(tmp_path / "old", 1, *settings) as old,
        Cluster(tmp_path / "new", 1, *settings) as new,
    ):
        (member,), (successor,) = old.members, new.members
        own = wait_archived(bucket, put(old, "shared")).timeline
        run(old, f"raftctl snapshot save {file}")
        member.kill()
        if how == "archive":
            successor.set_flag("--restore-from", bucket.url)
        elif how == "snapshot":
            assert raftctl("snapshot", "restore", str(file), *restore_flags(new, 0)).returncode == 0
        else:
            shutil.copytree(member.data, successor.data)
            successor.arguments.append("--force-new-cluster")
        new.start()
        other = wait_archived(bucket, put(new, "new"), other_than=own).timeline
        # A successor that is down is in the greatest danger, because its timeline does not grow.
        successor.kill()

        old.start()
        wait_checked(member, put(old, "late"))
        assert "this cluster was replaced" in logged(member, Problem.REPLACED, other)
        found = advised(old.endpoints, "cluster-replaced", Remedy.RETIRE_CLUSTER)
        assert (found["severity"], problems(member)) == ("critical", {Problem.REPLACED})
        assert f"{own} was replaced by {other}" in attempt(old, *found["commands"]).stderr
        assert f"has replaced {own}" in attempt(old, f"raftctl backup prune {bucket.url} --timeline {other}").stderr

        # Forcing the old site to start does not supersede its successor.
        member.arguments.append("--force-new-cluster")
        restart(member)
        wait_checked(member, put(old, "forced"))
        assert timeline_of(member) != own
        logged(member, Problem.REPLACED, other)
        assert "backup prune" not in member.log()
        member.stop()
        assert "Nothing to prune" in run(old, f"raftctl backup prune {bucket.url}")
        assert export(bucket, "--timeline", other).keys() == {b"shared", b"new"}
        assert export(bucket, "--timeline", own).keys() == {b"shared", b"late"}


def test_a_cluster_keeps_serving_beside_a_deliberate_restore(tmp_path: Path) -> None:
    bucket, separate = (open_bucket(f"file://{tmp_path}/{name}") for name in ("archive", "separate"))
    with (
        cluster(tmp_path / "old", 1, *flags(bucket)) as old,
        key_file() as key,
        Cluster(tmp_path / "new", 1, *flags(bucket), "--restore-from", bucket.url, f"--restore-identity={key}") as new,
    ):
        (member,), (copy,) = old.members, new.members
        wait_archived(bucket, put(old, "shared"))
        copy.start()
        assert copy.wait() == 1
        copy.set_flag("--restore-token", re.findall(r"\w+-live", copy.log())[-1])
        new.start()
        advised(old.endpoints, "cluster-replaced", Remedy.LEAVE_ARCHIVE)
        put(old, "late")
        logged(copy, Problem.SECOND_WRITER)
        restart(member, "--backup-url", separate.url)
        run(old, quoted(logged(member, Problem.URL), "raftctl backup init"))
        check_backup_works(old, separate)
