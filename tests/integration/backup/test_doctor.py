"""Each test provokes a finding of `raftctl doctor` about the backup, follows its advice, and checks the result."""

import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from pyrage.x25519 import Identity

from raftkv.admin.doctor.backups import OLD_SECONDS, OVERDUE_SECONDS
from raftkv.admin.doctor.remedies import Remedy
from raftkv.backup.archive import Bucket, open_bucket
from raftkv.backup.archive.names import LABEL
from raftkv.backup.archiver import Problem
from raftkv.testing import until
from tests.integration.backup.operating import (
    KEY,
    check_backup_works,
    flags,
    key_file,
    logged,
    recipient,
    restart,
    timeline_of,
    wait_checked,
)
from tests.integration.cluster.archives import metric
from tests.integration.cluster.store_files import flip_bit
from tests.support.builders.founders import create_initial_data
from tests.support.faults.small_disk import mounted
from tests.support.faults.wrong_clock import WrongClock
from tests.support.programs.processes import Cluster, cluster, wait_log
from tests.support.remedies import advised, attempt, check_healthy, doctor, follower, quoted, run, wait_gone, write

soak = pytest.mark.soak


@pytest.fixture
def archive(tmp_path: Path) -> Path:
    return tmp_path / "archive"


@pytest.fixture
def bucket(archive: Path) -> Bucket:
    """Only a directory, because the doctor does not see the storage."""
    return open_bucket(f"file://{archive}")


@pytest.fixture
def one(bucket: Bucket, tmp_path: Path) -> Iterator[Cluster]:
    """A sole member that has checked the key of `write` in an encrypted archive."""
    with cluster(tmp_path, 1, *flags(bucket)) as running:
        write(running)
        wait_checked(running.members[0], 2)
        yield running


def verify(running: Cluster, command: str) -> None:
    """Repeat a verification until the leader reports it. The first hash is archived some seconds after a start."""

    def verified() -> float:
        with key_file() as file:
            attempt(running, command.replace("KEY_FILE", str(file)))
        return metric(running.leader(), "verified_revision")

    until(verified, f"`{command}` has verified the archive", pause=1.5)


def test_the_operator_verifies_an_encrypted_archive(one: Cluster) -> None:
    found = advised(one.endpoints, "backup-unverified", Remedy.VERIFY_REGULARLY)
    assert found["summary"] == "The backup has never been verified."
    verify(one, *found["commands"])
    wait_gone(one.endpoints, "backup-unverified")


def test_a_backup_that_has_stopped_is_ended_or_resumed(one: Cluster, bucket: Bucket) -> None:
    (member,) = one.members
    member.set_flag("--backup-recipient", "")
    restart(member, "--backup-url", "")
    wait_log(member, "confirm that no backup is wanted with --backup-url none")
    assert advised(one.endpoints, "backup-stopped", Remedy.RESUME_BACKUP, Remedy.END_BACKUP)["severity"] == "warning"
    restart(member, "--backup-url", "none")
    wait_gone(one.endpoints, "backup-stopped")
    member.set_flag("--backup-recipient", recipient(KEY))
    restart(member, "--backup-url", bucket.url)
    check_backup_works(one, bucket)


@soak
@pytest.mark.parametrize(("code", "url"), [("backup-partial", ""), ("backup-flags", "file:///not/mounted")])
def test_all_members_get_the_same_flags(bucket: Bucket, tmp_path: Path, code: str, url: str) -> None:
    with Cluster(tmp_path, 3, *flags(bucket, None), "--backup-verify=false") as three:
        three.members[2].set_flag("--backup-url", url)
        three.start()
        found = advised(three.endpoints, code, Remedy.SAME_BACKUP_FLAGS)
        restart(three.members[2], "--backup-url", bucket.url)
        check_backup_works(three, bucket)
        assert found["summary"].encode() not in attempt(three, *found["commands"]).stdout


@soak
@pytest.mark.timeout(2 * OVERDUE_SECONDS)
def test_the_backup_resumes_after_a_long_outage(one: Cluster, bucket: Bucket, archive: Path) -> None:
    # Listings fail at a link that leads to itself.
    (archive / "loop").symlink_to("loop")
    advised(one.endpoints, "backup-failing", Remedy.OPEN_ARCHIVE)
    time.sleep(OVERDUE_SECONDS)
    advised(one.endpoints, "backup-unchecked", Remedy.OPEN_ARCHIVE)
    (archive / "loop").unlink()
    check_backup_works(one, bucket)
    wait_gone(one.endpoints, "backup-unchecked")


@soak
def test_an_old_backup_catches_up_once_the_archive_is_writable(bucket: Bucket, archive: Path, tmp_path: Path) -> None:
    archive.touch()
    with cluster(tmp_path, 1, *flags(bucket)) as one:
        write(one)
        time.sleep(OLD_SECONDS)
        (save,) = advised(one.endpoints, "backup-old", Remedy.OPEN_ARCHIVE, Remedy.SAVE_SNAPSHOT)["commands"]
        assert doctor(one.endpoints)["backup_age_seconds"] is None
        run(one, save.replace("backup.db", f"{tmp_path}/backup.db"))
        archive.unlink()
        check_backup_works(one, bucket)
        wait_gone(one.endpoints, "backup-old")


@soak
@pytest.mark.parametrize("remedy", [Remedy.SHARE_ARCHIVE, Remedy.CREATE_ARCHIVE], ids=["mounted", "created"])
def test_a_missing_archive_returns(one: Cluster, bucket: Bucket, archive: Path, remedy: Remedy) -> None:
    away = archive.rename(archive.with_name("away"))
    found = advised(one.endpoints, "backup-missing", remedy)
    assert doctor(one.endpoints)["summary"].endswith("nothing is known to be restorable.")
    if remedy is Remedy.SHARE_ARCHIVE:
        away.rename(archive)
    else:
        run(one, *found["commands"])
    check_backup_works(one, bucket)


@soak
def test_a_follower_gets_the_leaders_storage(archive: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The path depends on the working directory, which stands for the mounts of a machine."""
    bucket, local = open_bucket("file:///proc/self/cwd/archive"), tmp_path / "local/archive"
    monkeypatch.chdir(tmp_path)
    with cluster(tmp_path, 3, *flags(bucket)) as three:
        wait_checked(three.leader(), 1)
        local.mkdir(parents=True)
        shutil.copy(archive / LABEL, local)
        monkeypatch.chdir(local.parent)
        restart(odd := follower(three))
        assert advised(three.endpoints, "backup-unshared", Remedy.SHARE_ARCHIVE)["members"] == [odd.name]
        local.rename(local.with_name("hidden"))
        local.symlink_to(archive)
        check_backup_works(three, bucket)


@soak
@pytest.mark.parametrize("remedy", [Remedy.MATCH_ARCHIVE, Remedy.CHANGE_ARCHIVE], ids=["undone", "confirmed"])
def test_another_recipient_is_undone_or_confirmed(one: Cluster, bucket: Bucket, remedy: Remedy) -> None:
    member, key = one.members[0], Identity.generate()
    restart(member, "--backup-recipient", recipient(key))
    advised(one.endpoints, "backup-refused", remedy)
    line = logged(member, Problem.RECIPIENTS, recipient(KEY))
    if remedy is Remedy.MATCH_ARCHIVE:
        restart(member, "--backup-recipient", recipient(key := KEY))
    else:
        run(one, quoted(line, "raftctl backup init"))
    check_backup_works(one, bucket, key)


@soak
@pytest.mark.parametrize("replaced", [True, False])
def test_a_damaged_object_is_replaced_or_deleted(one: Cluster, bucket: Bucket, archive: Path, replaced: bool) -> None:
    (base,) = archive.glob("*-base-*")
    intact = base.read_bytes()
    flip_bit(base, -1)
    run(one, *advised(one.endpoints, "backup-damaged", Remedy.REPLACE_OBJECTS)["commands"])
    if replaced:
        base.write_bytes(intact)
    else:
        base.unlink()
    check_backup_works(one, bucket)


@soak
def test_the_base_backup_after_a_failed_verification_is_verified(one: Cluster, bucket: Bucket, archive: Path) -> None:
    (member,), (base,) = one.members, archive.glob("*-base-*")
    member.stop()
    flip_bit(base, -1)
    with key_file() as file:
        assert attempt(one, f"raftctl backup verify {bucket.url} --identity {file}").status
    flip_bit(base, -1)
    one.start()
    found = advised(one.endpoints, "backup-mismatch", Remedy.VERIFY_NEWEST)
    wait_log(member, "archived a base backup", 2)
    verify(one, *found["commands"])
    check_backup_works(one, bucket)


@soak
@pytest.mark.parametrize("remedy", [Remedy.ROOM_TO_VERIFY, Remedy.VERIFY_ELSEWHERE], ids=["room", "elsewhere"])
def test_a_leader_with_a_small_disk_skips_the_verification(bucket: Bucket, tmp_path: Path, remedy: Remedy) -> None:
    with mounted(tmp_path / "disk") as disk, cluster(disk, 1, *flags(bucket, None)) as one:
        (member,) = one.members
        found = advised(one.endpoints, "backup-cannot-verify", remedy)
        logged(member, Problem.REPLAY, "was skipped, because it needs 384 MiB of free disk space")
        if remedy is Remedy.ROOM_TO_VERIFY:
            subprocess.run(["mount", "-o", "remount,size=1g", disk], check=True)
            wait_checked(member, 1, "verified")
        else:
            member.arguments.append("--backup-verify=false")
            restart(member)
            verify(one, *found["commands"])
        check_backup_works(one, bucket)


@soak
def test_a_second_writer_is_stopped_and_its_timeline_pruned(one: Cluster, bucket: Bucket, tmp_path: Path) -> None:
    with Cluster(tmp_path / "staging", 1, *flags(bucket)) as staging:
        create_initial_data(*staging.members)
        staging.start()
        timeline = timeline_of(staging.members[0])
        assert timeline in run(one, *advised(one.endpoints, "backup-second-writer", Remedy.OWN_ARCHIVE)["commands"])
    prune = quoted(advised(one.endpoints, "backup-unrelated", Remedy.PRUNE_TIMELINE)["advice"], "raftctl backup prune")
    run(one, prune.replace("ID", timeline).replace("URL", bucket.url))
    check_backup_works(one, bucket)


@soak
def test_a_cluster_that_has_started_empty_is_restored(one: Cluster, bucket: Bucket) -> None:
    (member,) = one.members
    timeline = timeline_of(member)
    member.stop()
    shutil.rmtree(member.data)
    create_initial_data(member)
    one.start()
    assert timeline in run(one, *advised(one.endpoints, "backup-unrelated", Remedy.RESTORE_TIMELINE)["commands"])
    member.stop()
    shutil.rmtree(member.data)
    with key_file() as file:
        member.arguments += ["--restore-from", bucket.url, "--restore-timeline", timeline, f"--restore-identity={file}"]
        one.start()
        check_healthy(one)


@soak
def test_the_clocks_are_synchronised(bucket: Bucket, tmp_path: Path) -> None:
    with Cluster(tmp_path, 2, *flags(bucket)) as two:
        clock = WrongClock(two.members[0], -3600)
        two.start()
        advised(two.endpoints, "backup-clock", Remedy.SET_CLOCKS)
        clock.set(0)
        check_backup_works(two, bucket)
