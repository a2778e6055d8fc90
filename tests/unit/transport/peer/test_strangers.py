"""The streams of founders, which are opened before their members know their history.

Guarantees: one-history.
"""

import pytest

from tests.support.waiting import until
from tests.unit.transport.peer.hosts import connect, heartbeat, hosts


@pytest.mark.deadline(90)
async def test_founders_that_learn_the_same_history_keep_their_streams() -> None:
    async with hosts(1, 2) as (a, b):
        for learner in (a, b):
            await connect(a, b)
            await connect(b, a)
            learner.history = "founded-1"
        await connect(a, b)
        await connect(b, a)
        assert (a.admitted, b.admitted) == ([2, 2], [1, 1])


@pytest.mark.parametrize("idle", [False, True])
@pytest.mark.deadline(90)
async def test_both_streams_end_if_the_histories_turn_out_to_differ(idle: bool) -> None:
    async with hosts(1, 2) as (a, b):
        await connect(b, a)
        a.history = "founded-1"
        await connect(a, b)
        b.history = "founded-2"
        if idle:
            b.send()
        else:
            a.send(heartbeat(1, 2))
            await until(lambda: a.transport.authenticator.strangers())
            b.send(heartbeat(2, 1))
        await until(lambda: not (a.transport.is_connected(2) or b.transport.is_connected(1)))
        await until(lambda: min(one.transport.authenticator.refused_strangers for one in (a, b)) > 2)
        assert a.received == b.received == []
        assert (a.admitted, b.admitted) == ([2, 2], [1, 1])


@pytest.mark.deadline(90)
async def test_each_new_claim_of_a_restored_member_is_checked() -> None:
    async with hosts(1, 2) as (a, b):
        for a.history, b.history in (("restored-0--2?",) * 2, ("restored-0-a-2?", "restored-0--2?")):
            await connect(a, b)
            await connect(b, a)
        b.history = "restored-0-b-2?"
        a.received.clear()
        b.send(heartbeat(2, 1))
        await until(lambda: a.transport.authenticator.strangers())
        assert a.received == []
