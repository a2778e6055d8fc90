"""Members whose lists of addresses are out of date, and copies of members at other addresses.

Guarantees: copied-members.
"""

import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftkv.testing import Ports, until
from raftkv.testing.addresses import Address
from tests.support.builders.founders import create_initial_data
from tests.support.programs.processes import START_SECONDS, Cluster, Process, cluster, free_ports, wait_log

ELECTION_SECONDS = 0.5
FAST = ("--heartbeat-interval", "50", "--election-timeout", "500")


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    with cluster(tmp_path, 3, *FAST) as running:
        yield running


def until_accepted(change: Callable[[], None], what: str) -> None:
    """Repeat a change until it raises no error."""

    def accepted() -> bool:
        change()
        return True

    until(accepted, what, START_SECONDS)


def move(member: Process, through: Process) -> None:
    """Update the peer URL of a member, and stop it. It has the new address at its next start."""
    (port,) = free_ports(1)
    url = f"http://127.0.0.1:{port}"
    with through.client() as client:
        until_accepted(lambda: client.admin.update_member(member.member_id, [url]), "the URL is updated")
    if member.running():
        member.stop()
    for flag in ("--listen-peer-urls", "--initial-advertise-peer-urls"):
        member.set_flag(flag, url)
    member.set_flag("--initial-cluster", f"{member.name}={url}")


def add(running: Cluster, through: Process, *, learner: bool) -> tuple[Process, int]:
    """Add a member and start it. Return it with its ID."""
    member = running.new_member("added")
    with through.client() as client:
        added = until(lambda: client.admin.add_member([member.peer_url], learner=learner), "it is added", START_SECONDS)
    member.start()
    return member, added.id


def assert_serve(*members: Process) -> None:
    for member in members:
        member.wait_ready()
        with member.client() as client:
            until(lambda: client.put("through", member.name), f"{member} accepts writes", START_SECONDS)  # noqa: B023


def test_a_sole_member_that_has_moved_can_add_a_second_one(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, *FAST) as running:
        (first,) = running.members
        move(first, first)
        first.start()
        first.wait_ready()
        second, _ = add(running, first, learner=False)
        assert_serve(second, first)


def test_a_member_elects_and_follows_one_that_was_added_while_it_was_down(three: Cluster) -> None:
    removed, stopped, outdated = three.members
    three.kill_and_disconnect(outdated)
    added, added_id = add(three, removed, learner=True)
    with stopped.client() as client:
        until_accepted(lambda: client.admin.promote_member(added_id), "the learner is promoted")
        until_accepted(lambda: client.admin.remove_member(removed.member_id), "an initial member is removed")
    added.wait_ready()
    stopped.kill()
    outdated.start()
    assert_serve(outdated, added)


def move_and_restart(*members: Process) -> None:
    for member in members:
        move(member, member)
        member.start()
        assert_serve(member)


def test_an_initial_member_starts_for_the_first_time_after_the_others_have_moved(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, *FAST) as running:
        *early, late = running.members
        create_initial_data(*early)
        for member in early:
            member.start()
        assert_serve(*early)
        move_and_restart(*early)
        late.start()
        assert_serve(late)


def test_a_replaced_member_finds_out_although_the_others_have_moved(tmp_path: Path) -> None:
    """Its own addresses reach nobody, and the others call it only under the ID of its successor."""
    with cluster(tmp_path, 3, *FAST, "--auto-rejoin") as running:
        replaced, *others = running.members
        replaced.kill()
        old = Path(shutil.move(replaced.data, tmp_path / "old"))
        replaced.start()
        assert_serve(replaced)
        replaced.kill()
        move_and_restart(*others)
        shutil.rmtree(replaced.data)
        old.rename(replaced.data)
        replaced.start()
        assert_serve(replaced)


def test_a_forwarded_change_goes_to_the_url_at_which_the_leader_responds(three: Cluster) -> None:
    leader = three.leader()
    follower = next(member for member in three.members if member is not leader)
    with follower.client() as client:
        urls = ["http://127.0.0.1:1", leader.peer_url]
        until_accepted(lambda: client.admin.update_member(leader.member_id, urls), "the URL is added")
        assert_serve(follower)
        client.admin.update_member(follower.member_id, [follower.peer_url])


def test_a_running_copy_of_a_member_neither_votes_nor_campaigns(three: Cluster, tmp_path: Path) -> None:
    """The copy has the longest log, and one vote would elect it. The voter has missed a membership change, and
    therefore believes what the copy announces.

    Guarantees: copied-members.
    """
    original, other, third = three.members
    other.kill()
    move(original, original)
    original.start()
    assert_serve(original)
    third.kill()
    original.stop()
    flags = ("--initial-cluster", f"copy={original.peer_url}", *FAST)
    copy = Process("copy", tmp_path, Address(Ports(*free_ports(2))), flags=flags)
    shutil.copytree(original.data, copy.data)
    try:
        copy.start()
        other.start()
        wait_log(other, f"responding to member {original.member_id:x} at {original.peer_url}")
        copy.wait_started()
        other.wait_started()
        term = copy.status().raft_term
        time.sleep(6 * ELECTION_SECONDS)
        assert copy.status().raft_term == term
        assert other.status().leader_id == 0

        original.start()
        assert_serve(original, other)
        status = copy.status()
        assert (status.raft_term, status.leader_id) == (term, 0)
        assert "follows leader" not in copy.log()
        assert "became the leader" not in copy.log()
        with other.client() as client:
            listed = {url for member in client.admin.members() for url in member.peer_urls}
        assert listed == {member.peer_url for member in three.members}
    finally:
        copy.kill()
