"""A rejoin, a repair or a comparison of the members is stuck. It ends once the advice in the log has been followed."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from raftkv.server.datadir import known_peers
from raftkv.store.engine import MANIFEST
from raftkv.testing import until
from tests.integration.cluster.store_files import Failpoints, change, flip_bit, flush, store_of
from tests.support.faults.small_disk import fill, mounted
from tests.support.membership import FAST
from tests.support.programs.processes import Cluster, Process, cluster, wait_log
from tests.support.remedies import (
    add_and_start,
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
REJOIN = ("--auto-rejoin", *FAST)
MIB = 1 << 20


def damage_log(member: Process) -> None:
    flip_bit(min(member.data.glob("member/wal/*.wal")), 20)


def damage_store(member: Process) -> None:
    flip_bit(store_of(member) / MANIFEST, 30)


def line_with(member: Process, words: str) -> str:
    """Wait until a member has logged `words`, and return that line."""
    wait_log(member, words)
    return next(line for line in member.log().splitlines() if words in line)


# Rejoining


def test_data_that_was_not_mounted_is_put_back(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *REJOIN) as members:
        write(members)
        member, other, gone = members.members
        former = member.id
        gone.kill()
        member.stop()
        member.data.rename(tmp_path / "volume")
        member.start()
        wait_log(
            member,
            "stop the member, put the data back in place of its --data-dir (never an older copy), and start it again",
        )
        member.stop()
        assert [path.name for path in member.data.rglob("*") if path.is_file()] == ["took-part"]
        shutil.rmtree(member.data)
        (tmp_path / "volume").rename(member.data)
        member.start()
        check_healthy(members, [member, other])
        assert member.id == former


@soak
def test_a_member_that_knows_no_other_is_given_one(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *REJOIN) as members:
        write(members)
        member, *others = members.members
        members.kill()
        damage_log(member)
        damage_store(member)
        (member.data / "member" / known_peers.FILE).unlink()
        alone = f"{member.name}={member.peer_url}"
        member.set_flag("--initial-cluster", alone)
        assert "--initial-cluster names no other member" in refusal(member)
        member.set_flag("--initial-cluster", f"{alone},{others[0].name}={others[0].peer_url}")
        member.start()
        wait_log(member, "Nothing has been deleted")
        members.start()
        check_healthy(members)


@soak
def test_a_sole_member_that_cannot_rejoin_is_restored(one: Cluster, tmp_path: Path) -> None:
    member = one.members[0]
    run(one, f"raftctl snapshot save {tmp_path}/backup.db")
    member.kill()
    damage_log(member)
    member.arguments += REJOIN
    assert "or restore a backup (`raftctl snapshot restore`)" in refusal(member)
    restore_all(one, tmp_path / "backup.db")
    check_healthy(one)


@soak
def test_a_member_that_is_replaced_again_and_again_gets_a_working_disk(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *REJOIN) as members:
        write(members)
        member = follower(members)
        member.kill()
        shutil.rmtree(member.data)
        disk = Failpoints(member)
        # It fails once it has its new ID. With a disk that fails from the start, it would never ask for one.
        disk.set("rejoin-moved=eio")

        def advised() -> bool:
            # Like a supervisor.
            if not member.running():
                member.start()
            return "times without becoming a voter: check its disk" in member.log()

        until(advised, "the leader slows the member down")
        member.kill()
        disk.set("")
        member.start()
        check_healthy(members)


@soak
@pytest.mark.parametrize("remedy", ["stop one of them", "correct its flags"])
def test_a_second_process_for_a_member_takes_its_place(tmp_path: Path, remedy: str) -> None:
    with cluster(tmp_path, 3, *REJOIN) as members:
        write(members)
        first, second = follower(members), members.new_member("second")
        own = second.peer_url
        second.set_flag("--name", first.name)
        second.set_flag("--initial-cluster-state", "new")
        second.set_flag("--initial-cluster", first.flag("--initial-cluster"))
        second.set_flag("--initial-advertise-peer-urls", first.peer_url)
        if remedy == "correct its flags":
            second.set_flag("--initial-cluster", first.flag("--initial-cluster").replace(first.peer_url, own))
            second.set_flag("--initial-advertise-peer-urls", own)
            second.start()
            wait_log(second, remedy)
            second.stop()
        else:
            assert remedy in refusal(second)
        first.stop()
        for flag in ("--initial-cluster", "--initial-advertise-peer-urls", "--listen-peer-urls"):
            second.set_flag(flag, first.flag(flag))
        second.start()
        check_healthy(members, members.serving_members())


@soak
def test_an_interrupted_rejoin_without_the_flag_ends_with_a_new_member(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *REJOIN) as members:
        write(members)
        member = follower(members)
        member.kill()
        damage_log(member)
        member.set_variable("RAFTKV_FAILPOINTS", "rejoin-moved=exit")
        member.start()
        member.wait()
        member.set_variable("RAFTKV_FAILPOINTS", "")
        member.arguments.remove("--auto-rejoin")
        assert "has rejoined before: remove the member and add it as a new one" in refusal(member)
        with members.client() as client:
            (listed,) = [one for one in client.admin.members(linearizable=True) if member.peer_url in one.peer_urls]
        run(members, f"raftctl member remove {listed.id:x}")
        add_and_start(members, member)
        check_healthy(members)


# Repairing

STUCK = "cannot repair the store yet"


@soak
@pytest.mark.parametrize("remedy", ["start those that are down", "restore a backup"])
def test_a_repair_without_a_majority_ends(tmp_path: Path, remedy: str) -> None:
    with cluster(tmp_path, 3) as members:
        write(members)
        run(members, f"raftctl snapshot save {tmp_path}/backup.db --endpoints {members.leader().endpoint}")
        member = members.members[0]
        flush(member)
        members.kill()
        damage_store(member)
        member.start()
        wait_log(member, STUCK)
        wait_log(member, remedy)
        if remedy == "restore a backup":
            restore_all(members, tmp_path / "backup.db")
        else:
            members.start()
        check_healthy(members)


@soak
@pytest.mark.parametrize("remedy", ["Free space", "remove the member"])
def test_a_repair_without_room_ends(tmp_path: Path, remedy: str) -> None:
    with mounted(tmp_path / "disk") as disk, Cluster(tmp_path, 3) as members:
        member = members.members[0]
        member.set_flag("--data-dir", str(disk / "data"))
        members.start()
        write(members)
        with members.client() as client:
            for number in range(24):
                client.put(f"large-{number}", bytes(MIB // 2))
        flush(member)
        member.stop()
        damage_store(member)
        fill(disk, 70 * MIB)
        member.start()
        line = line_with(member, STUCK)
        assert remedy in line
        if remedy == "Free space":
            (advised,) = re.findall(r"free (\d+) MiB", line)
            subprocess.run(["truncate", f"--size=-{advised}M", disk / "ballast"], check=True)
        else:
            run(members, f"{quoted(line, 'raftctl member remove')} --endpoints {members.leader().endpoint}")
            member.kill()
            add_and_start(members, member)
        check_healthy(members)


@soak
def test_members_that_all_differ_are_restored_from_the_one_to_keep(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as members:
        write(members)
        with members.client() as client:
            client.put("good", "value")
        for member in members.members:
            flush(member)
        members.kill()
        change(members.members[0], b"Value")
        change(members.members[1], b"valuE")
        for member in members.members:
            member.start()
        advice = "Save a snapshot of each (`raftctl snapshot save`), and restore all from the one"
        until(lambda: any(advice in member.log() for member in members.members), "the members differ")
        for member in members.members:
            until(lambda member=member: len(member.status().errors) == 3, "every member has the alarm")
            run(members, f"raftctl snapshot save {tmp_path}/{member.name}.db --endpoints {member.endpoint}")
        restore_all(members, tmp_path / f"{members.members[1].name}.db")
        check_healthy(members)
        for member in members.members:
            with member.client() as client:
                assert (client.get("good").value, client.admin.alarms()) == (b"valuE", [])


# A member that calls itself

CALLED_ITSELF = "stop the copy, or correct that URL (`raftctl member update`)"


@soak
def test_a_copy_of_a_member_at_the_address_of_another_is_stopped(three: Cluster, tmp_path: Path) -> None:
    original, displaced = three.serving_members(three.leader())
    displaced.stop()
    original.stop()
    shutil.copytree(original.data, tmp_path / "copy")
    original.start()
    with Cluster(tmp_path / "clone", 1) as clone:
        copy = clone.members[0]
        copy.arguments = [*original.arguments]
        copy.set_flag("--data-dir", str(tmp_path / "copy"))
        for flag in ("--listen-peer-urls", "--listen-client-urls"):
            copy.set_flag(flag, displaced.flag(flag))
        copy.start()
        wait_log(original, CALLED_ITSELF)
        copy.stop()
    displaced.start()
    check_healthy(three)


@soak
def test_a_peer_url_that_leads_back_to_the_caller_is_corrected(three: Cluster) -> None:
    leader, member = three.leader(), follower(three)
    update = f"raftctl member update {member.id:x} --endpoints {leader.endpoint} --peer-urls"
    run(three, f"{update} {leader.peer_url.replace('127.0.0.1', 'localhost')}")
    wait_log(leader, CALLED_ITSELF)
    run(three, f"{update} {member.peer_url}")
    check_healthy(three)
