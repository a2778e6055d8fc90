"""The disk, an address or a flag keeps a member from starting. It starts once its advice has been followed."""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from pyrage.x25519 import Identity

from raftkv.backup.archive import open_bucket
from raftkv.backup.archive.names import LABEL
from raftkv.supervision.program import RAFTKV
from raftkv.testing import Program
from tests.integration.cluster.archives import put, wait_archived
from tests.support.faults.small_disk import fill, mounted
from tests.support.paths import ROOT
from tests.support.programs.processes import Cluster, cluster, free_ports, wait_log
from tests.support.remedies import check_healthy, refusal, restore_all, run, write

soak = pytest.mark.soak
NOBODY = 65534
JWT = f"jwt,priv-key={__file__},sign-method"
AGE_KEY = Identity.generate()
ARCHIVE, RECIPIENT = "--backup-url=file://{directory}/archive", f"--backup-recipient={AGE_KEY.to_public()}"


def wrapped(*prefix: str) -> Program:
    return Program([*prefix, *RAFTKV.command])


def without(*capabilities: str) -> Program:
    """Return raftkv without these privileges of root."""
    dropped = ",".join(f"-{name}" for name in capabilities)
    return wrapped("setpriv", f"--bounding-set={dropped}", f"--inh-caps={dropped}") if os.geteuid() == 0 else RAFTKV


def require(*command: str | Path) -> None:
    """Run a command that needs privileges, or skip the test."""
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.skip(f"{command[0]} is not permitted here: {done.stderr.strip()}")


def check_starts(one: Cluster, program: Program = RAFTKV) -> None:
    """Check that a member without data starts and accepts writes."""
    one.members[0].start(program)
    one.wait_ready()
    write(one)
    check_healthy(one)


@pytest.fixture
def stopped(tmp_path: Path) -> Iterator[Cluster]:
    """A cluster of one member that has acknowledged a write, and has been stopped."""
    with cluster(tmp_path, 1) as one:
        write(one)
        one.members[0].stop()
        yield one


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with mounted(tmp_path / "disk") as directory:
        yield directory


# The disk


def test_the_files_of_another_user_are_made_accessible(stopped: Cluster) -> None:
    member, user = stopped.members[0], without("dac_override", "dac_read_search", "fowner", "chown")
    require("chown", "-R", str(NOBODY), member.data)
    assert "let this user read and write the whole data directory" in refusal(member, user)
    require("chmod", "-R", "a+rwX", member.data)
    member.start(user)
    check_healthy(stopped)


@soak
def test_an_immutable_directory_is_made_mutable(stopped: Cluster) -> None:
    member = stopped.members[0]
    require("chattr", "-R", "+i", member.data)
    try:
        assert "remove any immutable attribute (`chattr -R -i`)" in refusal(member)
    finally:
        subprocess.run(["chattr", "-R", "-i", member.data], check=True)
    member.start()
    check_healthy(stopped)


def test_a_disk_is_mounted_writable_and_space_is_freed(disk: Path, new_one: Cluster) -> None:
    member = new_one.members[0]
    member.set_flag("--data-dir", str(disk / "data"))
    fill(disk, 1 << 20)
    require("mount", "-o", "remount,ro", disk)
    assert "read-only file system: mount the file system writable" in refusal(member)
    require("mount", "-o", "remount,rw", disk)
    assert "no space left on device: free some space" in refusal(member)
    (disk / "ballast").unlink()
    check_starts(new_one)


@soak
@pytest.mark.parametrize(
    ("calls", "error", "advice"),
    [
        ("flock", "ENOLCK", "enable locks on the file server"),
        ("openat", "EDQUOT", "raise the quota"),
        ("openat", "EIO", "check the disk"),
    ],
)
def test_a_member_starts_once_an_error_of_the_file_system_ends(
    new_one: Cluster, calls: str, error: str, advice: str
) -> None:
    """Few kernels offer quotas or NFS to a test, so strace makes the system calls for one file fail instead."""
    if not shutil.which("strace"):
        pytest.skip("no strace")
    require("strace", "-o", os.devnull, "true")
    member = new_one.members[0]
    fault = ("-P", str(member.data / "member/lock"), "-e", f"trace={calls}", "-e", f"inject={calls}:error={error}")
    # With -D, the process that the test stops is the member, not strace.
    failing = wrapped("strace", "-D", "-f", "-o", os.devnull, *fault)
    assert refusal(member, failing).endswith(f": {advice}")
    check_starts(new_one)


@soak
def test_a_directory_or_an_address_that_is_taken_is_avoided(stopped: Cluster, tmp_path: Path) -> None:
    stopped.start()
    (holder,) = stopped.members
    (tmp_path / "foreign/member/notes").mkdir(parents=True)
    (tmp_path / "closed").mkdir(0o500)
    user = without("dac_override")
    with Cluster(tmp_path / "other", 1) as other:
        (member,) = other.members
        member.set_flag("--listen-metrics-urls", f"unix://{tmp_path}/s")
        for flag, wrong, problem in (
            ("--data-dir", str(holder.data), "is in use"),
            ("--data-dir", str(tmp_path / "foreign"), "holds other files"),
            ("--listen-client-urls", holder.client_url, "already in use"),
            ("--listen-metrics-urls", f"unix://{tmp_path}/closed/s", "permission denied"),
            ("--listen-metrics-urls", f"unix://{tmp_path}/missing/s", "no such file"),
        ):
            right = member.flag(flag)
            member.set_flag(flag, wrong)
            assert re.search(f"{problem}.* choose another {flag}$", refusal(member, user))
            member.set_flag(flag, right)
        check_starts(other, user)
    check_healthy(stopped)


@soak
def test_the_process_that_uses_the_directory_is_stopped(stopped: Cluster, tmp_path: Path) -> None:
    member = stopped.members[0]
    with Cluster(tmp_path / "other", 1) as other:
        holder = other.members[0]
        holder.set_flag("--data-dir", str(member.data))
        other.start()
        assert f"is in use by process {holder.pid}: stop it" in refusal(member)
        holder.stop()
    member.start()
    check_healthy(stopped)


@soak
def test_the_output_of_the_log_moves_to_a_writable_directory(new_one: Cluster, tmp_path: Path) -> None:
    member = new_one.members[0]
    member.set_flag("--log-outputs", str(tmp_path / "missing/output"))
    assert "choose a file in a writable directory" in refusal(member)
    member.set_flag("--log-outputs", str(tmp_path / "output"))
    check_starts(new_one)
    assert "ready to serve" in (tmp_path / "output").read_text()


@soak
@pytest.mark.parametrize(("action", "name"), [("list", ""), (f"read {LABEL} from", LABEL)], ids=["directory", "object"])
def test_an_archive_is_made_readable(new_one: Cluster, tmp_path: Path, action: str, name: str) -> None:
    member, archive = new_one.members[0], tmp_path / "archive"
    bucket = open_bucket(f"file://{archive}")
    member.set_flag("--backup-url", bucket.url)
    check_starts(new_one, without("dac_override", "dac_read_search"))
    wait_archived(bucket, 2)
    member.stop()
    (archive / name).chmod(0o300)
    member.start(without("dac_override", "dac_read_search"))
    wait_log(member, f"cannot {action} the archive {bucket.url} (Permission denied)")
    assert "check that it is mounted and readable" in member.log()
    (archive / name).chmod(0o700)
    new_one.wait_ready()
    wait_archived(bucket, put(new_one, "latest"))


# Other formats


@soak
@pytest.mark.parametrize(
    ("module", "advice"),
    [
        ("raftkv.store.wal.format", "Start that version and run `raftctl snapshot save`"),
        ("raftkv.store.wal.votes", "Start that version and run `raftctl snapshot save`"),
        (
            "raftkv.store.engine.manifest",
            "Use the version that wrote it, or move the data with its `raftctl snapshot save`",
        ),
    ],
    ids=["log", "votes", "store"],
)
def test_the_data_of_another_format_moves_through_a_snapshot(
    new_one: Cluster, tmp_path: Path, module: str, advice: str
) -> None:
    script = f"import sys, raftkv.main, {module}; {module}.FORMAT_VERSION += 1; sys.exit(raftkv.main.main())"
    other = Program([sys.executable, "-c", script], {"PYTHONPATH": str(ROOT), "RAFTKV_PURE": "1"})
    member = new_one.members[0]
    check_starts(new_one, other)
    member.stop()
    assert advice in refusal(member)
    member.start(other)
    new_one.wait_ready()
    run(new_one, f"raftctl snapshot save {tmp_path}/moved.db")
    restore_all(new_one, tmp_path / "moved.db")
    check_healthy(new_one)


# Addresses


def test_an_address_of_another_machine_is_replaced(new_one: Cluster) -> None:
    member = new_one.members[0]
    own = member.flag("--listen-peer-urls")
    member.set_flag("--listen-peer-urls", "http://192.0.2.1:2380")
    assert "has that address: choose another --listen-peer-urls" in refusal(member)
    member.set_flag("--listen-peer-urls", own)
    check_starts(new_one)


@soak
def test_the_user_is_allowed_to_create_its_socket(new_one: Cluster, tmp_path: Path) -> None:
    member, user, sockets = new_one.members[0], without("dac_override"), tmp_path / "run"
    sockets.mkdir(0o500)
    member.set_flag("--listen-metrics-urls", f"unix://{sockets}/s")
    assert "allow this user to use it, or choose another --listen-metrics-urls" in refusal(member, user)
    sockets.chmod(0o700)
    check_starts(new_one, user)


@soak
@pytest.mark.parametrize("remedy", ["start a member there", "correct --initial-cluster"])
def test_a_joining_member_reaches_its_cluster(stopped: Cluster, remedy: str) -> None:
    stopped.start()
    first, member = stopped.members[0], stopped.new_member("new")
    # A learner leaves the first member its quorum.
    added = run(stopped, f"raftctl member add new --learner --peer-urls {member.peer_url}").split()[1]
    initial_members = member.flag("--initial-cluster")
    if remedy == "start a member there":
        first.stop()
    else:
        member.set_flag(
            "--initial-cluster", initial_members.replace(first.peer_url, f"http://127.0.0.1:{free_ports(1)[0]}")
        )
    line = refusal(member)
    assert ("cannot fetch cluster info" in line, remedy in line) == (True, True)
    if remedy == "start a member there":
        first.start()
        stopped.wait_ready(first)
    else:
        member.set_flag("--initial-cluster", initial_members)
    member.start()
    wait_log(member, "ready to serve")
    run(stopped, f"raftctl member promote {added} --endpoints {first.endpoint}")
    check_healthy(stopped)


# Flags


@soak
@pytest.mark.parametrize(
    ("wrong", "advice", "right"),
    [
        ("--unsafe-no-fsync", "remove the flag", ""),
        ("--discovery-srv=example.com", "list all members in --initial-cluster", ""),
        ("--host-whitelist=example.com", "remove the flag", ""),
        ("--proxy=on", "remove the flag, and connect clients to the members", ""),
        ("--feature-gates=Unknown=true", "choose from", "--feature-gates=InitialCorruptCheck=true"),
        (
            "--tls-max-version=TLS1.2 --cipher-suites=TLS_AES_128_GCM_SHA256",
            "add one such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
            "--tls-max-version=TLS1.2 --cipher-suites=TLS_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        ),
        ("--backup-url=archive", "use file:///absolute/path", "--backup-url=file://{directory}/archive"),
        (f"--backup-recipient={AGE_KEY} {ARCHIVE}", "pass its public key", f"{RECIPIENT} {ARCHIVE}"),
        (f"--backup-recipient=key.txt {ARCHIVE}", "pass the age1… that age-keygen prints", f"{RECIPIENT} {ARCHIVE}"),
        (f"--auth-token={JWT}=none", "HS256", f"--auth-token={JWT}=HS256"),
    ],
    ids=lambda value: value.partition("=")[0] if value.startswith("--") else "",
)
def test_a_refused_flag_is_corrected(new_one: Cluster, tmp_path: Path, wrong: str, advice: str, right: str) -> None:
    """The other flags of the member include a complete --initial-cluster."""
    member = new_one.members[0]
    others = member.arguments
    member.arguments = [*others, *wrong.format(directory=tmp_path).split()]
    assert advice in refusal(member)
    member.arguments = [*others, *right.format(directory=tmp_path).split()]
    check_starts(new_one)


@soak
def test_the_client_urls_are_advertised(new_one: Cluster) -> None:
    member = new_one.members[0]
    url, place = member.client_url, member.arguments.index("--advertise-client-urls")
    del member.arguments[place : place + 2]
    assert "set it to the URLs at which clients reach this member" in refusal(member)
    member.set_flag("--advertise-client-urls", url)
    check_starts(new_one)
