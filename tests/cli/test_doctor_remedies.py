"""Each test provokes a finding of `raftctl doctor`, follows its advice, and checks that this has helped.

tests/unit/diagnosis/test_remedies.py lists the tests of every finding.
"""

import contextlib
import shutil
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftkv import errors, testing
from raftkv.client import Client, Key, Put, rpcs
from raftkv.diagnosis.backups import OLD_SECONDS
from raftkv.diagnosis.data import FREE_BYTES, NEVER_COMPACTED
from raftkv.diagnosis.gather import HASHED_BYTES
from raftkv.diagnosis.speed import ELECTIONS
from raftkv.mvcc import Store
from raftkv.pb import rpc_pb2
from raftkv.storage import Backend
from raftkv.testing import MemberGroup, until
from tests.cluster.store_files import Failpoints, change, flip_bit, flush, segments, store_of
from tests.support.certificates import Authority
from tests.support.processes import STABLE_LEADER, Cluster, cluster, free_ports
from tests.support.remedies import (
    KEY,
    VALUE,
    add_and_start,
    attempt,
    check_healthy,
    finding,
    one,
    restore_all,
    run,
    three,
    wait_gone,
    write,
    writing,
)
from tests.support.servers import ETCD, serve
from tests.support.zygote import raftctl

__all__ = ["one", "three"]
"""Fixtures, which pytest finds by their names."""
pytestmark = pytest.mark.soak
QUOTA_BYTES = 2_000_000


@pytest.fixture
def faulty() -> Iterator[testing.Cluster]:
    with testing.Cluster(flags=STABLE_LEADER) as running:
        write(running)
        yield running


def follow(running: MemberGroup, found: dict[str, Any]) -> None:
    """Run the commands of a finding. Those of other programs, such as df, only show something."""
    for command in found["commands"]:
        if command.startswith("raftctl "):
            run(running, command)


def check_cured(running: MemberGroup, code: str) -> None:
    wait_gone(running.endpoints, code)
    check_healthy(running)


# Members and the quorum


@pytest.mark.parametrize("remedy", ["start", "replace"])
@pytest.mark.parametrize("code", ["down", "unresponsive"])
def test_a_silent_member_is_started_or_replaced(three: Cluster, code: str, remedy: str) -> None:
    member = three.followers()[0]
    if code == "down":
        member.kill()
    else:
        member.pause()
    remove, add = finding(three.endpoints, code)["commands"]
    if remedy == "replace":
        run(three, remove)
        member.kill()
        add_and_start(three, member, add)
    elif code == "down":
        member.start()
    else:
        member.signal(signal.SIGCONT)
    check_cured(three, code)


@pytest.mark.parametrize("remedy", ["start", "restore"])
def test_a_lost_quorum_is_brought_back_or_restored(tmp_path: Path, remedy: str) -> None:
    with cluster(tmp_path, 3) as three:
        write(three)
        for member in three.followers():
            member.kill()
        save, _ = finding(three.endpoints, "no-quorum")["commands"]
        if remedy == "start":
            three.start()
        else:
            run(three, save.replace("rescue.db", f"{tmp_path}/rescue.db"))
            restore_all(three, tmp_path / "rescue.db")
        check_cured(three, "no-quorum")


@pytest.mark.parametrize("remedy", ["start", "remove"])
def test_a_member_that_never_started_is_started_or_removed(three: Cluster, remedy: str) -> None:
    endpoints, founders = three.endpoints, list(three.members)
    member = three.new_member("new")
    run(three, f"raftctl member add new --peer-urls {member.peer_url}")
    found = finding(endpoints, "not-started")
    if remedy == "start":
        member.start()
    else:
        follow(three, found)
    wait_gone(endpoints, "not-started")
    check_healthy(three, three.members if remedy == "start" else founders)


def test_a_learner_is_promoted(one: Cluster) -> None:
    learner = one.add_member(learner=True)
    follow(one, finding(one.endpoints, "learner"))
    wait_gone(one.endpoints, "learner")
    with learner.client(timeout=60) as client:
        client.put("through", "the new voter")


def test_an_unreachable_member_gets_the_right_client_url(three: Cluster) -> None:
    member, leader = three.followers()[0], three.leader()
    right = member.client_url
    for url in (f"http://127.0.0.1:{free_ports(1)[0]}", right):
        member.kill()
        member.set_flag("--advertise-client-urls", url)
        three.start()
        if url != right:
            follow(three, finding(leader.endpoint, "unreachable"))
    wait_gone(leader.endpoint, "unreachable")


def test_a_wrong_endpoint_is_corrected_from_the_member_list(one: Cluster) -> None:
    (command,) = finding(f"{one.endpoints},127.0.0.1:{free_ports(1)[0]}", "endpoint")["commands"]
    assert one.endpoints in run(one, command)
    check_cured(one, "endpoint")


def test_an_isolated_member_catches_up_when_the_network_returns(faulty: testing.Cluster) -> None:
    with faulty.isolate(faulty.followers()[0]):
        finding(faulty.endpoints, "isolated")
    check_cured(faulty, "isolated")


def test_a_member_that_serves_no_reads_is_restarted_and_catches_up(tmp_path: Path) -> None:
    """Its disk hangs in a read that an entry needs, which no monitor of writes notices."""
    with Cluster(tmp_path, 3, *STABLE_LEADER) as three:
        failpoints = {member: Failpoints(member) for member in three.members}
        three.start()
        write(three)
        leader = three.leader()
        member = three.serving_members(leader)[0]
        flush(member)
        failpoints[member].set("store-read=delay(600)")
        with leader.client() as client:
            client.txn(when=[Key(KEY).value == VALUE], then=[Put("needs", "the value")])
        (check,) = finding(three.endpoints, "not-serving")["commands"]
        finding(three.endpoints, "lagging", "--observe=3s")
        member.kill()
        failpoints[member].set("")
        three.start()
        run(three, check)
        wait_gone(three.endpoints, "lagging", "--observe=3s")
        check_cured(three, "not-serving")


def test_a_member_that_waits_for_its_first_start_serves_once_the_others_run(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3) as three:
        three.members[0].start()
        until(lambda: three.members[0].responds("/livez"), "the member serves its health checks")
        (check,) = finding(three.members[0].endpoint, "starting")["commands"]
        three.start()
        run(three, check)
        wait_gone(three.endpoints, "starting")


def test_a_joining_member_serves_once_it_has_caught_up(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "--snapshot-count=5", "--snapshot-catchup-entries=1") as one:
        write(one)
        leader, member = one.members[0], one.new_member("new")
        with leader.client() as client:
            until(lambda: client.put("key", "value") > 30 and "compacted the log" in leader.log(), "the log is short")
            member_id = client.admin.add_member(member.peer_url, learner=True).id
        failpoints = Failpoints(member)
        failpoints.set("snapshot-receiving=eio")
        member.join(member_id)
        (check,) = finding(one.endpoints, "joining")["commands"]
        failpoints.set("")
        wait_gone(one.endpoints, "joining")
        follow(one, finding(one.endpoints, "learner"))
        one.wait_ready(member)
        run(one, check)


def test_a_rejoining_member_returns_once_a_majority_is_healthy(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "--auto-rejoin") as three:
        write(three)
        member, down, _ = three.members
        down.kill()
        member.kill()
        shutil.rmtree(member.data / "member/wal")
        member.start()
        (check,) = finding(three.endpoints, "rejoining")["commands"]
        three.start()
        run(three, check)
        check_cured(three, "rejoining")


# Data


def test_a_damaged_member_is_repaired_once_a_majority_is_healthy(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "--scan-interval=200ms", *STABLE_LEADER) as three:
        write(three)
        member, down = three.serving_members(three.leader())
        down.kill()
        flush(member)
        path = next(path for path in segments(member) if VALUE in path.read_bytes())
        flip_bit(path, path.read_bytes().index(VALUE))
        finding(three.endpoints, "damaged")
        down.start()
        finding(three.endpoints, "kept-files")
        check_cured(three, "damaged")


@contextlib.contextmanager
def differing(directory: Path, *values: bytes, flags: tuple[str, ...]) -> Iterator[Cluster]:
    """Run three members, the first of which have these values instead of the one that was written."""
    with cluster(directory, 3, "--corrupt-check-time=0", *flags) as three:
        with three.client() as client:
            client.put("good", "value")
        write(three)
        three.stop()
        for member, value in zip(three.members, values, strict=False):
            change(member, value)
        for member in three.members:
            member.start()
        yield three


@pytest.mark.parametrize("remedy", ["restart", "replace"])
def test_a_member_that_differs_is_restarted_or_replaced(tmp_path: Path, remedy: str) -> None:
    with differing(tmp_path, b"vaLue", flags=("--initial-corrupt-check=false",)) as three:
        member = three.members[0]
        three.wait_ready()
        found = finding(three.endpoints, "differs")
        assert found["members"] == [member.name]
        member.stop()
        if remedy == "restart":
            member.arguments.remove("--initial-corrupt-check=false")
            member.start()
            finding(three.endpoints, "kept-store")
            (member.data / "member/kept").rename(tmp_path / "inspected")
            wait_gone(three.endpoints, "kept-store")
        else:
            remove, add = found["commands"]
            run(three, remove)
            add_and_start(three, member, add)
        check_cured(three, "differs")
        with member.client() as client:
            assert client.get("good").value == b"value"


def test_members_that_all_differ_are_restored_from_one_of_them(tmp_path: Path) -> None:
    with differing(tmp_path, b"Value", b"valuE", flags=()) as three:
        until(lambda: all("and restore all from the one" in one.log() for one in three.members), "all log the remedy")
        for command in finding(three.endpoints, "differs")["commands"]:
            run(three, command.replace("save ", f"save {tmp_path}/"))
        restore_all(three, tmp_path / "m2.db")
        check_cured(three, "differs")


def test_a_member_with_the_corrupt_alarm_is_replaced(three: Cluster) -> None:
    member = three.followers()[0]
    with three.client() as client:
        alarm = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=member.id, alarm=rpc_pb2.CORRUPT)
        client.call(rpcs.ALARM, alarm)
    remove, add, disarm = finding(three.endpoints, "differs")["commands"]
    member.kill()
    run(three, remove)
    add_and_start(three, member, add)
    run(three, disarm)
    check_cured(three, "differs")


def test_hashes_are_compared_on_request(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *STABLE_LEADER) as three:
        with three.client() as client:
            for number in range(HASHED_BYTES // 1_000_000 + 2):
                client.put(str(number), bytes(1_000_000))
        (command,) = finding(three.endpoints, "not-compared")["commands"]
        assert "not compared" not in run(three, command)


# Space


def fill(client: Client, size_bytes: int) -> bool:
    """Overwrite one key until the store has this size or is full. Return whether it is full."""
    try:
        while client.admin.status().db_size_in_use < size_bytes:
            client.put("key", bytes(50_000))
    except errors.NoSpace:
        return True
    return False


@pytest.mark.parametrize("remedy", ["compact", "raise"])
@pytest.mark.parametrize(("code", "share"), [("quota", 0.85), ("full", 2.0)])
def test_a_store_at_its_quota_is_compacted_or_gets_more(tmp_path: Path, code: str, share: float, remedy: str) -> None:
    with cluster(tmp_path, 1, "--quota-backend-bytes", str(QUOTA_BYTES)) as one:
        write(one)
        with one.client() as client:
            assert fill(client, int(share * QUOTA_BYTES)) == (code == "full")
        found = finding(one.endpoints, code)
        if remedy == "compact":
            follow(one, found)
        else:
            one.stop()
            one.members[0].set_flag("--quota-backend-bytes", str(2 * QUOTA_BYTES))
            one.start()
        check_cured(one, code)


@pytest.mark.parametrize("remedy", ["free space", "remove"])
def test_a_member_with_a_full_disk_gets_space_or_is_removed(faulty: testing.Cluster, remedy: str) -> None:
    member = faulty.followers()[0]
    with faulty.full_disk(member):
        found = finding(faulty.endpoints, "full")
        if remedy == "remove":
            member.kill()
            found = finding(faulty.endpoints, "full")
            assert "or remove it" in found["advice"]
            faulty.remove_member(member)
            follow(faulty, found)
            check_cured(faulty, "full")
            return
    follow(faulty, found)
    check_cured(faulty, "full")


def test_a_history_that_was_never_compacted_is_compacted(one: Cluster) -> None:
    """The revisions are written to the stopped member's store, because calls would take minutes."""
    one.stop()
    with contextlib.closing(Backend(str(store_of(one.members[0])))) as backend:
        store = Store(backend)
        for _ in range(NEVER_COMPACTED):
            store.put(rpc_pb2.PutRequest(key=b"key"))
        backend.tidy()
        store.flush()
    one.start()
    follow(one, finding(one.endpoints, "compaction"))
    check_cured(one, "compaction")


@pytest.mark.parametrize("kind", [ETCD])
def test_a_fragmented_store_is_defragmented(kind: str, tmp_path: Path) -> None:
    """A member of raftkv frees this space by itself."""
    with serve(kind, tmp_path) as endpoint, Client(endpoint, timeout=60) as client:
        revisions = [client.put("key", bytes(1_000_000)) for _ in range(FREE_BYTES // 1_000_000 + 10)]
        assert raftctl("compaction", str(revisions[-1]), "--physical", "--endpoints", endpoint).status == 0
        client.put("key", "frees the pages")
        client.put("key", "for reuse")
        (command,) = finding(endpoint, "fragmented")["commands"]
        assert raftctl(*command.split()[1:], "--command-timeout=60s").status == 0
        wait_gone(endpoint, "fragmented")


# Speed


@pytest.mark.parametrize(("code", "seconds"), [("slow-disk", 0.2), ("stalled-disk", 10.0)])
def test_a_slow_disk_is_exchanged_after_its_member_has_handed_over(code: str, seconds: float) -> None:
    with testing.Cluster(flags=["--election-timeout", "3000"]) as three:
        write(three)
        member = three.leader() if code == "slow-disk" else three.followers()[0]
        with three.leader().client() as client, writing(client), three.slow_disk(member, seconds):
            found = finding(three.endpoints, code, "--observe=2s")
            assert found["commands"][0].startswith("raftctl move-leader") == (code == "slow-disk")
            follow(three, found)
            assert three.leader(other_than=member)
        with three.leader().client() as client, writing(client):
            wait_gone(three.endpoints, code)


def test_a_slow_link_is_repaired(faulty: testing.Cluster) -> None:
    member = faulty.followers()[0]
    with faulty.delay(0.6, member, faulty.others(member)):
        follow(faulty, finding(faulty.endpoints, "slow-link", "--observe=2s"))
    wait_gone(faulty.endpoints, "slow-link", "--observe=2s")


def test_frequent_elections_end_with_a_longer_timeout() -> None:
    def pause_leaders(three: testing.Cluster) -> None:
        """Starve each leader of its processor for three seconds."""
        for _ in range(ELECTIONS + 1):
            leader = three.leader()
            with three.pause(leader), contextlib.suppress(TimeoutError):
                three.leader(other_than=leader, timeout=3.0)

    with testing.Cluster(flags=["--heartbeat-interval", "50", "--election-timeout", "500"]) as three:
        pause_leaders(three)
        finding(three.endpoints, "elections")
        three.stop()
        for member in three.members:
            member.set_flag("--election-timeout", "20000")
        three.start()
        pause_leaders(three)
        wait_gone(three.endpoints, "elections")


# Backups and certificates


def test_a_member_without_a_backup_gets_the_flag(tmp_path: Path) -> None:
    url = f"file://{tmp_path}/archive"
    with Cluster(tmp_path, 3, "--backup-url", url) as three:
        member = three.members[2]
        member.set_flag("--backup-url", "")
        three.start()
        found = finding(three.endpoints, "backup-partial")
        member.stop()
        member.set_flag("--backup-url", url)
        three.start()
        assert b"--backup-url is missing" not in attempt(three, *found["commands"]).stdout


def test_an_old_backup_catches_up_once_the_archive_is_writable(tmp_path: Path) -> None:
    (tmp_path / "archive").touch()
    with cluster(tmp_path, 1, "--backup-url", f"file://{tmp_path}/archive") as one:
        write(one)
        time.sleep(OLD_SECONDS)
        (save,) = finding(one.endpoints, "backup-old")["commands"]
        run(one, save.replace("backup.db", f"{tmp_path}/backup.db"))
        (tmp_path / "archive").unlink()
        check_cured(one, "backup-old")


def test_an_expired_certificate_is_replaced_without_a_restart(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "pki")
    certificate, key = authority.issue("peer", expired=True)
    flags = [f"--peer-cert-file={certificate}", f"--peer-key-file={key}", f"--peer-trusted-ca-file={authority.file}"]
    with cluster(tmp_path, 1, *flags, peer_tls=True) as one:
        finding(one.endpoints, "certificate")
        authority.issue("peer")
        wait_gone(one.endpoints, "certificate")
