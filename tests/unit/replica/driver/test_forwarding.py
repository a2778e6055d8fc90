"""A request that is not repeatable takes effect at most once. test_leases.py covers the repeatable ones."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from raftkv import errors
from raftkv.replica.driver.forwarding import Forwarder
from raftkv.transport.peer.client import NoAnswer
from tests.support.replica.conditions import poll_until


@pytest.mark.parametrize(
    ("unknown", "raised"), [(NoAnswer("reset"), errors.TimeoutDueToConnectionLost), (errors.Timeout, errors.Timeout)]
)
@pytest.mark.loop("virtual")
async def test_it_is_repeated_only_after_not_leader(unknown: Exception, raised: type[Exception]) -> None:
    there = AsyncMock(side_effect=[errors.NotLeader, unknown, "repeated"])
    with pytest.raises(raised):
        await Forwarder(Mock(id=1, leader=2), poll_until, 5.0).at_leader(pytest.fail, there, repeatable=False)
    assert there.await_count == 2


@pytest.mark.loop("virtual")
async def test_it_waits_for_a_leader_and_stays_with_it() -> None:
    node = Mock(id=1, leader=0)
    forwarder = Forwarder(node, poll_until, 5.0)
    call = asyncio.create_task(
        forwarder.at_leader(pytest.fail, lambda leader, _: asyncio.sleep(2, leader), repeatable=False)
    )
    for leader in (2, 3):
        await asyncio.sleep(1)
        node.leader = leader
        forwarder.redirect()
    assert await call == 2
