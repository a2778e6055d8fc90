"""Membership changes, including regression tests for bugs of other implementations."""

import pytest

from raftkv.raft import (
    ChangeRefused,
    ConfState,
    Heartbeat,
    Message,
    Role,
    TimeoutNow,
)
from tests.unit.raft.group import Group


def change(group: Group, leader: int, data: bytes) -> None:
    """Propose a change, and let all nodes apply it."""
    group.nodes[leader].propose_conf_change(data)
    group.take(leader)
    group.settle()
    group.nodes[leader].tick()
    group.take(leader)
    group.settle()


def group_with_leader(size: int, spare: int = 0, **settings: int | bool) -> Group:
    group = Group(size, spare=spare, **settings)
    group.elect(1)
    return group


def test_a_restarted_member_knows_the_configuration_that_its_last_entry_relies_on() -> None:
    """A member that holds an entry proposed under a new configuration must know, after a restart, that this
    configuration is committed."""
    group = group_with_leader(3, spare=2)
    group.nodes[1].propose_conf_change(b"+4")
    group.take(1)
    group.settle()
    group.tick(1)
    group.settle()
    assert group.nodes[2].conf_state.voters == (1, 2, 3, 4)
    group.nodes[1].propose([b"under the new one"])
    group.take(1)
    group.settle()
    group.crash(2)
    assert group.nodes[2].conf_state.voters == (1, 2, 3, 4)


def test_the_survivor_of_two_members_can_lead_after_a_restart() -> None:
    """The removed member no longer responds, so the survivor must remember the removal."""
    group = group_with_leader(2)
    change(group, 1, b"-2")
    group.crash(1)
    assert group.nodes[1].conf_state.voters == (1,)
    group.elect(1)


def test_a_leader_announces_a_removal_only_after_it_is_durable() -> None:
    """Otherwise, the removed member could shut down, and a leader that restarts would need its vote to commit the
    removal again."""
    group = group_with_leader(2)
    group.nodes[1].propose_conf_change(b"-2")
    group.take(1)
    index = group.nodes[1].log.last_index
    group.sync(1)
    group.deliver(group.network.pop())
    group.sync(2)
    group.deliver(group.network.pop())
    for _ in range(5):
        group.tick(1)
        while group.network:
            group.deliver(group.network.pop(0))
    assert group.nodes[1].log.applied < index
    assert group.nodes[2].log.commit < index
    group.sync(1)
    assert group.nodes[1].log.applied == index
    group.settle()
    assert group.nodes[2].conf_state.voters == (1,)


def test_a_leader_with_a_stalled_disk_keeps_leading_during_a_membership_change() -> None:
    """A stalled disk delays the change, but neither heartbeats nor appends."""
    group = group_with_leader(3)
    term, committed = group.nodes[1].term, group.nodes[1].log.commit
    group.nodes[1].propose_conf_change(b"-3")
    group.take(1)
    group.sync(1)
    for number in range(100):
        if number == 50:
            group.nodes[1].propose([b"meanwhile"])
            group.take(1)
        for node in group.nodes:
            group.tick(node)
        while group.network:
            group.deliver(group.network.pop(0))
            group.sync(2)
            group.sync(3)
    assert (group.nodes[1].role, group.nodes[1].term) == (Role.LEADER, term)
    assert {node.log.commit for node in group.nodes.values()} == {committed}
    assert {node.log.last_index for node in group.nodes.values()} == {committed + 2}
    group.settle()
    assert group.nodes[1].conf_state.voters == (1, 2)
    assert group.nodes[1].log.commit == committed + 2


def test_a_leader_that_steps_down_while_it_writes_a_removal_still_commits_it() -> None:
    """The removal is on the leader's disk. The leader must use the same configuration now as after a restart."""
    group = group_with_leader(3)
    group.nodes[1].propose_conf_change(b"-3")
    group.take(1)
    index = group.nodes[1].log.last_index
    group.sync(1)
    while group.network:
        group.deliver(group.network.pop(0))
        group.sync(2)
    leader = group.nodes[1]
    assert leader.log.commit < index
    leader.step(Heartbeat(sender=2, to=1, term=leader.term + 1, commit=0, context=b""))
    group.take(1)
    assert leader.role is Role.FOLLOWER
    group.sync(1)
    assert leader.log.commit == index
    assert leader.conf_state.voters == (1, 2)
    group.crash(1)
    assert group.nodes[1].log.commit == index


def test_a_removed_leader_announces_its_removal_even_if_the_window_is_full() -> None:
    """The leader steps down as soon as it applies its removal. Nobody else could announce it to the others, which would
    then need the leader's vote."""
    group = group_with_leader(2, max_inflight_messages=1)
    group.nodes[1].propose_conf_change(b"-1")
    group.take(1)
    index = group.nodes[1].log.last_index
    group.sync(1)
    group.deliver(group.network.pop())
    group.sync(2)
    group.deliver(group.network.pop())
    group.nodes[1].propose([b"lost"])
    group.take(1)
    group.network.clear()
    group.sync(1)
    assert group.nodes[1].role is Role.FOLLOWER
    while group.network:
        group.deliver(group.network.pop())
    assert group.nodes[2].log.commit == index
    assert group.nodes[2].conf_state.voters == (2,)


def test_a_removal_is_committed_again_if_the_leader_crashed_before_announcing_it() -> None:
    group = group_with_leader(2)
    group.nodes[1].propose_conf_change(b"-2")
    group.take(1)
    for node in (1, 2):
        group.sync(node)
        group.deliver(group.network.pop())
    group.crash(1)
    assert group.nodes[1].conf_state.voters == (1, 2)
    group.recover()
    assert group.nodes[1].conf_state.voters == (1,) or group.nodes[2].conf_state.voters == (1,)


def test_a_configuration_survives_a_compaction_and_a_restart() -> None:
    """Known bug (etcd-io/raft e515a67).

    A restart in a joint configuration lost the outgoing voters. raftkv has no joint configurations, so the test
    checks voters and learners.
    """
    group = group_with_leader(3, spare=2)
    change(group, 1, b"+4")
    change(group, 1, b"~5")
    group.compact(2, group.nodes[2].log.applied)
    group.crash(2)
    assert group.nodes[2].conf_state == ConfState(voters=(1, 2, 3, 4), learners=(5,))


def test_a_commit_after_a_change_needs_a_majority_of_the_new_voters() -> None:
    group = group_with_leader(3, spare=1)
    change(group, 1, b"+4")
    before = group.nodes[1].log.commit
    group.nodes[1].propose([b"two of four"])
    group.take(1)
    group.settle(lambda message: bool({message.sender, message.to} & {3, 4}))
    assert group.nodes[1].log.commit == before
    group.recover()
    assert group.committed[before].data == b"two of four"


def test_a_member_does_not_campaign_before_it_has_applied_a_committed_configuration() -> None:
    """Known bug (etcd-io/raft e6ce296, f1f74e0).

    A member campaigned with an unapplied membership change, or before its snapshot was durable.
    """
    group = group_with_leader(3)
    follower = group.nodes[2]
    group.nodes[1].propose_conf_change(b"-3")
    group.take(1)
    index = group.nodes[1].log.last_index
    commits: list[Message] = []

    def hold_commit(message: Message) -> bool:
        held = message.to == 2 and getattr(message, "commit", 0) == index
        if held:
            commits.append(message)
        return held

    group.settle(drop=hold_commit)
    follower.step(commits[0])
    assert follower.log.applied < index == follower.log.commit
    follower.campaign()
    follower.step(TimeoutNow(1, 2, follower.term))
    assert follower.role is Role.FOLLOWER


def test_a_removed_member_does_not_campaign() -> None:
    """A removed member that was told to take over became leader (etcd-io/raft 816fc51)."""
    group = group_with_leader(3)
    change(group, 1, b"-3")
    removed = group.nodes[3]
    removed.apply_conf_state(ConfState(voters=(1, 2)), removed.log.last_index + 1)
    removed.campaign()
    removed.step(TimeoutNow(1, 3, removed.term))
    assert removed.role is Role.FOLLOWER


def test_a_candidate_steps_down_when_it_is_removed() -> None:
    group = group_with_leader(3)
    candidate = group.nodes[3]
    candidate.campaign()
    assert candidate.role is Role.PRE_CANDIDATE
    candidate.apply_conf_state(ConfState(voters=(1, 2)), 9)
    assert candidate.role is Role.FOLLOWER


def test_a_promoted_learner_votes_before_it_knows_of_its_promotion() -> None:
    """Known bug (etcd-io/raft abb533c).

    A learner that did not know of its promotion refused to vote, and nobody could be elected.
    """
    group = group_with_leader(2, spare=1)
    change(group, 1, b"~3")
    group.nodes[1].propose_conf_change(b"+3")
    group.take(1)

    def keep_from_learner(message: Message) -> bool:
        return message.to == 3

    group.settle(keep_from_learner)
    group.tick(1)
    group.settle(keep_from_learner)
    assert group.nodes[2].conf_state.voters == (1, 2, 3)
    assert group.nodes[3].conf_state.learners == (3,)
    # The leader fails. Two of three voters are left, and one of them does not know yet that it is a voter.
    for _ in range(60):
        group.tick(2)
        group.tick(3)
        group.settle(lambda message: 1 in (message.sender, message.to))
    assert group.nodes[2].role is Role.LEADER


def test_repeated_leadership_transfers_do_not_hide_a_lost_quorum() -> None:
    leader = group_with_leader(3, election_ticks=4).nodes[1]
    for _ in range(12):
        leader.transfer_leader(2)
        leader.tick()
    assert leader.role is not Role.LEADER


def test_a_leadership_transfer_times_out_without_check_quorum() -> None:
    group = group_with_leader(3, election_ticks=4, check_quorum=False)
    leader = group.nodes[1]
    leader.transfer_leader(2)
    for _ in range(4):
        leader.tick()
    leader.propose([b"accepted again"])


def test_changes_that_do_not_fit_the_configuration_are_refused() -> None:
    conf = ConfState(voters=(1, 2), learners=(3,))
    assert conf.add_voter(3) == ConfState(voters=(1, 2, 3))
    for refused in (
        lambda: conf.add_voter(2),
        lambda: conf.add_learner(2),
        lambda: conf.remove(9),
        lambda: ConfState(voters=(1,), learners=(3,)).remove(1),
    ):
        with pytest.raises(ChangeRefused):
            refused()


def test_a_quorum_is_a_majority_of_the_voters() -> None:
    conf = ConfState(voters=(1, 2, 3, 4), learners=(5,))
    assert not conf.has_quorum({1, 2, 5, 6})
    assert conf.has_quorum({1, 2, 4})
    assert conf.committed_index({1: 9, 2: 7, 3: 5, 4: 3, 5: 9}.__getitem__) == 5
