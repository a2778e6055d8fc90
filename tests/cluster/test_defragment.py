"""Defragmentation while a member serves requests."""

import contextlib
import glob
import random
import re
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from raftkv.client import Client, ClientError
from raftkv.client.rpcs import DEFRAGMENT, DOWNGRADE
from raftkv.pb import rpc_pb2
from tests.cluster.agreement import check_agreement, check_writes
from tests.support.etcd_programs import missing
from tests.support.objects import Writers
from tests.support.processes import START_SECONDS, Cluster, Process, cluster
from tests.support.raftctl import ETCDCTL
from tests.support.terminal import CURSOR_UP, ERASE_LINE, run_on_terminal

RAFTCTL = [sys.executable, "-m", "raftctl"]


def test_defragmentation_frees_space_and_keeps_writes_made_during_it(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as one, one.client() as client:
        for number in range(600):
            client.put(f"key{number % 3}", bytes([number % 256]) * 20_000)
        last = client.put("kept", random.Random(0).randbytes(1_000_000))
        client.admin.compact(last, physical=True)
        client.admin.defragment()
        full = client.admin.status().db_size
        stop, written, put_during_copy = threading.Event(), [], threading.Event()

        def write() -> None:
            with one.client() as writer:
                while not stop.is_set():
                    copies = unfinished_copies(one.members[0])
                    written.append(writer.put("busy", f"{len(written)}"))
                    if copies & unfinished_copies(one.members[0]):
                        put_during_copy.set()

        thread = threading.Thread(target=write)
        thread.start()
        try:
            finished = rf"Finished defragmenting etcd member\[{one.endpoints}\]\. took \d[\d.]*m?s\n".encode()
            # Not every copy takes long enough for a put to start and end within it.
            deadline = time.monotonic() + START_SECONDS
            while not put_during_copy.is_set():
                assert time.monotonic() < deadline, f"none of the {len(written)} puts was acknowledged during a copy"
                client.admin.defragment()
            done = subprocess.run(
                [*RAFTCTL, "--command-timeout", "60s", "--endpoints", one.endpoints, "defrag"],
                capture_output=True,
                timeout=180,
            )
            if not missing():
                theirs = subprocess.run(
                    [ETCDCTL, "--command-timeout", "60s", "--endpoints", one.endpoints, "defrag"],
                    capture_output=True,
                    timeout=60,
                )
                assert re.fullmatch(finished, theirs.stdout)
        finally:
            stop.set()
            thread.join()
        assert re.fullmatch(finished, done.stdout), done.stderr
        assert b" before, " in done.stderr
        size = (one.members[0].data / "member/store" / "data.mdb").stat().st_size
        assert size < 3_000_000, (size, full)
        assert list((one.members[0].data / "member/snapshot.sending").iterdir()) == []
        before = client.admin.hash_keys(revision=written[-1])
        one.members[0].kill()
        one.members[0].start()
        one.wait_ready(one.members[0])
        after = client.admin.hash_keys(revision=written[-1])
        assert (after.hash, after.compact_revision) == (before.hash, before.compact_revision)
        found = client.get("busy")
        assert found is not None
        assert found.revision == written[-1]


def unfinished_copies(member: Process) -> set[str]:
    """Return the copies that have not replaced the store yet."""
    return set(glob.glob(str(member.data / "member/snapshot.sending" / "defragment-*" / "data.mdb")))


STEPS = ("defragment-copied", "defragment-synced", "defragment-moved", "defragment-durable")


def leftovers(member: Process) -> list[str]:
    scratch = member.data / "member/snapshot.sending"
    return [entry.name for entry in scratch.iterdir()] if scratch.exists() else []


def start_with_failpoint(one: Cluster, step: str | None) -> None:
    """Start the only member with a failpoint at `step`."""
    (member,) = one.members
    member.set_variable("RAFTKV_FAILPOINTS", f"{step}=exit" if step else "")
    member.start()
    one.wait_ready(member)


def test_a_member_killed_at_each_step_restarts_with_the_same_state(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as one:
        (member,) = one.members
        with one.client() as client:
            for number in range(60):
                client.put(f"key{number % 3}", bytes([number]) * 20_000)
            lease = client.lease(600).id
            client.put("leased", "x", lease=lease)
            client.admin.compact(40, physical=True)
            before = client.admin.hash_keys()
            applied = client.admin.status().raft_applied_index
        member.kill()
        start_with_failpoint(one, STEPS[0])
        for step, following in zip(STEPS, (*STEPS[1:], None), strict=True):
            with Client(one.endpoints, timeout=20.0) as client, pytest.raises(ClientError):
                client.admin.defragment(timeout=20.0)
            assert member.wait() == -signal.SIGKILL, step
            start_with_failpoint(one, following)
            assert leftovers(member) == [], step
            with one.client() as client:
                after = client.admin.hash_keys()
                assert (after.hash, after.compact_revision) == (before.hash, before.compact_revision), step
                # Entries that were applied before are not applied again: the revision is unchanged.
                assert after.revision == before.revision, step
                assert client.admin.status().raft_applied_index >= applied, step
                assert list(client.keys()) == ["key0", "key1", "key2", "leased"]
        with one.client() as client:
            client.admin.defragment()
            client.revoke_lease(lease)
            assert client.put("more", "x") == before.revision + 2


def test_a_member_killed_during_defragmentation_loses_nothing(tmp_path: Path) -> None:
    rng = random.Random(6)
    with cluster(tmp_path, 1) as one:
        (member,) = one.members
        writers = Writers([member.endpoint], 100_000)
        writers.wait(300)
        for _ in range(4):
            writers.wait(writers.acknowledged + 100)
            defragmenting = threading.Thread(target=defragment_repeatedly, args=(member,))
            defragmenting.start()
            time.sleep(rng.random() / 5)
            member.kill()
            defragmenting.join()
            member.start()
            one.wait_ready(member)
            assert leftovers(member) == []
        writers.end()
        check_writes(check_agreement(one), writers)


def defragment_repeatedly(member: Process) -> None:
    with Client(member.endpoint, timeout=20.0, dial_timeout=2.0) as client, contextlib.suppress(ClientError):
        while True:
            client.call(DEFRAGMENT, rpc_pb2.DefragmentRequest())


@pytest.mark.parametrize(
    ("action", "version", "message"),
    [
        ("VALIDATE", "3.5.0", "etcdserver: invalid downgrade target version"),
        ("ENABLE", "3.4", "etcdserver: invalid downgrade target version"),
        ("VALIDATE", "3.5.0-rc.1", "etcdserver: invalid downgrade target version"),
        ("ENABLE", "3.5.0+x", "etcdserver: invalid downgrade target version"),
        ("VALIDATE", "v3.5.0", "etcdserver: wrong downgrade target version format"),
        ("VALIDATE", "three", "etcdserver: wrong downgrade target version format"),
        ("CANCEL", "", "etcdserver: no inflight downgrade job"),
    ],
)
def test_downgrades_are_rejected_like_in_etcd(tmp_path: Path, action: str, version: str, message: str) -> None:
    with cluster(tmp_path, 1) as one, one.client() as client, pytest.raises(ClientError) as refused:
        client.call(DOWNGRADE, rpc_pb2.DowngradeRequest(action=action, version=version))
    assert refused.value.message == message


def test_a_terminal_shows_which_member_is_being_hashed_or_defragmented(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as three:
        endpoints = [member.endpoint for member in three.members]
        for doing, arguments in (("hashing", ("endpoint", "hashkv")), ("defragmenting", ("defrag",))):
            command = ("--endpoints", ",".join(endpoints), *arguments)
            status, shown, _ = run_on_terminal(*command)
            assert status == 0
            for done, one in enumerate(endpoints):
                assert re.search(rf"{doing} [━╸ ]+ {done / 3:.0%} {done + 1} of 3: {one} 0:0", shown), shown
            # Each progress bar is erased before a result is printed.
            assert shown.count(f"{CURSOR_UP}{ERASE_LINE}") == len(endpoints), shown
            quiet = subprocess.run([*RAFTCTL, *command], capture_output=True, text=True, check=True)
            assert doing not in quiet.stderr
