"""Each test provokes a log line or a refused start, does what the message says, and checks that this has helped."""

import shutil
import socket
from collections.abc import Callable
from pathlib import Path

import pytest

from raftkv.store.engine import MANIFEST
from raftkv.supervision.program import RAFTKV
from raftkv.testing import until
from tests.integration.cluster.store_files import flip_bit, flush, store_of
from tests.support.programs.processes import STABLE_LEADER, Cluster, Process, cluster, free_ports, wait_log
from tests.support.programs.servers import ETCD, serve_members
from tests.support.remedies import (
    add_and_start,
    attempt,
    check_healthy,
    follower,
    one,
    quoted,
    refusal,
    restore_all,
    run,
    three,
    write,
)

__all__ = ["one", "three"]
"""Fixtures, which pytest finds by their names."""
soak = pytest.mark.soak


# Losses of data. Each function gets a running member, and leaves it stopped.


def lose_directory(member: Process) -> None:
    member.kill()
    shutil.rmtree(member.data)


def lose_log(member: Process) -> None:
    member.stop()
    shutil.rmtree(member.data / "member/wal")


def lose_votes(member: Process) -> None:
    member.kill()
    for path in member.data.glob("member/wal/vote.*"):
        path.unlink()


def damage_log(member: Process) -> None:
    member.kill()
    flip_bit(min(member.data.glob("member/wal/*.wal")), 20)


def roll_back(member: Process, part: str = "member") -> None:
    copy = member.directory / "copy"
    member.stop()
    shutil.copytree(member.data / part, copy)
    member.start()
    member.wait_ready()
    with member.client() as client:
        for number in range(5):
            client.put("later", str(number))
    flush(member)
    member.stop()
    shutil.rmtree(member.data / part)
    copy.rename(member.data / part)


def roll_back_log(member: Process) -> None:
    roll_back(member, "member/wal")


type Loss = Callable[[Process], None]


@pytest.mark.parametrize(
    ("lose", "advice"),
    [
        (lose_directory, "remove the member and add it as a new one"),
        pytest.param(lose_log, "add it as a new one", marks=soak),
        pytest.param(lose_votes, "delete its data and add it as a new one", marks=soak),
        pytest.param(damage_log, "delete its data and add it as a new one", marks=soak),
        pytest.param(roll_back_log, "remove the member and add it as a new one", marks=soak),
        pytest.param(roll_back, "delete its data directory, and add it again", marks=soak),
    ],
)
def test_a_member_that_has_lost_data_is_removed_and_added_again(three: Cluster, lose: Loss, advice: str) -> None:
    member = follower(three)
    lose(member)
    assert advice in refusal(member)
    run(three, f"raftctl member remove {member.id:x}")
    add_and_start(three, member)
    check_healthy(three)


@soak
@pytest.mark.parametrize("lose", [lose_votes, lose_log, roll_back_log])
def test_a_sole_member_that_has_lost_its_log_is_restored(one: Cluster, lose: Loss, tmp_path: Path) -> None:
    run(one, f"raftctl snapshot save {tmp_path}/backup.db")
    lose(one.members[0])
    assert "`raftctl snapshot restore`" in refusal(one.members[0])
    restore_all(one, tmp_path / "backup.db")
    check_healthy(one)


@soak
@pytest.mark.parametrize("running", [False, True], ids=["damaged users", "files vanish"])
def test_a_sole_member_that_cannot_be_salvaged_is_restored(one: Cluster, running: bool, tmp_path: Path) -> None:
    member = one.members[0]
    run(one, f"raftctl snapshot save {tmp_path}/backup.db")
    if running:
        shutil.rmtree(member.data)
        attempt(one, "raftctl defrag --command-timeout 5s")
        assert member.wait() == 1
        assert "if no majority is left, restore a backup" in member.log().splitlines()[-1]
    else:
        member.stop()
        flip_bit(store_of(member) / MANIFEST, 30)
        assert "In a cluster of one, restore a backup" in refusal(member)
        assert "or restore a backup" in attempt(one, f"raftctl snapshot salvage {member.data} {tmp_path}/s.db").stderr
    restore_all(one, tmp_path / "backup.db")
    check_healthy(one)


@soak
@pytest.mark.parametrize("part", ["", "member/wal"], ids=["directory", "log"])
def test_files_that_were_only_moved_are_put_back(three: Cluster, part: str, tmp_path: Path) -> None:
    member = follower(three)
    member.stop()
    (member.data / part).rename(tmp_path / "moved")
    assert "put it back, but never an older copy" in refusal(member)
    # The refused start has left a marker in a new directory, which a mount would hide.
    shutil.rmtree(member.data / part, ignore_errors=True)
    (tmp_path / "moved").rename(member.data / part)
    member.start()
    check_healthy(three)


@soak
def test_a_member_whose_files_vanish_while_it_runs_is_replaced(three: Cluster) -> None:
    member = follower(three)
    shutil.rmtree(member.data)
    with three.leader().client() as client:
        client.put("needs", "a flush")
    assert member.wait() == 1
    run(three, quoted(member.log().splitlines()[-1], "raftctl member remove"))
    add_and_start(three, member)
    check_healthy(three)


@soak
def test_the_vote_of_another_member_is_moved_away(three: Cluster) -> None:
    member = follower(three)
    member.stop()
    path = member.data / "member/wal/vote.0"
    shutil.copy(three.leader().data / "member/wal/vote.0", path)
    assert f"{path} belongs to another member" in refusal(member)
    path.unlink()
    member.start()
    check_healthy(three)


# Membership


@soak
def test_a_removed_member_returns_as_a_new_one(three: Cluster) -> None:
    member = follower(three)
    run(three, f"raftctl member remove {member.id:x}")
    assert member.wait() == 0
    assert "add a new member with an empty --data-dir" in refusal(member)
    add_and_start(three, member)
    check_healthy(three)


@soak
@pytest.mark.parametrize("flags", [(), ("--auto-rejoin",)], ids=["plain", "auto-rejoin"])
def test_a_member_that_was_not_added_starts_once_it_is(tmp_path: Path, flags: tuple[str, ...]) -> None:
    with cluster(tmp_path, 3, *flags) as three:
        write(three)
        member = three.new_member("new")
        if flags:
            member.start()
            wait_log(member, "waiting to be added")
            run(three, f"raftctl member add new --peer-urls {member.peer_url} --endpoints {three.members[0].endpoint}")
        else:
            assert "`raftctl member add`" in refusal(member)
            add_and_start(three, member)
        check_healthy(three)


@soak
def test_a_joining_member_is_given_the_others(one: Cluster) -> None:
    member = one.new_member("new")
    member.set_flag("--initial-cluster", f"new={member.peer_url}")
    assert "as `raftctl member add` prints them" in refusal(member)
    add_and_start(one, member)
    check_healthy(one)


@soak
@pytest.mark.parametrize("remedy", ["put its --data-dir back", "restore a backup"])
def test_a_sole_member_that_cannot_join_gets_its_data(one: Cluster, remedy: str, tmp_path: Path) -> None:
    member = one.members[0]
    run(one, f"raftctl snapshot save {tmp_path}/backup.db")
    member.stop()
    member.data.rename(tmp_path / "volume")
    member.set_flag("--initial-cluster-state", "existing")
    assert remedy in refusal(member).partition("If this is the only member")[2]
    if remedy == "restore a backup":
        restore_all(one, tmp_path / "backup.db")
    else:
        (tmp_path / "volume").rename(member.data)
        member.start()
    check_healthy(one)


@soak
def test_a_member_that_has_moved_is_updated(three: Cluster) -> None:
    member = follower(three)
    member.stop()
    old, new = member.peer_url, f"http://127.0.0.1:{free_ports(1)[0]}"
    member.arguments = [argument.replace(old, new) for argument in member.arguments]
    member.start()
    wait_log(member, "If it has moved")
    command = quoted(member.log(), "raftctl member update")
    run(three, f"{command} --endpoints {three.leader().endpoint}")
    check_healthy(three)


@soak
def test_a_peer_url_that_leads_to_another_member_is_corrected(three: Cluster) -> None:
    leader, member = three.leader(), follower(three)
    (other,) = three.serving_members(leader, member)
    update = f"raftctl member update {member.id:x} --endpoints {leader.endpoint} --peer-urls"
    run(three, f"{update} {other.peer_url.replace('127.0.0.1', 'localhost')}")
    wait_log(leader, "Otherwise correct the URL (`raftctl member update`)")
    run(three, f"{update} {member.peer_url}")
    check_healthy(three)


@soak
def test_a_member_with_the_wrong_token_is_started_afresh(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3) as three:
        stranger = three.members[0]
        stranger.set_flag("--initial-cluster-token", "wrong")
        for member in three.members:
            member.start()
        wait_log(stranger, "--initial-cluster-token of both")
        stranger.kill()
        shutil.rmtree(stranger.data, ignore_errors=True)
        stranger.set_flag("--initial-cluster-token", "etcd-cluster")
        three.start()
        write(three)
        check_healthy(three)


@soak
@pytest.mark.parametrize("remedy", ["--force-new-cluster", "--restore-from"])
def test_a_rejoin_without_a_majority_ends_with_a_new_cluster(tmp_path: Path, remedy: str) -> None:
    with cluster(tmp_path, 3, "--auto-rejoin") as three:
        write(three)
        survivor, waiting, gone = three.members
        run(three, f"raftctl snapshot save {tmp_path}/backup.db --endpoints {survivor.endpoint}")
        # The flush at a stop gives the store its history.
        waiting.stop()
        gone.kill()
        damage_log(waiting)
        waiting.start()
        wait_log(waiting, "If a majority is lost for good")
        assert remedy in waiting.log()
        if remedy == "--restore-from":
            # A member that has data would ignore the flag.
            assert "stop all members, move `member` out of each data directory, and restore" in waiting.log()
            three.stop()
            for member in three.members:
                shutil.rmtree(member.data / "member", ignore_errors=True)
                member.arguments += [remedy, str(tmp_path / "backup.db"), "--restore-start-revision=1000"]
            three.start()
        else:
            survivor.kill()
            survivor.arguments.append(remedy)
            survivor.start()
            wait_log(waiting, "add a member with an empty --data-dir")
            waiting.stop()
            add_and_start(three, waiting)
        check_healthy(three, [survivor, waiting])


@soak
def test_a_new_cluster_that_may_rejoin_gets_all_its_members(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, "--auto-rejoin") as three:
        for member in three.members[:2]:
            member.start()
        wait_log(three.members[0], "a new cluster needs all initial members")
        three.start()
        write(three)
        check_healthy(three)


@soak
@pytest.mark.parametrize("remedy", ["use another --data-dir", "the --name and URLs it was created with"])
def test_a_member_with_the_directory_of_another_gets_its_own_or_becomes_the_other(three: Cluster, remedy: str) -> None:
    first, second = three.serving_members(three.leader())
    own = str(first.data)
    first.stop()
    second.stop()
    first.set_flag("--data-dir", str(second.data))
    assert remedy in refusal(first)
    if remedy == "use another --data-dir":
        first.set_flag("--data-dir", own)
    else:
        for flag in ("--name", "--initial-advertise-peer-urls", "--listen-peer-urls"):
            first.set_flag(flag, second.flag(flag))
    first.start()
    check_healthy(three, [first])


# Data directories and ports


@soak
def test_a_refused_directory_or_port_works_after_its_remedy(one: Cluster, tmp_path: Path) -> None:
    member = one.members[0]
    directory, kept = member.data / "member", tmp_path / "kept"
    member.stop()

    member.data.rename(tmp_path / "unmounted")
    member.data.symlink_to(tmp_path / "volume")
    assert "If --data-dir is a link, check its target" in refusal(member)
    (tmp_path / "unmounted").rename(tmp_path / "volume")

    directory.rename(kept)
    directory.touch()
    assert "move the file out of the way" in refusal(member)
    directory.unlink()

    (directory / "notes").mkdir(parents=True)
    assert "neither a log nor a store: move it away" in refusal(member)
    directory.rename(tmp_path / "notes")
    kept.rename(directory)

    (directory / "snap").mkdir()
    assert "move etcd's files out of" in refusal(member)
    (directory / "snap").rename(tmp_path / "snap")
    one.start()

    member.stop()
    with socket.create_server(("127.0.0.1", int(member.endpoint.rpartition(":")[2]))):
        assert "stop the program that uses it" in refusal(member)
    one.start()
    check_healthy(one)


@soak
def test_a_member_that_needs_no_force_starts_without_the_flag(one: Cluster) -> None:
    member = one.members[0]
    member.stop()
    member.arguments.append("--force-new-cluster")
    one.start()
    until(lambda: "remove the flag" in member.log(), "the member warns")
    member.stop()
    member.arguments.pop()
    one.start()
    check_healthy(one)


@soak
@pytest.mark.parametrize("kind", [ETCD])
def test_the_data_of_etcd_is_imported_with_the_printed_command(kind: str, tmp_path: Path) -> None:
    with serve_members(kind, tmp_path, 1) as one:
        write(one)
        one.stop()
        member = one.members[0]
        member.start(RAFTKV)
        assert member.wait() == 1
        command = quoted(member.log().splitlines()[-1], "raftctl snapshot restore")
        run(one, command)
        member.set_flag("--data-dir", command.partition("--data-dir=")[2].split()[0])
        member.start(RAFTKV)
        check_healthy(one)


@soak
def test_an_interrupted_installation_of_a_snapshot_ends_with_one_start(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "--snapshot-count=5", "--snapshot-catchup-entries=1", *STABLE_LEADER) as three:
        member, leader = follower(three), three.leader()
        member.stop()
        with leader.client() as client:
            until(lambda: client.put("key", "value") > 30 and "compacted the log" in leader.log(), "the log is short")
        member.set_variable("RAFTKV_FAILPOINTS", "snapshot-recorded=exit")
        member.start()
        member.wait()
        defragment = f"raftctl defrag --data-dir {member.data}"
        assert "start it once, and stop it again" in attempt(three, defragment).stderr
        member.set_variable("RAFTKV_FAILPOINTS", "")
        three.start()
        member.stop()
        run(three, defragment)
