"""Waiting for a leader."""

import asyncio

import pytest

from raftkv import errors
from raftkv.replica.driver.leadership import DOUBT_TICKS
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


@pytest.mark.loop("virtual")
async def test_a_silent_leader_is_in_doubt_until_its_next_heartbeat() -> None:
    one = Follower()
    leadership = one.leadership

    async def tick() -> None:
        one.node.tick()
        leadership.tick()
        await settle()

    one.node.step(HEARTBEAT)
    leadership.changed(2)
    for _ in range(DOUBT_TICKS):
        assert not leadership.in_doubt
        await tick()
    await leadership.wait()
    waiting = asyncio.create_task(leadership.wait_for_quorum())
    await settle()
    await tick()
    assert not waiting.done()
    one.node.step(HEARTBEAT)
    await tick()
    assert waiting.done()
