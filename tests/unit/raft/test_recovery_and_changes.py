"""Lost tails during membership changes (docs/design.md#a-shortened-log).

tests/simulation/model checks these rules in all small cases.
"""

import pytest

from raftkv.raft import AppendEntries, Role, TimeoutNow
from tests.unit.raft.group import Group
from tests.unit.raft.losses import accept_loss, campaign, lose

ADDITIONS = {"promotion": [b"~3", b"+3"], "addition": [b"+3"], "rejoin": [b"~4", b"-4", b"~3", b"+3"]}
"""The ways in which member 3 becomes the third voter."""


def changed(size: int, changes: list[bytes], **config: bool) -> Group:
    """Return a group of four nodes whose leader 1 has made these changes."""
    group = Group(size, 0, spare=4 - size, **config)
    group.elect(1)
    for change in changes:
        group.settle()
        group.nodes[1].propose_conf_change(change)
        group.take(1)
        group.settle()
        group.tick(1)
        group.settle()
    return group


def write(group: Group, *, without: int = 0) -> None:
    group.nodes[1].propose([b"acknowledged"])
    group.take(1)
    group.settle(lambda message: message.to == without)
    assert group.committed[-1].data == b"acknowledged"


def elect_anyone(group: Group) -> int:
    """Let time pass for the members, and return their leader."""
    running = group.members()
    for _ in range(100):
        for node in running:
            group.tick(node)
        group.settle(lambda message: message.to not in running)
        if (leader := group.leader()) is not None:
            return leader.id
    raise AssertionError("there is no leader")


@pytest.mark.parametrize("pre_vote", [True, False])
@pytest.mark.parametrize("change_is_lost", [False, True])
@pytest.mark.parametrize("addition", ADDITIONS)
def test_an_election_needs_the_voter_that_an_unapplied_entry_adds(
    addition: str, change_is_lost: bool, pre_vote: bool
) -> None:
    """Members 1 and 3 acknowledge a write. Member 1 loses it, and neither 1 nor 2 remembers that 3 is a voter."""
    group = changed(2, ADDITIONS[addition], pre_vote=pre_vote)
    change = len(group.committed)
    write(group, without=2)
    lose(group, 1, change - change_is_lost, commit=change - 1)
    for node in (2, 3):
        group.crash(node)
    assert group.nodes[1].conf_state.voters == group.nodes[2].conf_state.voters == (1, 2)
    for candidate in (1, 2):
        assert campaign(group, candidate, absent=3) is not Role.LEADER
        assert campaign(group, candidate) is not Role.LEADER
    assert elect_anyone(group) == 3


def test_a_transfer_of_leadership_needs_that_voter_too() -> None:
    group = changed(2, ADDITIONS["promotion"])
    change = len(group.committed)
    write(group, without=2)
    lose(group, 1, change, commit=change - 1)
    group.crash(2)
    group.deliver(TimeoutNow(sender=1, to=2, term=1))
    group.settle(lambda message: message.to == 3)
    assert group.nodes[2].role is Role.CANDIDATE


@pytest.mark.parametrize("changes", [[b"~2", b"+2"], [b"+2"]], ids=["promotion", "addition"])
def test_a_sole_voter_waits_for_the_voter_that_it_was_adding(changes: list[bytes]) -> None:
    group = changed(1, changes)
    change = len(group.committed)
    write(group)
    lose(group, 1, change, commit=change - 1)
    group.crash(2)
    assert campaign(group, 1, absent=2) is Role.PRE_CANDIDATE
    assert elect_anyone(group) == 2


def test_a_write_is_lost_with_an_earlier_change_that_all_its_voters_have_lost() -> None:
    """The limit of the promise: nothing tells member 1 that member 2 is a voter."""
    group = changed(1, [b"+2"])
    write(group)
    lose(group, 1, 1)
    with pytest.raises(AssertionError, match="leader 1 lacks committed entries"):
        campaign(group, 1)


def test_the_wait_for_an_added_voter_that_never_starts_ends_when_the_loss_is_accepted() -> None:
    group = changed(2, [])
    group.nodes[1].propose_conf_change(b"+3")
    group.take(1)
    group.settle(lambda message: True)
    lose(group, 1, 2)
    group.crash(2)
    assert campaign(group, 1, absent=3) is Role.PRE_CANDIDATE
    accept_loss(group, 1)
    assert campaign(group, 1, absent=3) is Role.LEADER


def test_a_learner_is_not_waited_for() -> None:
    group = changed(2, [b"~3"])
    lose(group, 1, 2, commit=1)
    group.crash(2)
    assert campaign(group, 1, absent=3) is Role.LEADER


def test_the_vote_of_an_added_voter_does_not_count_towards_a_majority() -> None:
    group = changed(2, ADDITIONS["promotion"])
    for node in (1, 2, 3):
        group.crash(node)
    assert group.nodes[2].electorate() == group.nodes[3].electorate() == (1, 2, 3)
    for candidate in (2, 3):
        assert campaign(group, candidate, absent=1) is Role.PRE_CANDIDATE


def test_a_learner_with_the_most_recent_log_leads_if_that_log_promotes_it() -> None:
    """The power fails before the promotion is committed, and tears the leader's write of the next entry."""
    group = changed(2, [b"~3"])
    group.nodes[1].propose_conf_change(b"+3")
    group.nodes[1].propose([b"torn"])
    group.take(1)
    group.settle(lambda message: message.to == 2)
    lose(group, 1, 3)
    for node in (2, 3):
        group.crash(node)
    assert elect_anyone(group) == 3
    group.recover()
    assert group.nodes[3].conf_state.voters == (1, 2, 3)


def test_a_learner_whose_promotion_was_replaced_does_not_block_an_election() -> None:
    """Only member 1 has the promotion. Only learner 4 has the entry of a later term that replaces it."""
    group = changed(3, [b"~4"])
    write(group)
    group.nodes[1].propose_conf_change(b"+4")
    group.take(1)
    group.settle(lambda message: True)
    for node in group.nodes:
        group.crash(node)
    group.nodes[2].campaign()
    group.take(2)
    group.settle(lambda message: message.to == 1 or (message.to == 3 and isinstance(message, AppendEntries)))
    assert group.nodes[4].log.last_term == 2
    for node in (2, 3):
        lose(group, node, 3)
    assert elect_anyone(group) == 1


def test_a_removed_voter_does_not_help_to_commit_entries_after_its_removal() -> None:
    """Otherwise the lost tail of member 1 would leave no voter with the write."""
    group = changed(3, [])
    leader = group.nodes[1]
    leader.propose_conf_change(b"-3")
    leader.propose([b"write"])
    group.take(1)
    group.settle(lambda message: message.to == 2)
    assert (leader.conf_state.voters, leader.log.commit) == ((1, 2), 2)
    group.tick(1)
    group.settle()
    assert leader.log.commit == 3
