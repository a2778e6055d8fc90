"""The ticker: periodic work, and the timeouts of proposals."""

import asyncio
import random

import pytest

from raftkv import errors
from raftkv.replica.driver.stalled_leader import StalledLeaderPolicy
from raftkv.replica.driver.ticker import Ticker
from tests.support.replica.follower import (
    PUT,
    Follower,
)


class Counter:
    """A component that counts its ticks."""

    ticks = 0

    def tick(self) -> None:
        self.ticks += 1


@pytest.mark.loop("virtual")
async def test_ticks_reach_the_components_and_end_late_proposals_until_they_are_cancelled() -> None:
    one, component = Follower(), Counter()
    ticker = Ticker(
        one.node,
        one.disk,
        [component],
        stalled_leader=StalledLeaderPolicy(one.node),
        tick_seconds=2.0,
        rng=random.Random(1),
        proposals=one.proposals,
        timeout_error=errors.Timeout,
        update_addresses=lambda: None,
        fail_stop=one.fail_stop,
        wakeup=one.wakeup,
    )
    call = one.proposals.add(one.proposals.prepare("put", PUT.SerializeToString()))
    ticker.start()
    await asyncio.sleep(5)
    assert (component.ticks, call.done()) == (2, False)
    await asyncio.sleep(2)
    assert isinstance(call.exception(), errors.Timeout)
    ticker.cancel()
    await asyncio.sleep(10)
    assert component.ticks == 3
