"""The ticker: periodic work, and the timeouts of proposals."""

import asyncio
import random

import pytest

from raftkv import errors
from raftkv.raft import Heartbeat
from raftkv.replica.driver.stalled_leader import StalledLeaderPolicy
from raftkv.replica.driver.ticker import Ticker
from tests.support.replica.follower import (
    PUT,
    Follower,
)

TICK_SECONDS = 2.0


class Counter:
    """A component that counts its ticks."""

    ticks = 0

    def tick(self) -> None:
        self.ticks += 1


def ticker_of(one: Follower, component: Counter) -> Ticker:
    return Ticker(
        one.node,
        one.disk,
        [component],
        stalled_leader=StalledLeaderPolicy(one.node),
        tick_seconds=TICK_SECONDS,
        rng=random.Random(1),
        proposals=one.proposals,
        timeout_error=errors.Timeout,
        update_addresses=lambda: None,
        fail_stop=one.fail_stop,
        wakeup=one.wakeup,
    )


@pytest.mark.loop("virtual")
async def test_ticks_reach_the_components_and_end_late_proposals_until_they_are_cancelled() -> None:
    one, component = Follower(), Counter()
    ticker = ticker_of(one, component)
    call = one.proposals.add(one.proposals.prepare("put", PUT.SerializeToString()))
    ticker.start()
    await asyncio.sleep(5)
    assert (component.ticks, call.done()) == (2, False)
    await asyncio.sleep(2)
    assert isinstance(call.exception(), errors.Timeout)
    ticker.cancel()
    await asyncio.sleep(10)
    assert component.ticks == 3


@pytest.mark.loop("virtual")
async def test_a_postponed_election_does_not_shorten_the_next_timeout() -> None:
    one, component = Follower(), Counter()
    node, ticker = one.node, ticker_of(one, component)
    heartbeat = Heartbeat(node.leader, node.id, node.term, 0, b"")
    ticker.start()
    while not node.times_out_next:
        await asyncio.sleep(0.01)
    node.step(heartbeat)
    delayed = component.ticks + 1
    while component.ticks < delayed:
        await asyncio.sleep(0.01)
    await asyncio.sleep(0.99 * TICK_SECONDS)
    ticker.cancel()
    assert component.ticks == delayed
