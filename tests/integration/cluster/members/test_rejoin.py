"""With --auto-rejoin, a member whose data or log is lost replaces itself, and nobody else does.

Guarantees: wiped-members.
"""

import contextlib
import shutil
import urllib.request
from collections.abc import Iterator
from itertools import permutations
from pathlib import Path

import pytest

from raftkv.client import Member
from raftkv.system import failpoints
from raftkv.testing import until
from tests.support.membership import add
from tests.support.programs.processes import CALL_SECONDS, Cluster, Process, cluster, wait_log

FLAGS = ("--auto-rejoin", "--heartbeat-interval", "50", "--election-timeout", "500")
KEYS = {f"key-{number}": f"value-{number}".encode() for number in range(8)}


@contextlib.contextmanager
def filled(directory: Path, *flags: str) -> Iterator[Cluster]:
    with cluster(directory, 3, *FLAGS, *flags) as running:
        put(running, KEYS)
        yield running


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    with filled(tmp_path) as running:
        yield running


def put(running: Cluster, values: dict[str, bytes]) -> None:
    def done() -> bool:
        with running.client() as client:
            for key, value in values.items():
                client.put(key, value)
        return True

    until(done, "the keys are written")


def listed(asked: Process) -> dict[str, Member]:
    def members() -> dict[str, Member]:
        with asked.client(timeout=5.0) as client:
            return {member.name: member for member in client.admin.members()}

    return until(members, f"{asked} lists the members")


def wipe(member: Process) -> None:
    member.kill()
    shutil.rmtree(member.data)


def files(member: Process) -> dict[Path, bytes]:
    return {path.relative_to(member.data): path.read_bytes() for path in member.data.rglob("*") if path.is_file()}


def check_rejoined(running: Cluster, member: Process, before: dict[str, Member]) -> dict[str, Member]:
    """Wait until a member is a voter with a new ID and all keys, and check that nothing else has changed."""
    other = running.serving_members(member)[0]

    def promoted() -> bool:
        assert member.running(), member.log()
        found = listed(other)[member.name]
        return found.id != before[member.name].id and not found.is_learner

    until(promoted, f"{member} is a voter again")
    running.wait_ready(member)
    for wrong in ("cluster ID mismatch", "--initial-cluster-token of both", "has called itself"):
        assert wrong not in member.log() + other.log()
    after = listed(member)
    assert {name: one.peer_urls for name, one in after.items()} == {name: one.peer_urls for name, one in before.items()}
    assert [name for name in after if after[name].id != before[name].id] == [member.name]
    with member.client() as client:
        assert {one.key: one.value for one in client.range(prefix="key-", serializable=True).items} == KEYS
    return after


def rejoins(member: Process) -> int:
    with urllib.request.urlopen(f"http://{member.endpoint}/metrics", timeout=CALL_SECONDS) as response:
        return int(response.read().decode().partition("\nraftkv_rejoins_total ")[2].split()[0])


def test_the_leader_loses_its_volume_twice_and_then_every_other_member_does(tmp_path: Path) -> None:
    """In the end, no ID that follows from the flags is left. The logs are short, so that learners need snapshots."""
    with filled(tmp_path, "--snapshot-count", "5", "--snapshot-catchup-entries", "1") as three:
        for member in three.members:
            wait_log(member, "compacted the log")
        first = three.leader()
        members = listed(first)
        second, third = three.serving_members(first)
        second.set_flag("--initial-cluster-state", "existing")
        second.set_flag(
            "--initial-cluster", f"{second.name}={second.peer_url},gone=http://127.0.0.1:1,x={third.peer_url}"
        )
        for member in (first, first, second, third):
            wipe(member)
            member.start()
            members = check_rejoined(three, member, members)
        assert [rejoins(member) for member in (first, second, third)] == [2, 1, 1]


def test_a_crash_at_every_step_is_survived(three: Cluster) -> None:
    """Each start finds what the previous crash has left."""
    leader = three.leader()
    member = three.serving_members(leader)[0]
    before = listed(leader)
    for steps in (("rejoin-asking", "rejoin-committed", "rejoin-moving"), ("rejoin-moved", "rejoin-created")):
        member.kill()
        damage_the_log(member)
        for step in steps:
            member.set_variable(failpoints.VARIABLE, f"{step}=exit")
            found = files(member)
            member.start()
            assert member.wait() == -9, member.log()
            if step in ("rejoin-asking", "rejoin-committed"):
                assert files(member) == found
        member.set_variable(failpoints.VARIABLE, "")
        member.start()
        before = check_rejoined(three, member, before)


def test_the_learner_is_promoted_after_all_members_have_crashed(tmp_path: Path) -> None:
    """The leader also dies before it can respond, and another learner has used up --max-learners."""
    points = tmp_path / "failpoints"
    with Cluster(tmp_path, 3, *FLAGS) as three:
        for one in three.members:
            one.set_variable(failpoints.VARIABLE, f"@{points}")
        three.start()
        put(three, KEYS)
        member, *others = three.members
        until(lambda: all(one.connected(other.id) for one, other in permutations(three.members, 2)), "all connect")
        with three.leader().client() as client:
            learner, _ = add(three, client, "learner", learner=True)
        until(lambda: "learner" in listed(member), "the learner has started")
        before = listed(member)
        points.write_text("rejoin-applied=exit,rejoin-created=exit")
        wipe(member)
        member.start()
        until(lambda: not all(one.running() for one in others), "the leader dies")
        points.write_text("rejoin-created=exit")
        for one in others:
            one.kill()
            one.start()
        assert member.wait() == -9
        three.kill()
        points.unlink()
        for one in three.members:
            one.start()
        assert check_rejoined(three, member, before)[learner.name].is_learner


def damage_the_log(member: Process) -> None:
    path = min((member.data / "member/wal").glob("*.wal"))
    with path.open("r+b") as file:
        file.seek(20)
        file.write(b"damage")


def remove_the_log(member: Process) -> None:
    shutil.rmtree(member.data / "member/wal")


def test_old_files_are_quarantined_after_a_loss_of_the_log(three: Cluster) -> None:
    member = three.members[0]
    before = listed(member)
    member.stop()
    remove_the_log(member)
    old = files(member)
    member.start()
    check_rejoined(three, member, before)
    assert set(old.values()) <= set(files(member).values())


def test_a_member_whose_log_was_rolled_back_rejoins(three: Cluster, tmp_path: Path) -> None:
    """Its store is ahead of its log. start/test_lifecycle.py rolls back both."""
    leader = three.leader()
    member, other = three.serving_members(leader)
    before = listed(leader)
    with member.paused():
        shutil.copytree(member.data / "member/wal", tmp_path / "copy")

    def roll_back() -> bool:
        """Return False after an election: a new leader does not know what the member has acknowledged."""
        with other.paused():
            for _ in range(3):
                put(three, {"later": b""})
                three.wait_ready(member)
            term = member.status().raft_term
        member.stop()
        shutil.rmtree(member.data / "member/wal")
        shutil.copytree(tmp_path / "copy", member.data / "member/wal")
        member.start()
        until(lambda: "will rejoin" in member.log() or leader.status().raft_term != term, "the loss is noticed")
        return "will rejoin" in member.log()

    assert any(roll_back() for _ in range(5))
    check_rejoined(three, member, before)


def test_a_member_that_an_operator_removed_waits_and_changes_nothing(three: Cluster) -> None:
    leader = three.leader()
    member = three.serving_members(leader)[0]
    with leader.client() as client:
        client.admin.remove_member(member.id)
    wait_log(member, f"has no member at {member.peer_url}")
    member.stop()
    for lose in (damage_the_log, wipe):
        lose(member)
        found, logged = files(member), len(member.log())
        member.start()
        until(lambda start=logged: "has no member at" in member.log()[start:], "the member waits")
        member.stop()
        assert files(member) == found
    assert member.name not in listed(leader)


def test_a_second_process_with_the_name_of_a_live_member_does_not_replace_it(three: Cluster) -> None:
    live = three.leader()
    before = listed(live)
    elsewhere, same = three.new_member("elsewhere"), three.new_member("same")
    initial_members = live.flag("--initial-cluster")
    elsewhere.set_flag("--initial-cluster", initial_members.replace(live.peer_url, elsewhere.peer_url))
    same.set_flag("--initial-cluster", initial_members)
    same.set_flag("--initial-advertise-peer-urls", live.peer_url)
    for second in (elsewhere, same):
        second.set_flag("--name", live.name)
        second.set_flag("--initial-cluster-state", "new")
        second.start()
    wait_log(elsewhere, f"has no member at {elsewhere.peer_url}")
    assert same.wait() == 1
    assert "another process has its --name and URLs" in same.log().splitlines()[-1]
    assert listed(live) == before


def test_without_a_majority_nothing_is_deleted_and_the_log_names_the_next_step(three: Cluster) -> None:
    member, down, _ = three.members
    before = listed(member)
    down.kill()
    member.kill()
    damage_the_log(member)
    found = files(member)
    member.start()
    wait_log(member, "Nothing has been deleted. Start the other members")
    assert "--force-new-cluster" in member.log()
    assert (member.responds("/livez"), member.responds("/readyz")) == (True, False)
    assert files(member) == found
    down.start()
    check_rejoined(three, member, before)


def test_two_members_without_data_do_not_found_a_new_cluster(three: Cluster) -> None:
    """The third member has another ID than their flags suggest, so only its member list can tell them."""
    third, *lost = three.members
    before = listed(third)
    wipe(third)
    third.start()
    check_rejoined(three, third, before)
    for member in lost:
        wipe(member)
    for member in lost:
        member.start()
    for member in lost:
        wait_log(member, "Nothing has been deleted")
        assert set(files(member)) == {Path("member/lock"), Path("member/took-part")}


def test_an_initial_member_whose_flags_name_only_itself_finds_the_cluster_that_has_grown(tmp_path: Path) -> None:
    """It would otherwise found a second cluster with the same IDs."""
    with cluster(tmp_path, 1, *FLAGS) as grown:
        initial_member = grown.members[0]
        put(grown, KEYS)
        grown.add_member()
        grown.add_member()
        before = listed(initial_member)
        wipe(initial_member)
        initial_member.start()
        check_rejoined(grown, initial_member, before)


def test_without_the_flag_the_refusal_mentions_it(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as three:
        member = three.members[0]
        member.kill()
        for lose in (damage_the_log, remove_the_log, wipe):
            lose(member)
            member.start()
            assert member.wait() == 1
            assert "--auto-rejoin" in member.log().splitlines()[-1]
