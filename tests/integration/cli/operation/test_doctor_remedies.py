"""Each test provokes a finding of `raftctl doctor`, follows its advice, and checks that this has helped.

A test passes the remedies that it follows to `advised`. tests/unit/admin/doctor/test_remedies.py checks that none is
left out. A few are followed in other files, beside the tests that build their situation.
"""

import contextlib
import datetime
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftkv import errors, testing
from raftkv.admin.doctor.data import FREE_BYTES, NEVER_COMPACTED
from raftkv.admin.doctor.gather import HASHED_BYTES
from raftkv.admin.doctor.remedies import Remedy
from raftkv.admin.doctor.speed import ELECTIONS
from raftkv.client import Client, Key, Put, rpcs
from raftkv.pb import rpc_pb2
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.testing import CLIENTS, MemberGroup, MemberProcess, until
from tests.integration.cluster.store_files import Failpoints, change, flip_bit, flush, segments, store_of
from tests.support import users
from tests.support.builders.store_steps import apply_put
from tests.support.certificates import Authority
from tests.support.programs import etcd_programs, nginx
from tests.support.programs.processes import STABLE_LEADER, Cluster, cluster, free_ports, wait_log
from tests.support.programs.servers import ETCD, serve, serve_members
from tests.support.programs.zygote import raftctl
from tests.support.remedies import (
    KEY,
    VALUE,
    add_and_start,
    advised,
    attempt,
    check_healthy,
    doctor,
    finding,
    one,
    restore_all,
    run,
    save_unconfirmed,
    three,
    wait_gone,
    write,
    writing,
)
from tests.support.shared_ca import behind_proxy, page

__all__ = ["one", "three"]
"""Fixtures, which pytest finds by their names."""
pytestmark = pytest.mark.soak
QUOTA_BYTES = 2_000_000
PASSWORD = "s3cret"


@pytest.fixture
def faulty() -> Iterator[testing.Cluster]:
    with testing.Cluster(flags=STABLE_LEADER) as running:
        write(running)
        yield running


def follow(running: MemberGroup, found: dict[str, Any]) -> None:
    """Run the commands of raftctl in a finding. Those of other programs only show something."""
    for command in found["commands"]:
        if command.startswith("raftctl "):
            run(running, command)


def shown(command: str, member: MemberProcess) -> str:
    """Run a command of another program in a shell, and return its output."""
    command = command.replace("DATA_DIR", str(member.data))
    return subprocess.run(["sh", "-c", command], capture_output=True, text=True, timeout=60, check=True).stdout


def raise_alarm(member: MemberProcess, kind: str) -> None:
    with member.client(timeout=60) as client:
        client.call(rpcs.ALARM, rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=member.id, alarm=kind))


def wait_no_problem(endpoints: str, *flags: str) -> None:
    until(lambda: doctor(endpoints, *flags)["health"] == "healthy", "the doctor finds no problem")


@contextlib.contextmanager
def with_tls(directory: Path, size: int) -> Iterator[tuple[Cluster, Authority, list[str]]]:
    """Run members with certificates of their own, NAME-server and NAME-peer. Also yield the flags of a client."""
    authority = Authority(directory / "pki")
    tls = authority.client_tls("client")
    with Cluster(directory, size, tls=tls, peer_tls=True) as running:
        for member in running.members:
            for prefix, use in (("--", "server"), ("--peer-", "peer")):
                files = *authority.issue(f"{member.name}-{use}"), authority.file
                for flag, file in zip(("cert", "key", "trusted-ca"), files, strict=True):
                    member.set_flag(f"{prefix}{flag}-file", str(file))
        running.start()
        write(running)
        yield running, authority, [f"--cacert={tls.ca}", f"--cert={tls.certificate}", f"--key={tls.key}"]


def check_cured(running: MemberGroup, code: str) -> None:
    wait_gone(running.endpoints, code)
    check_healthy(running)


# Members and the quorum


@pytest.mark.parametrize("code", ["down", "unresponsive"])
def test_a_silent_member_is_replaced(three: Cluster, code: str) -> None:
    member = three.followers()[0]
    if code == "down":
        member.kill()
    else:
        member.pause()
    remove, add = advised(three.endpoints, code, Remedy.REPLACE_LOST)["commands"]
    run(three, remove)
    member.kill()
    add_and_start(three, member, add)
    check_cured(three, code)


def test_a_member_that_is_down_is_started(three: Cluster) -> None:
    member = three.followers()[0]
    member.kill()
    advised(three.endpoints, "down", Remedy.START_AGAIN)
    member.start()
    check_cured(three, "down")


@pytest.mark.parametrize("action", ["resume", "restart"])
def test_a_paused_member_is_resumed_or_restarted(three: Cluster, action: str) -> None:
    member = three.followers()[0]
    member.pause()
    advised(three.endpoints, "unresponsive", Remedy.RESUME)
    if action == "resume":
        member.signal(signal.SIGCONT)
    else:
        member.kill()
        member.start()
    check_cured(three, "unresponsive")


@pytest.mark.parametrize("remedy", [Remedy.BRING_BACK_QUORUM, Remedy.RESTORE_NEWEST])
def test_a_lost_quorum_is_brought_back_or_restored(tmp_path: Path, remedy: Remedy) -> None:
    with cluster(tmp_path, 3) as three:
        write(three)
        for member in three.followers():
            member.kill()
        save, _ = advised(three.endpoints, "no-quorum", remedy)["commands"]
        if remedy is Remedy.BRING_BACK_QUORUM:
            three.start()
        else:
            save_unconfirmed(three, save.replace("rescue.db", f"{tmp_path}/rescue.db"))
            restore_all(three, tmp_path / "rescue.db")
        check_cured(three, "no-quorum")


@pytest.mark.parametrize("data_exists", [True, False])
def test_a_majority_without_data_gets_it_back_or_is_left_behind(tmp_path: Path, data_exists: bool) -> None:
    with cluster(tmp_path, 3, "--auto-rejoin") as three:
        write(three)
        survivor, *wiped = three.members
        flush(survivor)
        three.kill()
        survivor.start()
        for member in wiped:
            member.data.rename(tmp_path / f"unmounted-{member.name}")
            member.start()
        for member in wiped:
            until(lambda member=member: "--force-new-cluster" in member.log(), "its log says what to do")
        if data_exists:
            found = advised(survivor.endpoint, "no-quorum", Remedy.BRING_BACK_DATA)
            assert f"Running without data: {wiped[0].name} and {wiped[1].name}." in found["evidence"]
            for member in wiped:
                member.kill()
                shutil.rmtree(member.data)
                (tmp_path / f"unmounted-{member.name}").rename(member.data)
            three.start()
        else:
            advised(survivor.endpoint, "rejoining", Remedy.FOLLOW_LOG)
            survivor.kill()
            survivor.arguments.append("--force-new-cluster")
            survivor.start()
        check_healthy(three, [survivor])


def test_a_lost_quorum_returns_with_the_network() -> None:
    with testing.Cluster() as three:
        write(three)
        with three.partition(*three.members):
            advised(three.endpoints, "no-quorum", Remedy.BRING_BACK_QUORUM)
        check_cured(three, "no-quorum")


def test_without_a_member_list_all_members_are_asked_and_brought_back(tmp_path: Path) -> None:
    """The only given member has lost its log, so it knows no others."""
    with cluster(tmp_path, 3, "--auto-rejoin") as three:
        write(three)
        member, down, _ = three.members
        down.kill()
        member.kill()
        shutil.rmtree(member.data / "member/wal")
        member.start()
        member.wait_listening()
        (ask,) = advised(member.endpoint, "no-quorum", Remedy.ASK_ALL)["commands"]
        assert (
            f"{down.name} is down"
            in attempt(three, ask.replace("ENDPOINTS", f"{three.endpoints} --command-timeout=5s")).stdout.decode()
        )
        down.start()
        wait_gone(member.endpoint, "no-quorum")
        check_healthy(three)


@pytest.mark.parametrize("remedy", [Remedy.START_ADDED, Remedy.REMOVE_ADDED])
def test_a_member_that_never_started_is_started_or_removed(three: Cluster, remedy: Remedy) -> None:
    endpoints, initial_members = three.endpoints, list(three.members)
    member = three.new_member("new")
    run(three, f"raftctl member add new --peer-urls {member.peer_url}")
    found = advised(endpoints, "not-started", remedy)
    if remedy is Remedy.START_ADDED:
        member.start()
    else:
        follow(three, found)
    wait_gone(endpoints, "not-started")
    check_healthy(three, three.members if remedy is Remedy.START_ADDED else initial_members)


def test_a_second_voter_that_never_started_brings_back_the_quorum(one: Cluster) -> None:
    endpoint, member = one.endpoints, one.new_member("new")
    run(one, f"raftctl member add new --peer-urls {member.peer_url}")
    assert advised(endpoint, "not-started", Remedy.START_ADDED)["commands"] == []
    member.start()
    check_cured(one, "not-started")


def test_a_learner_is_promoted(one: Cluster) -> None:
    learner = one.add_member(learner=True)
    follow(one, advised(one.endpoints, "learner", Remedy.PROMOTE))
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
            follow(three, advised(leader.endpoint, "unreachable", Remedy.OPEN_CLIENT_URL))
    wait_no_problem(leader.endpoint)


def test_an_unreachable_member_gets_a_certificate_for_its_address(tmp_path: Path) -> None:
    with with_tls(tmp_path, 3) as (three, authority, flags):
        member = three.followers()[0]
        authority.issue(f"{member.name}-server", ["elsewhere.example"])
        assert advised(three.endpoints, "unreachable", Remedy.OPEN_CLIENT_URL, flags=flags)["members"] == [member.name]
        authority.issue(f"{member.name}-server")
        wait_no_problem(three.endpoints, *flags)


def test_a_member_behind_a_firewall_is_asked_at_another_address_or_let_through(faulty: testing.Cluster) -> None:
    leader, member = faulty.leader(), faulty.followers()[0]
    with faulty.cut(CLIENTS, member):
        advised(leader.endpoint, "unreachable", Remedy.OPEN_CLIENT_URL, Remedy.NAME_ENDPOINT)
        wait_no_problem(f"{leader.endpoint},{member.direct_endpoint}")
    wait_no_problem(leader.endpoint)


@pytest.mark.parametrize("state", ["healthy", "down"])
def test_the_leader_knows_whether_an_unreachable_follower_runs(faulty: testing.Cluster, state: str) -> None:
    """Only one follower can be reached, as through a tunnel."""
    leader, (near, far) = faulty.leader(), faulty.followers()
    if state == "down":
        far.kill()

    def state_of_far(endpoints: str) -> str:
        return str(next(one["state"] for one in doctor(endpoints)["members"] if one["name"] == far.name))

    with faulty.cut(CLIENTS, [leader, far]):
        assert advised(near.endpoint, "unreachable", Remedy.ASK_LEADER)["members"] == [far.name]
        # A member that is called unreachable although the leader was asked takes part in the cluster.
        verdict = "unreachable" if state == "healthy" else "unresponsive"
        until(lambda: state_of_far(leader.direct_endpoint) == verdict, "the leader tells whether it runs")
    until(lambda: state_of_far(near.endpoint) == state, "its state is known where all client URLs can be reached")


def test_a_wrong_endpoint_is_corrected_from_the_member_list(one: Cluster) -> None:
    (command,) = advised(f"{one.endpoints},127.0.0.1:{free_ports(1)[0]}", "endpoint", Remedy.CORRECT_ENDPOINTS)[
        "commands"
    ]
    assert one.endpoints in run(one, command)
    check_cured(one, "endpoint")


def test_an_isolated_member_catches_up_when_the_network_returns(faulty: testing.Cluster) -> None:
    with faulty.isolate(faulty.followers()[0]):
        advised(faulty.endpoints, "isolated", Remedy.RECONNECT)
    check_cured(faulty, "isolated")


def test_an_isolated_member_catches_up_with_a_valid_peer_certificate(tmp_path: Path) -> None:
    with with_tls(tmp_path, 3) as (three, authority, flags):
        member = three.followers()[0]
        member.stop()
        authority.issue(f"{member.name}-peer", expired=True)
        member.start()
        assert advised(three.endpoints, "certificate", Remedy.RENEW_MEMBER, flags=flags)["members"] == [member.name]
        assert "isolated" not in [one["code"] for one in doctor(three.endpoints, "--observe=1s", *flags)["findings"]]
        authority.issue(f"{member.name}-peer")
        wait_gone(three.endpoints, "certificate", *flags)
        check_healthy(three)


def test_a_member_that_lags_after_its_start_catches_up(faulty: testing.Cluster) -> None:
    """The entries that it has missed are held back, as if there were many."""
    leader, member = faulty.leader(), faulty.followers()[0]
    member.kill()
    with leader.client(timeout=60) as client:
        client.put("missed", "entry")
    with faulty.hold_messages(where=lambda message: message.kind == "append_entries"):
        faulty.restart(member)
        advised(faulty.endpoints, "lagging", Remedy.WAIT_FOR_CATCH_UP, flags=["--observe=3s"])
    wait_no_problem(faulty.endpoints, "--observe=3s")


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
        (check,) = advised(three.endpoints, "not-serving", Remedy.RESTART)["commands"]
        advised(three.endpoints, "lagging", Remedy.FIND_BOTTLENECK, flags=["--observe=3s"])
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
        (check,) = advised(three.members[0].endpoint, "starting", Remedy.WAIT_FOR_START)["commands"]
        until(lambda: "waiting" in three.members[0].log(), "the log shows what the member waits for")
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
        (check,) = advised(one.endpoints, "joining", Remedy.WAIT_FOR_RETURN)["commands"]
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
        (check,) = advised(three.endpoints, "rejoining", Remedy.WAIT_FOR_RETURN)["commands"]
        three.start()
        run(three, check)
        check_cured(three, "rejoining")


# Data


def test_a_damaged_member_is_repaired_once_a_majority_is_healthy(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "--scrub-interval=200ms", *STABLE_LEADER) as three:
        write(three)
        member, down = three.serving_members(three.leader())
        down.kill()
        flush(member)
        path = next(path for path in segments(member) if VALUE in path.read_bytes())
        flip_bit(path, path.read_bytes().index(VALUE))
        advised(three.endpoints, "damaged", Remedy.WAIT_FOR_REPAIR)
        down.start()
        (show,) = finding(three.endpoints, "quarantined-files")["commands"]
        assert path.name in shown(show, member)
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


@pytest.mark.parametrize("remedy", [Remedy.RESTART_TO_REPAIR, Remedy.REPLACE_UNREPAIRED])
def test_a_member_that_differs_is_restarted_or_replaced(tmp_path: Path, remedy: Remedy) -> None:
    with differing(tmp_path, b"vaLue", flags=("--initial-corrupt-check=false",)) as three:
        member = three.members[0]
        three.wait_ready()
        found = advised(three.endpoints, "differs", remedy)
        assert found["members"] == [member.name]
        member.stop()
        if remedy is Remedy.RESTART_TO_REPAIR:
            member.arguments.remove("--initial-corrupt-check=false")
            member.start()
            (show,) = advised(three.endpoints, "quarantined-store", Remedy.MOVE_QUARANTINED_STORE)["commands"]
            assert shown(show, member)
            (member.data / "member/quarantine").rename(tmp_path / "inspected")
            wait_gone(three.endpoints, "quarantined-store")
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
        for command in advised(three.endpoints, "differs", Remedy.RESTORE_CHOSEN)["commands"]:
            run(three, command.replace("save ", f"save {tmp_path}/"))
        restore_all(three, tmp_path / "m2.db")
        check_cured(three, "differs")


@pytest.mark.parametrize("quorum", [True, False], ids=["quorum", "no quorum"])
def test_a_member_with_the_corrupt_alarm_is_replaced(tmp_path: Path, quorum: bool) -> None:
    with cluster(tmp_path, 3) as three:
        write(three)
        member, *others = three.members
        raise_alarm(member, "CORRUPT")
        if not quorum:
            for other in others:
                other.kill()
            assert advised(three.endpoints, "differs", Remedy.QUORUM_FIRST)["commands"] == []
            for other in others:
                other.start()
        remove, add, disarm = advised(three.endpoints, "differs", Remedy.REPLACE_DIFFERING)["commands"]
        member.stop()
        three.leader()
        run(three, remove)
        add_and_start(three, member, add)
        run(three, disarm)
        check_cured(three, "differs")


def test_hashes_are_compared_on_request(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *STABLE_LEADER) as three:
        with three.client() as client:
            for number in range(HASHED_BYTES // 1_000_000 + 2):
                client.put(str(number), bytes(1_000_000))
        (command,) = advised(three.endpoints, "not-compared", Remedy.HASH_LATER)["commands"]
        assert "not compared" not in run(three, command)


def enable_authentication(running: MemberGroup) -> list[str]:
    """Add the users root and guest, and return the flags of the guest."""
    with running.leader().client(timeout=60) as client:
        for name in ("root", "guest"):
            client.auth.add_user(name, PASSWORD)
        client.auth.grant_role("root", "root")
        client.auth.enable()
    return ["--user=guest", f"--password={PASSWORD}"]


def test_hashes_are_compared_for_root(three: Cluster) -> None:
    guest = enable_authentication(three)
    (command,) = advised(three.endpoints, "not-compared", Remedy.HASH_AS_ROOT, flags=guest)["commands"]
    assert "not compared" not in run(three, f"{command} --password={PASSWORD}")


# Space


def fill(running: MemberGroup, code: str, *, history: bool) -> None:
    """Write one key or many, until the store is near its quota (`quota`) or has reached it (`full`)."""
    write(running)
    with running.client(timeout=60) as client, contextlib.suppress(errors.NoSpace):
        while code == "full" or client.admin.status().db_size_in_use < 0.82 * QUOTA_BYTES:
            client.put(f"large/{0 if history else client.admin.status().revision}", bytes(50_000))


@pytest.mark.parametrize("remedy", [Remedy.COMPACT, Remedy.DELETE_KEYS, Remedy.RAISE_QUOTA])
@pytest.mark.parametrize("code", ["quota", "full"])
def test_a_store_at_its_quota_shrinks_or_gets_more(tmp_path: Path, code: str, remedy: Remedy) -> None:
    with cluster(tmp_path, 1, "--quota-backend-bytes", str(QUOTA_BYTES)) as one:
        fill(one, code, history=remedy is Remedy.COMPACT)
        usage, compact, *_ = advised(one.endpoints, code, remedy)["commands"]
        assert "large/" in run(one, usage)
        if remedy is Remedy.COMPACT:
            run(one, compact)
        elif remedy is Remedy.DELETE_KEYS:
            with one.client() as client:
                run(one, "raftctl del large/ --prefix")
                run(one, f"raftctl compaction {client.admin.status().revision}")
        else:
            one.stop()
            one.members[0].set_flag("--quota-backend-bytes", str(2 * QUOTA_BYTES))
            one.start()
        wait_no_problem(one.endpoints)
        check_healthy(one)


@pytest.mark.soak
@pytest.mark.parametrize("remedy", [Remedy.COMPACT, Remedy.SHRINK_INDEX])
def test_a_full_index_shrinks(tmp_path: Path, remedy: Remedy) -> None:
    with cluster(tmp_path, 1) as one, one.client(timeout=60) as client:
        write(one)
        for number in range(300):
            suffix = number if remedy is Remedy.SHRINK_INDEX else 0
            client.txn(then=[Put(f"small/{suffix}/{key}", "") for key in range(100)])
        # Set the limit afterwards. A flush shrinks the index, which would end an alarm that the puts had raised.
        one.stop()
        one.members[0].set_flag("--memory-limit-bytes", "6000000" if remedy is Remedy.SHRINK_INDEX else "400000")
        one.start()
        with one.client(timeout=60) as restarted, pytest.raises(errors.NoSpace):
            restarted.put("more", "")
        usage, compact, _ = advised(one.endpoints, "full", remedy)["commands"]
        assert "small/" in run(one, usage)
        if remedy is Remedy.SHRINK_INDEX:
            run(one, "raftctl del small/ --prefix")
            compact = f"raftctl compaction {client.admin.status().revision}"
        run(one, compact)
        wait_gone(one.endpoints, "full")
        check_healthy(one)


def test_a_member_with_a_full_index_gets_more_memory(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "--memory-limit-bytes", "20000") as one:
        fill(one, "full", history=False)
        advised(one.endpoints, "full", Remedy.RAISE_MEMORY)
        one.stop()
        one.members[0].set_flag("--memory-limit-bytes", "40000000")
        one.start()
        wait_no_problem(one.endpoints)
        check_healthy(one)


@pytest.mark.parametrize("kind", [ETCD])
def test_the_alarm_of_etcd_is_cleared_by_hand_after_its_quota_was_raised(kind: str, tmp_path: Path) -> None:
    with serve_members(kind, tmp_path, 1, "--quota-backend-bytes", str(QUOTA_BYTES)) as one:
        fill(one, "full", history=True)
        advised(one.endpoints, "full", Remedy.RAISE_QUOTA)
        one.stop()
        one.members[0].set_flag("--quota-backend-bytes", str(10 * QUOTA_BYTES))
        one.start()
        follow(one, advised(one.endpoints, "full", Remedy.DISARM))
        check_cured(one, "full")


def test_a_member_with_a_full_disk_gets_space_and_clears_its_alarm(faulty: testing.Cluster) -> None:
    member = faulty.followers()[0]
    with faulty.full_disk(member):
        found = advised(faulty.endpoints, "full", Remedy.FREE_DISK, Remedy.WAIT_FOR_DISARM)
        assert "%" in shown(found["commands"][0], member)
    check_cured(faulty, "full")


def test_a_member_whose_file_system_quota_is_used_up_gets_a_larger_one(faulty: testing.Cluster) -> None:
    with faulty.failpoint(faulty.followers()[0], "store-create", "edquot"), faulty.client() as client:
        client.put("unflushed", bytes(1 << 20))
        advised(faulty.endpoints, "full", Remedy.RAISE_DISK_QUOTA)
    check_cured(faulty, "full")


@pytest.mark.parametrize("remedy", [Remedy.MAKE_ROOM, Remedy.REMOVE_FULL])
def test_a_full_member_that_is_down_gets_space_or_is_removed(faulty: testing.Cluster, remedy: Remedy) -> None:
    member = faulty.followers()[0]
    # The end of this block frees the space, and starts the member unless it was removed.
    with faulty.full_disk(member):
        member.kill()
        found = advised(faulty.endpoints, "full", remedy)
        if remedy is Remedy.REMOVE_FULL:
            run(faulty, f"raftctl member remove {member.id:x}")
            faulty.members = faulty.others(member)
            follow(faulty, found)
    follow(faulty, found)
    check_cured(faulty, "full")


def test_an_alarm_that_was_raised_by_hand_is_cleared_by_hand(one: Cluster) -> None:
    raise_alarm(one.members[0], "NOSPACE")
    follow(one, advised(one.endpoints, "full", Remedy.DISARM_BY_HAND))
    check_cured(one, "full")


def test_a_history_that_was_never_compacted_is_compacted(one: Cluster) -> None:
    """The revisions are written to the stopped member's store, because calls would take minutes."""
    one.stop()
    with contextlib.closing(Backend(str(store_of(one.members[0])))) as backend:
        store = Store(backend)
        for _ in range(NEVER_COMPACTED):
            apply_put(store, rpc_pb2.PutRequest(key=b"key"))
        backend.tidy()
        store.flush()
    one.start()
    follow(one, advised(one.endpoints, "compaction", Remedy.COMPACT_REGULARLY))
    one.stop()
    one.members[0].set_flag("--auto-compaction-retention", "1h")
    one.start()
    check_cured(one, "compaction")


@pytest.mark.parametrize("kind", [ETCD])
def test_a_fragmented_store_is_defragmented(kind: str, tmp_path: Path) -> None:
    """A member of raftkv frees this space by itself."""
    with serve(kind, tmp_path) as endpoint, Client(endpoint, timeout=60) as client:
        revisions = [client.put("key", bytes(1_000_000)) for _ in range(FREE_BYTES // 1_000_000 + 10)]
        assert raftctl("compaction", str(revisions[-1]), "--physical", "--endpoints", endpoint).status == 0
        client.put("key", "frees the pages")
        client.put("key", "for reuse")
        (command,) = advised(endpoint, "fragmented", Remedy.DEFRAGMENT)["commands"]
        assert raftctl(*command.split()[1:], "--command-timeout=60s").status == 0
        wait_gone(endpoint, "fragmented")


# Speed


def test_a_slow_disk_is_exchanged_after_its_member_has_transferred_leadership(faulty: testing.Cluster) -> None:
    member = faulty.leader()
    with faulty.client(timeout=60) as client, writing(client):
        with faulty.slow_disk(member, 0.2):
            found = advised(
                faulty.endpoints, "slow-disk", Remedy.TRANSFER_LEADERSHIP, Remedy.FASTER_DISK, flags=["--observe=2s"]
            )
            follow(faulty, found)
            assert faulty.leader(other_than=member)
        wait_no_problem(faulty.endpoints)


def test_a_stalled_disk_is_exchanged() -> None:
    with testing.Cluster(flags=["--election-timeout", "3000"]) as three:
        write(three)
        with three.leader().client() as client, writing(client):
            with three.slow_disk(three.followers()[0], 10.0):
                advised(three.endpoints, "stalled-disk", Remedy.FASTER_DISK, flags=["--observe=2s"])
            wait_gone(three.endpoints, "stalled-disk")
        check_healthy(three)


@pytest.mark.parametrize("still_slow", [True, False])
def test_an_idle_disk_that_was_slow_is_judged_while_clients_write(still_slow: bool) -> None:
    with testing.Cluster(1, flags=STABLE_LEADER) as sole, sole.client(timeout=60) as client:
        fault = sole.slow_disk(sole.members[0], 0.3)
        for _ in range(20):
            client.put("key", "value")
        if not still_slow:
            fault.undo()
        (command,) = advised(sole.endpoints, "slow-disk", Remedy.OBSERVE_WRITES)["commands"]
        with writing(client):
            report = attempt(sole, command).stdout.decode()
        assert ("is slow" in report, "has been slow" in report) == (still_slow, False), report


def test_a_slow_link_is_repaired(faulty: testing.Cluster) -> None:
    member = faulty.followers()[0]
    with faulty.delay(0.6, member, faulty.others(member)):
        follow(faulty, advised(faulty.endpoints, "slow-link", Remedy.FASTER_LINK, flags=["--observe=2s"]))
    wait_no_problem(faulty.endpoints)


def test_a_distant_member_is_no_problem_with_the_advised_timers() -> None:
    with testing.Cluster(flags=["--election-timeout", "3000"]) as three:
        write(three)
        distant = three.followers()[0]
        three.delay(0.6, distant, three.others(distant))
        found = advised(three.endpoints, "slow-link", Remedy.FIT_TIMERS, flags=["--observe=2s"])
        for flag, value in re.findall(r"(--[a-z-]+) (\d+)", found["advice"]):
            for member in three.members:
                member.set_flag(flag, value)
                three.restart(member)
                three.wait_ready()
        wait_no_problem(three.endpoints)
        check_healthy(three)


def test_frequent_elections_end_with_their_cause() -> None:
    """The disk of each leader stalls, and for so long that even a member that has stalled before takes over."""
    with testing.Cluster(flags=["--election-timeout", "1000"]) as three, three.client() as client, writing(client):
        for _ in range(ELECTIONS):
            with three.slow_disk(leader := three.leader(), 8.0):
                three.leader(other_than=leader)
        (command,) = advised(three.endpoints, "elections", Remedy.FIND_ELECTION_CAUSE)["commands"]
        with three.slow_disk(leader := three.leader(), 8.0):
            assert f"The disk of {leader.name} is " in attempt(three, command).stdout.decode()

        def calm() -> bool:
            term = three.leader().status().raft_term
            codes = {one["code"] for one in doctor(three.endpoints, "--observe=10s")["findings"]}
            return codes <= {"elections"} and three.leader().status().raft_term == term

        # The finding itself ages only with the uptime.
        until(calm, "the leader stays")


def test_frequent_elections_end_with_a_longer_timeout() -> None:
    def pause_leaders(three: testing.Cluster) -> None:
        """Starve each leader of its processor for three seconds."""
        for _ in range(ELECTIONS + 1):
            leader = three.leader()
            with three.pause(leader), contextlib.suppress(TimeoutError):
                three.leader(other_than=leader, timeout=3.0)

    with testing.Cluster(flags=["--heartbeat-interval", "50", "--election-timeout", "500"]) as three:
        pause_leaders(three)
        advised(three.endpoints, "elections", Remedy.RAISE_ELECTION_TIMEOUT)
        three.stop()
        for member in three.members:
            member.set_flag("--election-timeout", "20000")
        three.start()
        pause_leaders(three)
        wait_gone(three.endpoints, "elections")


# Backups and certificates


def test_a_shared_ca_is_reported_while_a_member_cannot_name_its_certificate(tmp_path: Path) -> None:
    """Guarantees: separate-peers."""
    with with_tls(tmp_path, 1) as (sole, authority, flags), behind_proxy(authority) as url:
        member, warning = sole.members[0], "is behind a proxy that replaces certificates"
        with member.client() as client:
            client.admin.add_member(url, learner=True)
            users.set_up(client)
        flags.append(f"--user=root:{users.PASSWORD}")
        wait_gone(sole.endpoints, "shared-ca", *flags)
        assert page(authority, member.peer_url, "/members", authority.issue("proxy"))[0] == 200
        advised(sole.endpoints, "shared-ca", Remedy.NAME_PEERS, flags=flags)
        member.stop()
        member.set_flag("--peer-cert-allowed-cn", "m0-peer,proxy")
        member.start()
        wait_log(member, "ready to serve client requests", times=2)
        assert page(authority, member.peer_url, "/members", authority.issue("proxy"))[0] == 200
        wait_gone(sole.endpoints, "shared-ca", *flags)
        assert member.log().count(warning) == 1


@pytest.mark.parametrize(
    ("name", "remedy"),
    [
        ("m0-server", Remedy.RENEW_MEMBER),
        ("m0-peer", Remedy.RENEW_MEMBER),
        ("client", Remedy.RENEW_CLIENT),
        ("ca", Remedy.RENEW_CA),
    ],
)
def test_a_certificate_is_renewed_without_a_restart(tmp_path: Path, name: str, remedy: Remedy) -> None:
    with with_tls(tmp_path, 1) as (sole, authority, flags):

        def issue(hours: int) -> None:
            left = datetime.timedelta(hours=hours)
            if name == "ca":
                authority.renew(left)
            else:
                authority.issue(name, left=left)

        issue(hours=5)
        (verify,) = advised(sole.endpoints, "certificate", remedy, flags=flags)["commands"]
        before = shown(verify, sole.members[0])
        issue(hours=100)
        wait_no_problem(sole.endpoints, *flags)
        assert before.startswith("notAfter=")
        assert shown(verify, sole.members[0]) != before
        check_healthy(sole)


# What could not be examined


@nginx.required
def test_metrics_are_read_without_the_proxy(one: Cluster, tmp_path: Path) -> None:
    with nginx.nginx(tmp_path, one.endpoints) as proxy:
        advised(proxy.endpoint, "no-metrics", Remedy.BYPASS_PROXY)
        wait_gone(one.endpoints, "no-metrics")


@pytest.mark.parametrize("kind", [ETCD])
def test_etcd_serves_its_metrics_without_a_separate_http_port(kind: str, tmp_path: Path) -> None:
    flag = f"--listen-client-http-urls=http://127.0.0.1:{free_ports(1)[0]}"
    with serve_members(kind, tmp_path, 1, flag) as sole:
        advised(sole.endpoints, "no-metrics", Remedy.ONE_CLIENT_PORT)
        sole.stop()
        sole.members[0].arguments.remove(flag)
        sole.start()
        assert doctor(sole.endpoints)["findings"] == []


def test_an_older_etcd_gives_its_status_to_root(tmp_path: Path) -> None:
    with MemberGroup(1, program=etcd_programs.older("v3.6.5"), directory=tmp_path) as sole:
        guest = enable_authentication(sole)
        (command,) = advised(sole.endpoints, "no-status", Remedy.STATUS_AS_ROOT, flags=guest)["commands"]
        assert "not examined" not in run(sole, f"{command} --password={PASSWORD}")
