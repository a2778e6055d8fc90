"""A node that has lost the end of its log (docs/design.md#a-shortened-log).

The simulation combines these cases with others.

Guarantees: crash-safety.
"""

from dataclasses import replace

import pytest

from raftkv.raft import (
    AppendEntries,
    AppendEntriesResponse,
    ConflictingHistories,
    Heartbeat,
    LostEntries,
    Message,
    Role,
)
from tests.support.builders.raft_messages import accepted
from tests.unit.raft.group import Group
from tests.unit.raft.losses import accept_loss, campaign, lose


def written(size: int = 3, *, without: int = 0) -> Group:
    """Return a group whose leader 1 has committed entry 2, which the node `without` lacks."""
    group = Group(size)
    group.elect(1)
    group.nodes[1].propose([b"acknowledged"])
    group.take(1)
    group.settle(lambda message: message.to == without)
    return group


@pytest.mark.parametrize("candidate", [2, 3])
def test_a_recovering_vote_does_not_complete_a_majority(candidate: int) -> None:
    group = written(without=3)
    lose(group, 2)
    group.crash(1)
    group.crash(3)
    assert campaign(group, candidate, absent=1) is Role.PRE_CANDIDATE
    assert campaign(group, candidate) is Role.FOLLOWER
    assert group.nodes[candidate].term == 1
    assert campaign(group, 1, absent=3) is Role.PRE_CANDIDATE
    assert campaign(group, 1) is Role.LEADER


def test_all_voters_elect_a_leader_although_all_are_recovering() -> None:
    group = written()
    for node, kept in ((1, 1), (2, 1), (3, 2)):
        lose(group, node, kept)
    assert campaign(group, 1) is Role.FOLLOWER
    assert campaign(group, 3) is Role.LEADER
    assert [disk.hard_state.recovering for disk in group.disks.values()] == [False] * 3


@pytest.mark.parametrize("removed", [False, True])
def test_the_wait_for_a_missing_voter_ends_when_enough_losses_are_accepted(removed: bool) -> None:
    """The others also wait for a removed voter, if they have forgotten that its removal was committed."""
    group = written()
    if removed:
        group.nodes[1].propose_conf_change(b"-3")
        group.take(1)
        group.settle()
        assert group.nodes[1].conf_state.voters == (1, 2)
    for node in (1, 2):
        group.disks[node].hard_state = replace(group.disks[node].hard_state, commit=2)
        lose(group, node, len(group.disks[node].entries))
    for node in (1, 2):
        assert campaign(group, 1, absent=3) is Role.PRE_CANDIDATE
        accept_loss(group, node)
    assert campaign(group, 1, absent=3) is Role.LEADER


def accepted_beside_the_last_holder(size: int) -> Group:
    """Return a group in which 1 to 3 have acknowledged entry 2, 1 is gone, and 2 has accepted its loss of the entry."""
    group = Group(size)
    group.elect(1)
    group.nodes[1].propose([b"acknowledged"])
    group.take(1)
    group.settle(lambda message: message.to > 3)
    assert len(group.committed) == 2
    for node in group.nodes:
        group.crash(node)
    lose(group, 2)
    accept_loss(group, 2)
    return group


@pytest.mark.parametrize("size", [3, 4])
def test_with_up_to_four_voters_an_accepted_loss_spares_what_a_remaining_member_holds(size: int) -> None:
    group = accepted_beside_the_last_holder(size)
    assert campaign(group, 2, absent=1) is not Role.LEADER
    assert campaign(group, 3, absent=1) is Role.LEADER


def test_with_five_voters_an_accepted_loss_can_outvote_the_last_holder() -> None:
    with pytest.raises(AssertionError, match="leader 2 lacks committed entries"):
        campaign(accepted_beside_the_last_holder(5), 2, absent=1)


def test_a_recovery_needs_all_entries_that_the_leader_had_when_it_was_told() -> None:
    group = written()
    lose(group, 2)
    group.tick(1)
    group.settle(lambda message: isinstance(message, AppendEntries))
    held = accepted(sender=2, term=1, index=1, losses=1)
    group.deliver(held)
    group.tick(1)
    group.settle(lambda message: isinstance(message, AppendEntries))
    assert (group.nodes[1].match_indexes()[2], group.nodes[2].recovering) == (1, True)


def test_a_recovery_ends_only_when_the_entries_are_durable() -> None:
    group = written()
    lose(group, 2)
    for _ in range(3):
        group.tick(1)
        group.settle(lambda message: isinstance(message, AppendEntries))
    assert (group.nodes[1].match_indexes()[2], group.nodes[2].recovering) == (0, True)
    group.tick(1)
    group.settle()
    assert (len(group.disks[2].entries), group.disks[2].hard_state.recovering) == (2, False)


def test_the_end_of_one_recovery_does_not_end_the_next() -> None:
    group = written()
    lose(group, 2)
    sent: list[Message] = []
    group.on_send = sent.append
    group.tick(1)
    group.settle()
    told = next(message for message in sent if isinstance(message, Heartbeat) and message.recovered)
    lose(group, 2)
    for message in (told, *(one for one in list(sent) if one.sender == 2)):
        group.deliver(message)
    assert group.nodes[2].recovering


def test_leadership_is_transferred_to_a_recovering_node_that_needs_its_own_vote() -> None:
    group = written()
    group.nodes[1].propose([b"only on the leader"])
    group.take(1)
    group.settle(lambda message: True)
    lose(group, 2)
    group.nodes[1].transfer_leader(2)
    group.take(1)
    group.settle(lambda message: message.to == 3)
    assert group.nodes[2].role is Role.LEADER


def test_a_node_that_has_forgotten_a_loss_stops() -> None:
    with pytest.raises(LostEntries, match="reported 1 losses"):
        written().nodes[2].step(Heartbeat(sender=1, to=2, term=1, commit=0, context=b"", losses=1))


def test_a_node_that_was_rolled_back_stops_if_the_leader_remembers_its_acknowledgement() -> None:
    group = written()
    disk = group.disks[2]
    disk.entries, disk.hard_state = disk.entries[:1], replace(disk.hard_state, commit=1)
    group.acknowledged.clear()
    group.crash(2)
    group.tick(1)
    with pytest.raises(LostEntries, match="acknowledged entry 2, but its log ends at 1"):
        group.settle()


def test_a_leader_stops_if_a_member_has_committed_entries_beyond_its_log() -> None:
    with pytest.raises(ConflictingHistories, match="member 2 has entry 3, but this leader's log ends at 2"):
        written().deliver(accepted(sender=2, term=1, index=3))


@pytest.mark.parametrize("change", [b"+3", b"-3"], ids=["promotion", "removal"])
def test_the_only_electable_member_learns_of_a_committed_change_from_vote_requests(change: bytes) -> None:
    """The power fails after leader 1 has committed a change, and tears its write of the next entry. Only one member has
    that entry, so it must lead, but it takes itself for a learner or waits for a removed voter."""
    promotes = change == b"+3"
    group, ahead = (Group(2, spare=1), 3) if promotes else (Group(3), 2)
    group.elect(1)
    leader = group.nodes[1]
    if promotes:
        leader.propose_conf_change(b"~3")
        group.take(1)
        group.settle()
        group.tick(1)
        group.settle()
    leader.propose_conf_change(change)
    index = leader.log.last_index
    leader.propose([b"torn"])
    group.take(1)
    group.settle(lambda message: getattr(message, "index", 0) > index or getattr(message, "commit", 0) >= index)
    for node in group.nodes:
        if node == ahead:
            group.crash(node)
        else:
            lose(group, node, index)
    assert group.nodes[ahead].log.commit < index <= group.nodes[1].log.commit
    running = group.members()
    for _ in range(100):
        for node in running:
            group.tick(node)
        group.settle(lambda message: message.to not in running)
    assert group.nodes[ahead].role is Role.LEADER


# A voter without a store (docs/design.md#repair)


def extension(group: Group, prev_index: int, prev_term: int) -> AppendEntries:
    """Return the entries of node 1 after an index, as it gives them to node 3."""
    disk = group.disks[1]
    return AppendEntries(
        sender=1,
        to=3,
        term=disk.hard_state.term,
        prev_log_index=prev_index,
        prev_log_term=prev_term,
        entries=disk.entries[prev_index:],
        commit=2,
        silent=True,
    )


def test_a_pre_candidate_takes_entries_that_continue_its_log_and_acknowledges_nothing() -> None:
    group = written(without=3)
    node = group.nodes[3]
    node.campaign()
    node.extend_log(extension(group, 1, 1))
    group.take(3)
    group.sync(3)
    assert (group.disks[3].entries, node.log.commit, node.role) == (group.disks[1].entries, 2, Role.PRE_CANDIDATE)
    assert not any(isinstance(message, AppendEntriesResponse) for message in group.network)


@pytest.mark.parametrize(("campaigns", "prev"), [(False, (1, 1)), (True, (0, 0)), (True, (1, 7))])
def test_other_entries_without_a_leader_are_ignored(campaigns: bool, prev: tuple[int, int]) -> None:
    group = written(without=3)
    node = group.nodes[3]
    if campaigns:
        node.campaign()
    node.extend_log(extension(group, *prev))
    assert node.log.last_index == 1


def test_a_candidate_reveals_its_vote_request_only_when_its_own_vote_is_durable() -> None:
    group = Group(3, pre_vote=False)
    node = group.nodes[1]
    assert node.vote_request(2) is None
    node.campaign()
    group.take(1)
    assert node.vote_request(2) is None
    group.sync(1)
    assert node.vote_request(2) in group.network


def rolled_back_to_a_replaced_entry() -> Group:
    """Node 2 has acknowledged entry 3 of leader 3, and then holds the entry that it had there before."""
    group = written()
    group.nodes[1].propose([b"never committed"])
    (replaced,) = group.nodes[1].log.slice(3, 4)
    group.crash(1)
    group.crash(2)
    group.elect(3)
    disk = group.disks[2]
    assert disk.entries[2].term > replaced.term
    disk.entries, disk.hard_state = [*disk.entries[:2], replaced], replace(disk.hard_state, commit=2)
    group.acknowledged.clear()
    group.crash(2)
    return group


def test_a_node_that_was_rolled_back_stops_although_its_log_is_long_enough() -> None:
    group = rolled_back_to_a_replaced_entry()
    group.tick(3)
    with pytest.raises(LostEntries, match="acknowledged entry 3 of term 2, but holds one of term 1"):
        group.settle()


def test_a_heartbeat_commits_no_entry_whose_term_the_leader_no_longer_knows() -> None:
    node = rolled_back_to_a_replaced_entry().nodes[2]
    node.step(Heartbeat(sender=3, to=2, term=2, commit=3, context=b""))
    assert node.log.commit == 2


def test_a_follower_stops_if_the_leader_has_committed_another_entry() -> None:
    node = written().nodes[2]
    with pytest.raises(ConflictingHistories, match="entry 2 has term 2 on the leader, but term 1 here"):
        node.step(Heartbeat(sender=3, to=2, term=2, commit=2, context=b"", commit_term=2))
