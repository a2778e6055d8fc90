"""The early first election, on Raft nodes without a network or ticks."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

import pytest

from raftkv.raft import Role
from raftkv.server.member.first_election import hold_first_election
from tests.support.replica.conditions import poll_until
from tests.unit.raft.group import Group

pytestmark = pytest.mark.loop("virtual")


async def start(group: Group, node: int, is_connected: Callable[[int], bool] = lambda peer: True) -> int:
    """Let a node try for a second, and return the number of its campaigns."""
    campaigns = 0

    def wake() -> None:
        nonlocal campaigns
        campaigns += 1
        group.take(node)
        group.settle()

    with suppress(TimeoutError):
        await asyncio.wait_for(hold_first_election(group.nodes[node], is_connected, wake, poll_until), 1.0)
    return campaigns


async def test_the_lowest_voter_campaigns_once_a_quorum_is_connected() -> None:
    group = Group(5)
    assert await start(group, 1, lambda peer: peer == 2) == 0
    assert await start(group, 1, lambda peer: peer in (2, 3)) == 1
    assert group.nodes[1].role is Role.LEADER


@pytest.mark.parametrize("node", [2, 4], ids=["another initial member", "a joining member"])
async def test_no_other_member_campaigns(node: int) -> None:
    assert await start(Group(3, spare=1), node) == 0


async def test_an_initial_member_that_starts_late_does_not_disturb_the_leader() -> None:
    group = Group(3)
    group.nodes[2].campaign()
    group.take(2)
    group.settle(drop=lambda message: message.to == 1)
    assert (group.nodes[1].term, group.nodes[2].role) == (0, Role.LEADER)
    assert await start(group, 1) == 1
    assert [node.term for node in group.nodes.values()] == [1, 1, 1]
    assert (group.nodes[2].role, group.nodes[3].leader) == (Role.LEADER, 2)
