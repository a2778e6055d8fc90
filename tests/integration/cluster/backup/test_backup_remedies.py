"""A backup fails, or cannot be checked. It works once the advice has been followed."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.backup.archive import Target, open_bucket
from tests.integration.cluster.archives import exported_keys, wait_archived
from tests.support.builders.founders import create_initial_data
from tests.support.certificates import Authority
from tests.support.faults.small_disk import fill, mounted
from tests.support.faults.wrong_clock import WrongClock
from tests.support.programs.processes import Cluster, free_ports, wait_log
from tests.support.programs.raftctl import run as run_program
from tests.support.programs.s3_proxy import s3_proxy
from tests.support.programs.s3_server import BUCKET, CREDENTIALS, S3Server, s3_server
from tests.support.remedies import KEY, VALUE, one, run, write

__all__ = ["one"]
"""A fixture, which pytest finds by its name."""
soak = pytest.mark.soak


def put(running: Cluster, key: str, value: bytes = b"") -> int:
    with running.client() as client:
        return client.put(key, value)


def check_archived(running: Cluster, url: str, directory: Path) -> None:
    """Check that the archive gets a new write, and that the key of `write` can be restored."""
    bucket = open_bucket(url)
    wait_archived(bucket, put(running, "latest"))
    assert exported_keys(bucket, Target(), directory).items() >= {(KEY.encode(), VALUE), (b"latest", b"")}


@soak
@pytest.mark.parametrize("trouble", ["read-only", "full"])
def test_the_directory_of_an_archive_is_made_writable(tmp_path: Path, trouble: str) -> None:
    with mounted(tmp_path / "disk") as disk, Cluster(tmp_path, 1, "--backup-url", f"file://{disk}") as members:
        if trouble == "full":
            fill(disk, 0)
        else:
            subprocess.run(["mount", "-o", "remount,ro", disk], check=True)
        members.start()
        write(members)
        wait_log(members.members[0], "check that it is mounted, writable and not full")
        subprocess.run(["mount", "-o", "remount,rw", disk], check=True)
        (disk / "ballast").unlink(missing_ok=True)
        check_archived(members, f"file://{disk}", tmp_path)


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with s3_server(tmp_path_factory.mktemp("s3")) as running:
        yield running


@soak
@pytest.mark.parametrize(
    ("setting", "wrong", "advice"),
    [
        ("AWS_SECRET_ACCESS_KEY", "s3cret-wrong", "check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY"),
        ("AWS_SECRET_ACCESS_KEY", "s3cret-key\n", "a line break or another unusual character: remove it"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:{port}", "check that the server is running, and that AWS_ENDPOINT_URL"),
        ("AWS_ENDPOINT_URL", "127.0.0.1:{port}", "use https://HOST:PORT or http://HOST:PORT"),
        ("RAFTKV_BACKUP_URL", "s3://misspelled/folder", "create the bucket, or correct its name"),
        ("RAFTKV_BACKUP_URL", f"s3://id:s3cret@{BUCKET}/folder", "and set AWS_ACCESS_KEY_ID"),
        ("RAFTKV_BACKUP_URL", f"s3://{BUCKET}/a folder", "with only letters, digits and"),
    ],
    ids=["secret", "line break", "server", "scheme", "bucket", "credentials in the URL", "folder"],
)
def test_a_setting_for_s3_is_corrected(
    server: S3Server, new_one: Cluster, tmp_path: Path, setting: str, wrong: str, advice: str
) -> None:
    member, url = new_one.members[0], f"s3://{BUCKET}/{tmp_path.name}"
    right = {"AWS_ENDPOINT_URL": server.endpoint, "RAFTKV_BACKUP_URL": url, **CREDENTIALS}
    for name, value in (right | {setting: wrong.format(port=free_ports(1)[0])}).items():
        member.set_variable(name, value)
    member.start()
    wait_log(member, advice)
    member.kill()
    member.set_variable(setting, right[setting])
    new_one.start()
    write(new_one)
    check_archived(new_one, url, tmp_path)


@soak
@pytest.mark.parametrize("status", [503, 507, 400], ids=["unhealthy", "full", "other region"])
def test_the_backup_begins_once_s3_accepts_its_requests(
    server: S3Server, new_one: Cluster, tmp_path: Path, status: int
) -> None:
    """A proxy gives these answers, because SeaweedFS accepts every region and cannot be made to fail on request."""
    member, url = new_one.members[0], f"s3://{BUCKET}/{tmp_path.name}"
    repaired = False

    def refusal(authorization: str) -> int | None:
        return None if repaired or "/eu-west-1/" in authorization else status

    with s3_proxy(server.endpoint, refusal=refusal) as (endpoint, _):
        member.set_variable("AWS_ENDPOINT_URL", endpoint)
        member.set_flag("--backup-url", url)
        create_initial_data(member)
        new_one.start()
        write(new_one)
        wait_log(member, f"{status}): check that the server is healthy and not full, and that AWS_REGION is correct")
        if status == 400:
            member.stop()
            member.set_variable("AWS_REGION", "eu-west-1")
            new_one.start()
        else:
            repaired = True
        check_archived(new_one, url, tmp_path)
        member.stop()


@soak
@pytest.mark.parametrize(("days", "reason"), [(-30, "NotValidYet"), (30, "Expired")])
def test_the_certificate_of_s3_is_accepted_once_the_clock_is_corrected(
    server: S3Server, new_one: Cluster, tmp_path: Path, days: int, reason: str
) -> None:
    member, url, authority = new_one.members[0], f"s3://{BUCKET}/{reason}", Authority(tmp_path)
    clock = WrongClock(member, days * 24 * 3600)
    with s3_proxy(server.endpoint, authority.issue("s3")) as (endpoint, _):
        member.set_variable("AWS_ENDPOINT_URL", endpoint)
        member.set_variable("AWS_CA_BUNDLE", str(authority.file))
        member.set_flag("--backup-url", url)
        create_initial_data(member)
        new_one.start()
        write(new_one)
        wait_log(member, f"{reason}): renew the certificate, or correct this machine's clock")
        clock.set(0)
        check_archived(new_one, url, tmp_path)
        clock.stop_member()


@soak
def test_a_snapshot_is_hashed_once_tmpdir_has_room(one: Cluster, tmp_path: Path) -> None:
    for number in range(4):
        put(one, f"large-{number}", bytes(1 << 20))
    run(one, f"raftctl snapshot save {tmp_path}/backup.db")
    command = [sys.executable, "-m", "raftctl", "hashkv", str(tmp_path / "backup.db")]
    with mounted(tmp_path / "disk") as disk:
        fill(disk, 1 << 20)
        assert "set TMPDIR to a directory with room for it" in run_program(command, TMPDIR=str(disk)).stderr
    assert run_program(command, TMPDIR=str(tmp_path)).status == 0
