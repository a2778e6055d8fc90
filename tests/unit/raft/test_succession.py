"""Elections after followers have seen the leader's process die. No node ticks unless a test says so.

Guarantees: fast-failover.
"""

import itertools
import random

import pytest

from raftkv.raft import Message, RequestVote, Role
from raftkv.raft.config import DiskStatus
from raftkv.raft.succession import PRE_VOTE_TIMEOUT_TICKS
from tests.unit.raft.group import Group


def led_by_1(size: int, ahead: tuple[int, ...] = ()) -> Group:
    """Return a group in term 1 whose last entry has reached only the followers in `ahead`."""
    group = Group(size)
    group.elect(1)
    group.nodes[1].propose([b"last"])
    group.take(1)
    group.settle(lambda message: message.to not in ahead)
    return group


def notice(group: Group, *nodes: int) -> None:
    for node in nodes:
        group.nodes[node].report_down(1)
        group.take(node)


def settle_without(group: Group, *dead: int) -> None:
    group.settle(lambda message: message.to in dead)


def tick(group: Group, nodes: tuple[int, ...], ticks: int, dead: tuple[int, ...]) -> None:
    for _, node in itertools.product(range(ticks), nodes):
        group.tick(node)
        settle_without(group, *dead)


@pytest.mark.slow
@pytest.mark.parametrize("size", [3, 4, 5, 7])
def test_only_the_first_in_order_becomes_a_candidate_whatever_the_order_of_events(size: int) -> None:
    for seed in range(60):
        rng, followers = random.Random(seed), list(range(2, size + 1))
        ahead = tuple(node for node in followers if rng.random() < 0.4)
        group = led_by_1(size, ahead)
        sent: list[Message] = []
        group.on_send = sent.append
        rng.shuffle(followers)
        while followers or group.network or any(group.unsynced.values()):
            chance = rng.random()
            if followers and chance < 0.1:
                notice(group, followers.pop())
            elif group.network and chance < 0.6:
                message = group.network.pop(rng.randrange(len(group.network)))
                if message.to != 1:
                    group.deliver(message)
            else:
                group.sync(rng.randint(2, size))
        first = min(ahead, default=2)
        assert {one.sender for one in sent if isinstance(one, RequestVote) and not one.pre_vote} == {first}, seed
        assert group.leaders == {1: 1, 2: first}, seed


@pytest.mark.parametrize(("size", "minority"), [(2, (2,)), (3, (2,)), (4, (2, 3)), (5, (2, 3))])
def test_a_minority_does_not_depose_the_leader(size: int, minority: tuple[int, ...]) -> None:
    group = led_by_1(size, tuple(range(1, size + 1)))
    notice(group, *minority)
    tick(group, minority, 30, dead=())
    group.tick(1)
    group.settle()
    assert {(node.term, node.leader) for node in group.nodes.values()} == {(1, 1)}


def test_the_death_of_another_member_changes_nothing() -> None:
    group = led_by_1(3)
    for node in (1, 2):
        group.nodes[node].report_down(3)
        assert group.nodes[node].leader == 1
        assert not group.nodes[node].has_ready()


@pytest.mark.parametrize("setting", ["pre_vote", "check_quorum"])
def test_the_hint_is_ignored_if_nothing_protects_a_living_leader(setting: str) -> None:
    group = Group(3, 0, spare=0, **{setting: False})
    group.elect(1)
    notice(group, 2)
    assert group.nodes[2].leader == 1


def test_a_second_dead_member_delays_the_election_by_two_ticks() -> None:
    group = led_by_1(5)
    notice(group, 3, 4, 5)
    settle_without(group, 1, 2)
    tick(group, (3, 4, 5), PRE_VOTE_TIMEOUT_TICKS, dead=(1, 2))
    assert group.leaders == {1: 1, 2: 3}


def test_a_member_with_a_slow_disk_votes_but_does_not_campaign() -> None:
    """It notices the death last, so the request that it has ignored must be repeated."""
    group = led_by_1(3)
    group.nodes[2].report_disk(DiskStatus(ticks=5))
    for node in (3, 2):
        notice(group, node)
        settle_without(group, 1)
    tick(group, (3,), 1, dead=(1,))
    assert group.leaders == {1: 1, 2: 3}


def test_the_order_ends_after_an_election_timeout() -> None:
    """Member 2 comes first, but the others cannot hear it, and it refuses them until then."""
    group = led_by_1(3)
    notice(group, 2, 3)
    for _ in range(group.nodes[2].config.election_ticks):
        group.tick(2)
        group.settle(lambda message: message.to == 1 or message.sender == 2)
    group.elect(3)


def test_the_order_ends_when_the_leader_is_heard_again() -> None:
    group = led_by_1(3)
    notice(group, 2)
    group.tick(1)
    group.settle(lambda message: message.to != 2 or message.sender != 1)
    assert group.nodes[2].role is Role.FOLLOWER
    assert group.nodes[2]._succession is None
