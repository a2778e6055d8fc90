"""Waiting for a leader."""

import asyncio

import pytest

from raftkv import errors
from tests.support.replica.alone import settle
from tests.support.replica.follower import (
    HEARTBEAT,
    Follower,
)


@pytest.mark.parametrize(("had_leader", "error"), [(False, errors.Timeout), (True, errors.NoLeader)])
@pytest.mark.loop("virtual")
async def test_only_unlimited_waits_outlast_three_leaderless_elections(had_leader: bool, error: type) -> None:
    one = Follower()
    leadership = one.leadership
    if had_leader:
        leadership.changed(2)
        leadership.changed(0)
    unlimited, limited = (asyncio.create_task(leadership.wait(indefinitely=flag)) for flag in (True, False))
    for _ in range(30):
        await settle()
        assert not limited.done()
        leadership.tick()
    await settle()
    assert (type(limited.exception()), unlimited.done()) == (error, False)
    one.node.step(HEARTBEAT)
    leadership.changed(2)
    await unlimited
