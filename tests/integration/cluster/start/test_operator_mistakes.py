"""Wrong or forgotten flags at a start lose no write, and mix no clusters.

Guarantees: one-history.
"""

import shutil
import socket
from pathlib import Path

import pytest

from raftkv.testing import until
from tests.support.programs.processes import STABLE_LEADER, Cluster, Process, cluster, wait_log
from tests.support.remedies import KEY, check_healthy, follower, restore_all, run, write

FAST = ("--heartbeat-interval", "50", "--election-timeout", "500")
FORCE = "--force-new-cluster"


def wipe(member: Process) -> None:
    member.kill()
    shutil.rmtree(member.data)


def listing(*members: Process) -> str:
    return ",".join(f"{one.name}={one.peer_url}" for one in members)


def size(member: Process) -> int:
    member.wait_ready()
    with member.client() as client:
        return len(client.admin.members())


@pytest.mark.parametrize("token", ["new", "etcd-cluster"])
def test_a_wiped_member_founds_its_own_cluster_although_its_old_one_calls(tmp_path: Path, token: str) -> None:
    with cluster(tmp_path, 3, "--auto-rejoin", *FAST) as three:
        write(three)
        *old, wiped = three.members
        wipe(wiped)
        wiped.set_flag("--initial-cluster", listing(wiped))
        wiped.set_flag("--initial-cluster-token", token)
        wiped.start()
        assert size(wiped) == 1
        with wiped.client() as client:
            assert client.get(KEY) is None
            client.put(KEY, "of another cluster")
        check_healthy(three, old)


def test_another_token_keeps_a_wiped_member_out_unless_its_state_is_existing(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "--auto-rejoin", *FAST) as three:
        write(three)
        wiped = follower(three)
        wipe(wiped)
        wiped.set_flag("--initial-cluster-token", "new")
        wiped.start()
        wait_log(wiped, "To enter that cluster, use --initial-cluster-state existing")
        wiped.stop()
        wiped.set_flag("--initial-cluster-state", "existing")
        wiped.start()
        check_healthy(three)
        wait_log(wiped, "--initial-cluster-token is ignored")


def test_two_empty_members_wait_to_be_added_by_a_listed_peer_that_has_a_cluster(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, *FAST) as running:
        write(running)
        new = [running.new_member(name) for name in "bc"]
        for member in new:
            member.set_flag("--initial-cluster", listing(*running.members))
            member.set_flag("--initial-cluster-state", "new")
            member.start()
        for member in new:
            wait_log(member, "waiting to be added")
            assert not (member.data / "member/wal").exists()
        run(running, f"raftctl --endpoints {running.members[0].endpoint} member reconcile {listing(*running.members)}")
        check_healthy(running)


def test_an_added_voter_finds_a_peer_that_has_moved_while_there_is_no_leader(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *STABLE_LEADER) as running:
        write(running)
        leader = running.leader()
        moved, staying = running.serving_members(leader)
        added, elsewhere = running.new_member("added"), running.new_member("elsewhere")
        run(running, f"raftctl member add added --peer-urls {added.peer_url}")
        with leader.client() as client:
            client.admin.update_member(moved.id, [elsewhere.peer_url])
        running.kill()
        for flag in ("--listen-peer-urls", "--initial-advertise-peer-urls"):
            moved.set_flag(flag, elsewhere.flag(flag))
        for member in (moved, staying, added):
            member.set_flag("--heartbeat-interval", "50")
            member.set_flag("--election-timeout", "500")
            member.start()
        check_healthy(running, [moved, staying, added])


def test_a_forgotten_force_is_ignored_until_the_operator_forces_again(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "--auto-rejoin", *FAST) as three:
        forced, *lost = three.members
        three.kill()
        forced.arguments.append(FORCE)
        forced.start()
        assert size(forced) == 1
        for member in lost:
            wipe(member)
            member.start()
        run(three, f"raftctl --endpoints {forced.endpoint} member reconcile {listing(*three.members)}")
        forced.stop()
        with lost[0].client() as client:
            until(lambda: client.put("later", "acknowledged"), "the others accept a write")

        # No leader answers, so only the record of the first use protects that write.
        three.kill()
        forced.start()
        wait_log(forced, f"To force a new cluster again, stop all members, delete {forced.data}/member/force-used")
        for member in lost:
            member.start()
        assert size(forced) == 3
        with forced.client() as client:
            assert client.get("later") is not None

        three.kill()
        (forced.data / "member/force-used").unlink()
        forced.start()
        assert size(forced) == 1


def test_a_start_that_is_stopped_before_its_decision_does_not_use_up_the_force(tmp_path: Path) -> None:
    with cluster(tmp_path, 2) as two, socket.socket() as silent:
        forced, lost = two.members
        two.kill()
        silent.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        silent.bind(("127.0.0.1", int(lost.peer_url.rpartition(":")[2])))
        silent.listen()
        silent.settimeout(60)
        forced.arguments.append(FORCE)
        # The survey waits for two election timeouts.
        forced.set_flag("--election-timeout", "50000")
        forced.start()
        with silent.accept()[0]:
            forced.kill()
        silent.close()
        forced.set_flag("--election-timeout", "1000")
        forced.start()
        assert size(forced) == 1
        assert (forced.data / "member/force-used").exists()


def test_a_force_beside_a_healthy_majority_is_ignored_and_used_up(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *FAST) as three:
        member = three.leader()
        member.kill()
        member.arguments.append(FORCE)
        member.start()
        assert size(member) == 3
        wait_log(member, "ignored, because a running leader lists a member at this URL")
        three.kill()
        member.start()
        wait_log(member, "ignored, because an earlier start or a restore has used it up")

        # As in etcd's runbook, the flag works again after a start without it.
        member.kill()
        member.arguments.remove(FORCE)
        member.start()
        member.wait_started()
        member.kill()
        member.arguments.append(FORCE)
        member.start()
        assert size(member) == 1


def test_a_force_at_the_first_start_does_not_split_the_cluster_at_the_second_or_after_a_restore(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, FORCE, *FAST) as three:
        three.start()
        three.kill()
        three.start()
        assert [size(member) for member in three.members] == [3, 3, 3]
        run(three, f"raftctl --endpoints {three.members[0].endpoint} snapshot save {tmp_path}/saved.db")
        restore_all(three, tmp_path / "saved.db")
        assert [size(member) for member in three.members] == [3, 3, 3]


def test_the_data_of_a_removed_member_can_be_forced(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *FAST) as three:
        write(three)
        removed = follower(three)
        run(three, f"raftctl --endpoints {three.leader().endpoint} member remove {removed.id:x}")
        assert removed.wait() == 0
        three.kill()
        removed.arguments.append(FORCE)
        removed.start()
        check_healthy(three, [removed])
