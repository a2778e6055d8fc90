"""The child process that verifies the archive never outlives or endangers its member. Nor does a hung archive."""

import asyncio
import contextlib
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.backup.archive import ArchiveError, Catalog, open_bucket
from raftkv.backup.archive.errors import Damaged
from raftkv.backup.archive.names import LABEL
from raftkv.backup.archiver import Problem
from raftkv.backup.archiver.scrubber import REQUEST_BYTES
from raftkv.backup.archiver.verifier_main import PacedBucket
from raftkv.backup.archiver.verifier_process import VerifierProcess
from raftkv.replica.runtime.background import WorkerThread
from raftkv.system import memory
from raftkv.testing import Program, until
from tests.integration.backup.operating import check_backup_works, flags, logged, problems, wait_checked
from tests.integration.cluster.archives import metric, put
from tests.integration.cluster.store_files import Failpoints, flip_bit
from tests.support.builders.founders import create_initial_data
from tests.support.faults.cgroups import CONFINED, memory_group
from tests.support.faults.small_disk import mounted
from tests.support.paths import PYTHONPATH
from tests.support.programs.processes import Cluster, Process, cluster, wait_log
from tests.support.programs.s3_server import CREDENTIALS
from tests.support.remedies import attempt, check_healthy, doctor, follower, quoted, run, write

PAUSED = "verification-create=delay(600)"
"""Holds the child when it creates the first file of its store."""


@pytest.fixture
def sole(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path, 1, "--backup-url", f"file://{tmp_path}/archive", "--backup-check-interval", "1s") as members:
        yield members


def scratch(member: Process) -> Path:
    return member.data / "member/verification"


def children(member: Process) -> list[Path]:
    """Return the directories in /proc of the living processes that verify for a member."""
    found = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            if bytes(scratch(member)) in Path(f"/proc/{pid}/cmdline").read_bytes():
                found.append(Path(f"/proc/{pid}"))
    return found


def paused_child(member: Process) -> Path:
    until(lambda: scratch(member).is_dir() and os.listdir(scratch(member)), "the child has begun its store")
    (child,) = children(member)
    return child


def test_the_child_yields_to_its_member_and_ends_with_it(sole: Cluster) -> None:
    member = sole.members[0]
    failpoints = Failpoints(member)
    failpoints.set(PAUSED)
    sole.start()
    write(sole)
    wait_log(member, "is on the same file system")
    child = paused_child(member)
    assert (child / "oom_score_adj").read_text() == "1000\n"
    for link in (child / "fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            target = os.readlink(link)
            assert target.startswith(str(scratch(member))) or not target.startswith(("socket:", str(member.data)))

    member.kill()
    until(lambda: not children(member), "the child has died with its member")
    (left,) = scratch(member).iterdir()
    sole.start()
    assert not left.exists()

    paused_child(member)
    failpoints.set("free-space=enospc")
    wait_log(member, "the verification was stopped, because it needs 384 MiB of free disk space")
    assert not children(member)
    assert not scratch(member).exists()

    failpoints.set("")
    until(lambda: metric(member, "verified_revision") == 2, "the write is verified")
    words = "verified (replayed and matched) up to revision 2"
    until(lambda: words in doctor(sole.endpoints, "--observe=1s")["summary"], "the doctor reports the verification")


async def verify(directory: Path, timeline: str) -> None:
    """Verify the archive in a directory, with this process in the role of the member."""
    thread, source = WorkerThread("verify"), Mock(size_bytes=0, keys=0)
    try:
        verifier = VerifierProcess(source, f"file://{directory}/archive", f"{directory}/scratch", thread.run, 1e9)
        await verifier.verify(timeline, 0)
    finally:
        thread.stop()
        assert not (directory / "scratch").exists()


def test_damage_is_a_verdict_and_a_lack_of_memory_is_not(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    bucket = open_bucket(f"file://{tmp_path}/archive")
    with cluster(tmp_path, 1, "--backup-url", bucket.url, "--backup-verify=false") as one:
        wait_log(one.members[0], "archived a base backup")
    (timeline,) = Catalog.read(bucket).timelines
    with monkeypatch.context() as patch:
        patch.setenv("RAFTKV_FAILPOINTS", PAUSED)
        patch.setattr(memory, "available_bytes", Mock(side_effect=[200 << 20, 1 << 30, 200 << 20, 100 << 20]))
        for outcome in ("skipped", "stopped"):
            with pytest.raises(ArchiveError, match=f"was {outcome}, .* of free memory.*--backup-verify=false"):
                asyncio.run(verify(tmp_path, timeline))
    assert not Catalog.read(bucket).timeline(timeline).verdicts
    flip_bit(next(tmp_path.glob("archive/*-base-*")), -1)
    with pytest.raises(Damaged, match=r"-base-.* is damaged"):
        asyncio.run(verify(tmp_path, timeline))
    assert [one.verified for one in Catalog.read(bucket).timeline(timeline).verdicts] == [False]


def test_reads_are_paced_by_their_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.backup.archiver.verifier_main.threading", threads := Mock())
    for size, seconds in ((1, 1), (3 * REQUEST_BYTES, 3)):
        PacedBucket(Mock(get=Mock(return_value=bytes(size))), REQUEST_BYTES).get("name")
        threads.Event().wait.assert_called_with(seconds)


def test_the_priority_is_lowered_after_some_work() -> None:
    program = "from raftkv.system.processes import *; lower_priority_after(0.01)\nwhile True: pass"
    with subprocess.Popen([sys.executable, "-c", program], process_group=0) as child:
        try:
            until(lambda: os.getpriority(os.PRIO_PROCESS, child.pid) == 19, "the priority is the lowest")
        finally:
            child.kill()


@pytest.mark.soak
def test_a_killed_child_is_reported_and_a_former_leader_kills_its_own(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2, "--backup-url", f"file://{tmp_path}/archive", "--backup-check-interval", "1s") as two:
        for member in two.members:
            member.set_flag("--election-timeout", "50000")
            Failpoints(member).set(PAUSED)
        two.start()
        first, second = two.leader(), follower(two)
        os.kill(int(paused_child(first).name), signal.SIGKILL)
        wait_log(first, "the verification was killed by signal 9")
        paused_child(first)
        with first.client() as client:
            client.admin.move_leader(second.id)
        until(lambda: not children(first) and not scratch(first).exists(), "the verification is cancelled")
        paused_child(second)
        second.stop()
        until(lambda: not children(second), "the child has ended with its member")


@pytest.mark.soak
def test_an_archive_on_the_disk_of_the_data_gets_its_own_storage(sole: Cluster, tmp_path: Path) -> None:
    (member,) = sole.members
    sole.start()
    wait_log(member, "check that its storage is mounted")
    wait_log(member, "archived a base backup")
    member.stop()
    (tmp_path / "archive").rename(tmp_path / "hidden")
    with mounted(tmp_path / "archive"):
        sole.start()
        run(sole, quoted(logged(member, Problem.MISSING), "raftctl backup init"))
        check_backup_works(sole, open_bucket(f"file://{tmp_path}/archive"))
        wait_log(member, "same file system")
        assert member.log().count("same file system") == 1


@pytest.mark.soak
@pytest.mark.parametrize(
    ("variable", "problem"),
    [("'PYTHONIOENCODING', 'none'", "has exited with status 1"), ("'LONG', 'x' * 2**21", "Argument list too long")],
    ids=["exits", "cannot run"],
)
def test_a_verification_that_keeps_failing_is_run_elsewhere(sole: Cluster, variable: str, problem: str) -> None:
    (member,) = sole.members
    # The member's interpreter has already started, so only the child suffers from the variable.
    script = f"import os, sys, raftkv.main; os.environ.setdefault({variable}); sys.exit(raftkv.main.main())"
    program = Program([sys.executable, "-c", script], {"PYTHONPATH": PYTHONPATH})
    member.start(program)
    sole.wait_ready()
    line = logged(member, Problem.REPLAY, problem)
    assert "If this persists, set --backup-verify=false" in line
    member.stop()
    member.arguments.append("--backup-verify=false")
    member.start(program)
    sole.wait_ready()
    revision = put(sole, "later")

    def verified() -> bool:
        attempt(sole, f"{quoted(line, 'raftctl backup verify')} {member.flag('--backup-url')}")
        return metric(member, "verified_revision") >= revision

    until(verified, "the cluster learns of the operator's verification", pause=1)
    assert not problems(member)


@pytest.mark.soak
def test_the_verification_gets_more_memory(tmp_path: Path) -> None:
    archiving = flags(open_bucket(f"file://{tmp_path}/archive"), key=None)
    with memory_group(256 << 20) as group, Cluster(tmp_path, 1, *archiving, program=CONFINED) as one:
        (member,) = one.members
        group.confine(member)
        failpoints = Failpoints(member)
        one.start()
        assert "provide more" in logged(member, Problem.REPLAY, "of free memory")
        group.limit(384 << 20)
        wait_checked(member, 1, "verified")

        failpoints.set(PAUSED)
        revision = put(one, "later")
        child = paused_child(member)
        failpoints.set("")
        # A running member would notice the shortage, and stop its child before the kernel does.
        member.pause()
        hog = f"import os; open('{group.processes}', 'w').write(str(os.getpid())); b'x' * (384 << 20)"
        subprocess.run([sys.executable, "-c", hog], check=False)
        until(lambda: child not in children(member), "the kernel has killed the child")
        member.signal(signal.SIGCONT)
        wait_log(member, "killed by signal 9. If memory has run out, provide more")
        group.limit(1 << 30)
        wait_checked(member, revision, "verified")


@pytest.mark.soak
@pytest.mark.parametrize("storage", ["directory", "s3"])
def test_every_member_reports_a_hung_archive_and_still_stops(tmp_path: Path, storage: str) -> None:
    # Opening a FIFO without a writer blocks, like any access to a hard NFS mount whose server is gone.
    os.mkfifo(tmp_path / LABEL)
    url = "s3://bucket/folder" if storage == "s3" else f"file://{tmp_path}"
    with socket.create_server(("127.0.0.1", 0)) as silent, Cluster(tmp_path / "members", 2, "--backup-url", url) as two:
        variables = {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{silent.getsockname()[1]}", **CREDENTIALS}
        for member in two.members:
            for name, value in variables.items():
                member.set_variable(name, value)
        create_initial_data(*two.members)
        two.start()
        write(two)
        for member in two.members:
            wait_log(member, "the backup has a problem (unreachable)")
        assert doctor(two.endpoints)["summary"].endswith("nothing is known to be restorable.")
        check_healthy(two)
        for member in two.members:
            member.stop()


@pytest.mark.soak
def test_the_backup_begins_once_a_hung_archive_responds(sole: Cluster, tmp_path: Path) -> None:
    label = tmp_path / "archive" / LABEL
    label.parent.mkdir()
    os.mkfifo(label)
    sole.start()
    write(sole)
    logged(sole.members[0], Problem.UNREACHABLE, "check its server and the network")
    with label.open("r+b", buffering=0):
        label.unlink()
    check_backup_works(sole, open_bucket(f"file://{label.parent}"))
