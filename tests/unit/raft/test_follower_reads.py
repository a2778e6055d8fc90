"""The conditions under which a follower's request confirms its own reads (docs/design.md#reads)."""

import pytest

from raftkv.raft import AppendEntriesResponse, Heartbeat, ReadIndex, ReadIndexResponse
from tests.unit.raft.group import Group


def led(size: int = 3) -> Group:
    group = Group(size, spare=1)
    group.elect(1)
    return group


def request(group: Group, node: int) -> ReadIndex:
    group.read(node, b"read")
    message = group.network.pop()
    assert isinstance(message, ReadIndex)
    return message


def needs_a_round(group: Group, message: ReadIndex) -> bool:
    """Deliver a request, and check that it is answered in the end."""
    group.deliver(message)
    at_once = any(isinstance(sent, ReadIndexResponse) for sent in group.network)
    group.settle()
    assert [node for node, _ in group.answers] == [message.sender]
    return not at_once


@pytest.mark.parametrize("size", [2, 3, 4, 5])
def test_the_two_must_be_a_majority(size: int) -> None:
    group = led(size)
    assert needs_a_round(group, request(group, 2)) == (size > 3)


def test_a_learner_does_not_count_whatever_it_claims() -> None:
    group = led()
    group.nodes[1].propose_conf_change(b"~4")
    group.take(1)
    group.settle()
    message = request(group, 4)
    assert message.term == 0
    message.term = group.nodes[1].term
    assert needs_a_round(group, message)


def test_a_recovering_follower_does_not_count() -> None:
    group = led()
    group.nodes[2].recovering = True
    assert needs_a_round(group, request(group, 2))


def test_no_request_counts_during_a_membership_change() -> None:
    group = led()
    group.nodes[1].propose_conf_change(b"+4")
    assert needs_a_round(group, request(group, 2))


def test_no_request_counts_before_the_leader_has_committed_in_its_term() -> None:
    group = led()
    leader = group.nodes[3]
    group.nodes[1].transfer_leader(3)
    group.take(1)
    group.settle(drop=lambda message: isinstance(message, AppendEntriesResponse))
    group.tick(3)
    assert leader.log.term(leader.log.commit) != leader.term
    assert needs_a_round(group, request(group, 2))


def test_a_request_of_an_earlier_term_does_not_count() -> None:
    group = led()
    message = request(group, 2)
    for leader, successor in ((1, 3), (3, 1)):
        group.nodes[leader].transfer_leader(successor)
        group.take(leader)
        group.settle()
    assert needs_a_round(group, message)


def test_a_request_reveals_only_a_durable_term() -> None:
    group = led()
    group.deliver(Heartbeat(sender=3, to=2, term=7, commit=0, context=b""))
    assert request(group, 2).term == 0
    group.sync(2)
    assert request(group, 2).term == 7
