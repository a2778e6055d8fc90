"""Adding, promoting, updating and removing members while the cluster serves requests.

Guarantees: safe-membership.
"""

import io
import re
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client, ClientError, rpcs
from raftkv.pb import rpc_pb2
from raftkv.store.wal.dump import dump
from raftkv.testing import until
from raftkv.testing.process import reported_leader
from tests.integration.cluster.http_pages import get
from tests.support.membership import FAST, add, served, when_accepted
from tests.support.programs.processes import STABLE_LEADER, Cluster, Process, cluster, free_ports, wait_log


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    with cluster(tmp_path, 3, *FAST) as running:
        yield running


def ids(client: Client) -> dict[str, int]:
    """Return the member IDs by name."""
    return {member.name: member.id for member in client.admin.members(linearizable=True)}


def promote(client: Client, member: int) -> None:
    when_accepted(lambda: client.admin.promote_member(member), "in sync with leader", "not enough started")


def wait_voter(running: Cluster, member: Process) -> None:
    running.wait_ready(member)


@pytest.fixture
def stable(tmp_path: Path) -> Iterator[Cluster]:
    with cluster(tmp_path, 3, *STABLE_LEADER) as running:
        yield running


def test_a_learner_is_added_and_promoted_and_the_leader_is_removed(stable: Cluster) -> None:
    with stable.client() as client:
        for number in range(5):
            client.put(f"key-{number}", "v")
        learner, learner_id = add(stable, client, "m3", learner=True)
        with learner.client() as at_learner:
            until(lambda: served(at_learner, 5), f"the learner is ready\n{learner.log()}")
            for refused in (at_learner.admin.members, lambda: at_learner.put("a", "b"), lambda: at_learner.range("a")):
                with pytest.raises(ClientError, match="etcdserver: rpc not supported for learner"):
                    refused()
            assert at_learner.admin.status().is_learner
        assert get(learner, "/readyz/non_learner") == (503, "[-]non_learner failed: not supported for learner\n\n")
        assert get(learner, "/livez") == (200, "ok\n")
        with pytest.raises(ClientError, match="etcdserver: too many learner members in cluster"):
            client.admin.add_member(["http://127.0.0.1:1"], learner=True)
        promote(client, learner_id)
        wait_voter(stable, learner)
        with pytest.raises(ClientError, match="etcdserver: can only promote a learner member"):
            client.admin.promote_member(learner_id)
        # The promotion was counted by the leader at that time.
        counted = "".join(get(member, "/metrics")[1] for member in stable.members)
        assert "\netcd_server_learner_promote_successes 1\n" in counted
        reason = 'Reason="etcdserver: can only promote a learner member"'
        assert f"\netcd_server_learner_promote_failures{{{reason}}} 1\n" in counted
    removed = remove_leader_after_transfer(stable)
    with stable.client() as client:
        assert removed.member_id not in ids(client).values()
        with pytest.raises(ClientError, match="etcdserver: member not found"):
            client.admin.remove_member(removed.member_id)
        removed.start()
        assert removed.wait() == 1
        assert "can no longer be used: add a new member" in removed.log()
        assert client.range(prefix="key-").count == 5


def remove_leader_after_transfer(running: Cluster) -> Process:
    """Remove the leader, check that it transfers leadership, and return it."""
    leader = running.leader()
    with running.client(leader) as client:
        client.admin.remove_member(leader.member_id)
    assert leader.wait() == 0
    assert leader.log().splitlines()[-1] == (
        f"raftkv: member {leader.member_id:x} has been permanently removed from the cluster; its data can be deleted"
    )
    running.members.remove(leader)
    [successor] = re.findall(r"transferring leadership to member (\w+)", leader.log())
    # There was only one election: the successor leads in the next term.
    led = re.findall(r"became the leader in term (\d+)", leader.log())
    (next_leader,) = (member for member in running.members if f"{member.member_id:x}" == successor)
    wait_log(next_leader, f"member {successor} became the leader in term {int(led[-1]) + 1}")
    assert f"follows leader {successor}" not in next_leader.log()
    return leader


def test_all_three_members_are_replaced(three: Cluster) -> None:
    for number, replaced in enumerate(list(three.members)):
        with three.client(replaced) as client:
            client.put(f"key-{number}", "v")
            member, member_id = add(three, client, f"n{number}", learner=True)
            promote(client, member_id)
            wait_voter(three, member)
            when_accepted(lambda name=replaced.name, c=client: c.admin.remove_member(ids(c)[name]), "unhealthy")  # type: ignore[misc]
        assert replaced.wait() == 0
        three.members.remove(replaced)
    with three.client() as client:
        assert sorted(ids(client)) == ["n0", "n1", "n2"]
        assert client.range(prefix="key-").count == 3
    # The members restart with the configuration in their own data.
    for member in three.members:
        member.kill()
    for member in three.members:
        member.start()
    for member in three.members:
        three.wait_ready(member)


def test_a_member_removed_while_it_was_down_stops_after_its_restart(three: Cluster) -> None:
    removed = next(member for member in three.members if member is not three.leader())
    with removed.client() as client:
        status = client.admin.status()
    three.kill_and_disconnect(removed)
    with three.client() as client:
        client.admin.remove_member(status.member_id)
    removed.start()
    assert removed.wait() == 0
    assert "permanently removed" in removed.log().splitlines()[-1]
    assert terms_of_own_votes(removed) <= set(range(status.raft_term + 1)), "the removed member campaigned"


def terms_of_own_votes(member: Process) -> set[int]:
    """Return the terms in which a stopped member voted for itself, according to its log."""
    out = io.StringIO()
    assert dump(str(member.data / "member/wal"), out) is None
    return {int(term) for term in re.findall(rf"term=(\d+) vote={member.member_id:x} ", out.getvalue())}


def test_a_member_responds_to_the_call_that_removes_it(tmp_path: Path) -> None:
    with cluster(tmp_path, 2, *STABLE_LEADER) as two:
        (follower,) = two.serving_members(two.leader())
        with follower.client() as client:
            own = ids(client)[follower.name]
            answer = client.call(rpcs.MEMBER_REMOVE, rpc_pb2.MemberRemoveRequest(ID=own))
            assert own not in [member.ID for member in answer.members]
        assert follower.wait() == 0


def test_a_peer_url_is_updated_and_used(three: Cluster) -> None:
    moved = next(member for member in three.members if member is not three.leader())
    (port,) = free_ports(1)
    url = f"http://127.0.0.1:{port}"
    with three.client(moved) as client:
        own = ids(client)[moved.name]
        with pytest.raises(ClientError, match="etcdserver: Peer URLs already exists"):
            client.admin.update_member(own, [next(member.peer_url for member in three.members if member is not moved)])
        with pytest.raises(ClientError, match="etcdserver: given member URLs are invalid"):
            client.admin.update_member(own, ["nonsense"])
        with pytest.raises(ClientError, match="etcdserver: member not found"):
            client.admin.update_member(own + 1, ["http://127.0.0.1:1"])
        client.admin.update_member(own, [url])
        moved.kill()
        moved.set_flag("--listen-peer-urls", url)
        moved.set_flag("--initial-advertise-peer-urls", url)
        moved.start()
        client.put("key", "after the change")
    three.wait_ready(moved)
    with moved.client() as client:
        (found,) = [member for member in client.admin.members() if own == member.id]
        assert found.peer_urls == [url]


def test_force_new_cluster_keeps_all_writes_that_the_member_has_acknowledged(three: Cluster, tmp_path: Path) -> None:
    survivor, *lost = three.members
    follower = three.serving_members(survivor, three.leader())[-1]
    with survivor.client() as client:
        for number in range(9):
            client.put(f"key-{number}", "v")
        with follower.paused():
            until(lambda: client.put("key-9", "v"), f"{survivor} acknowledges the last write")
        cluster_id = client.admin.status().cluster_id
    for member in three.members:
        member.kill()
    survivor.arguments.append("--force-new-cluster")
    survivor.start()
    three.wait_ready(survivor)
    with survivor.client() as client:
        assert client.range(prefix="key-").count == 10
        assert [member.name for member in client.admin.members()] == [survivor.name]
        assert client.admin.status().cluster_id == cluster_id
        client.put("key-10", "v")
    # The lost members are refused as strangers when they return, and do not disturb the survivor.
    lost[0].start()
    wait_log(lost[0], "different histories")
    lost[0].stop()
    # If the flag is left in place, it has no effect, and later acknowledged writes are kept.
    survivor.kill()
    survivor.start()
    three.wait_ready(survivor)
    wait_log(survivor, "--force-new-cluster is ignored")
    survivor.arguments.remove("--force-new-cluster")
    three.members[:] = [survivor]
    with survivor.client() as client:
        assert client.range(prefix="key-").count == 11
        added, _ = add(three, client, "n1")
        three.wait_ready(added)
        assert client.range(prefix="key-").count == 11


def test_a_change_that_would_lose_the_majority_is_rejected(three: Cluster) -> None:
    with three.client() as client:
        leader = three.leader()
        down, other = (member for member in three.members if member is not leader)
        known = ids(client)
        with pytest.raises(ClientError, match="etcdserver: Peer URLs already exists"):
            client.admin.add_member([down.peer_url])
        three.kill_and_disconnect(down)
        with leader.client() as at_leader:
            with pytest.raises(ClientError, match="etcdserver: unhealthy cluster"):
                at_leader.admin.add_member(["http://127.0.0.1:9"])
            with pytest.raises(ClientError, match="etcdserver: unhealthy cluster"):
                at_leader.admin.remove_member(known[other.name])
            # A learner needs only a connected majority (etcd #21669).
            learner = at_leader.admin.add_member(["http://127.0.0.1:9"], learner=True)
            assert learner.is_learner
            # It has never started, so it is not promoted (etcd #15096).
            with pytest.raises(ClientError, match="can only promote a learner member which is in sync with leader"):
                at_leader.admin.promote_member(learner.id)
            at_leader.admin.remove_member(learner.id)
            # The member that is down may be removed, but then no other change is allowed.
            at_leader.admin.remove_member(known[down.name])
            added = at_leader.admin.add_member(["http://127.0.0.1:9"])
            with pytest.raises(ClientError, match="re-configuration failed due to not enough started members"):
                at_leader.admin.add_member(["http://127.0.0.1:19"])
            with pytest.raises(ClientError, match="re-configuration failed due to not enough started members"):
                at_leader.admin.remove_member(known[other.name])
            at_leader.admin.remove_member(added.id)


def test_a_new_member_does_not_start_if_it_was_not_added_or_lost_its_data(three: Cluster, tmp_path: Path) -> None:
    not_added = three.new_member("m3")
    initial_members = ",".join(f"{member.name}={member.peer_url}" for member in three.members[:3])
    not_added.set_flag("--initial-cluster", f"{initial_members},m3={not_added.peer_url}")
    not_added.start()
    with three.client(not_added) as client:
        assert not_added.wait() == 1
        assert "member count is unequal" in not_added.log()
        assert not not_added.data.exists()
        three.members.remove(not_added)
        member, member_id = add(three, client, "m4")
        three.wait_ready(member)
        until(lambda: "m4" in ids(client), "the member publishes its name")
        member.kill()
        shutil.rmtree(member.data)
        member.start()
        assert member.wait() == 1
        assert f"member {member_id:x} has already been bootstrapped" in member.log()


def test_a_sole_voter_is_not_removed_and_promotes_no_learner_that_is_down(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, *FAST) as one, one.client() as client:
        with pytest.raises(ClientError, match="not enough started members"):
            client.admin.remove_member(ids(client)["m0"])
        client.put("key-0", "v")
        learner, learner_id = add(one, client, "m1", learner=True)
        with learner.client() as at_learner:
            until(lambda: served(at_learner, 1), f"the learner is ready\n{learner.log()}")
        until(lambda: "m1" in ids(client), "the member publishes its name")
        one.kill_and_disconnect(learner)
        with pytest.raises(ClientError, match="can only promote a learner member which is in sync with leader"):
            client.admin.promote_member(learner_id)
        client.put("key-1", "committed by one voter")
        learner.start()
        promote(client, learner_id)
        one.wait_ready(learner)
        client.admin.remove_member(learner_id)
        assert learner.wait() == 0
        client.put("key-2", "committed by one voter again")


def test_a_leader_that_stops_transfers_leadership_to_a_voter_and_not_to_a_learner(three: Cluster) -> None:
    """A leader that stops transfers leadership to a voter, never to a learner, even if the learner has all entries."""
    with three.client() as client:
        learner, _ = add(three, client, "m3", learner=True)
        until(lambda: learner.log().count("follows leader") > 0, "the learner has a leader")
        leader = three.leader()
        leader.signal(signal.SIGTERM)
        assert leader.wait() == 0
        rest = [member for member in three.members[:3] if member is not leader]
        assert until(lambda: reported_leader(rest, 3), "a voter leads") in rest
