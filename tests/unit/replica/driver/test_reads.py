"""Rounds of linearizable reads on a follower whose leader responds slowly.

Guarantees: read-latency.
"""

import asyncio
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.load.policy import CONFIRM_COST, CONFIRMED_READS
from raftkv.raft import Heartbeat, ReadIndex, ReadState
from raftkv.replica.driver import reads
from tests.support.replica.follower import Follower
from tests.support.replica.members import member_of_three


async def test_a_late_response_confirms_its_own_round_but_not_the_next(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reads, "RETRY_SECONDS", 0)
    replica = member_of_three(tmp_path, [], lambda work, done: None)
    replica.node.step(Heartbeat(sender=2, to=1, term=1, commit=0, context=b""))
    rounds = replica.components.reads
    first = rounds.wait()
    rounds.start_round()
    rounds.tick()
    original, repeated = (sent for sent in replica.node.ready().messages if isinstance(sent, ReadIndex))
    second = rounds.wait()
    rounds.confirmed([ReadState(original.context, 0)], 0)
    assert first.done()
    rounds.start_round()
    rounds.confirmed([ReadState(repeated.context, 0)], 0)
    assert not second.done()


async def distant_follower() -> Follower:
    """Return a follower whose rounds have been long enough to overlap."""
    one = Follower()
    for _ in range(reads.LONG_ROUNDS):
        one.reads.wait()
        (context,) = one.start_round()
        await asyncio.sleep(2 * reads.LONG_ROUND_SECONDS)
        one.reads.confirmed([ReadState(context, 0)], 0)
    return one


async def read(one: Follower) -> tuple[asyncio.Future[None], list[bytes]]:
    """Start a read when the next round is due. Return it with the requests that it causes."""
    await asyncio.sleep(2 * reads.SPACING_SECONDS)
    return one.reads.wait(), one.start_round()


@pytest.mark.loop("virtual")
async def test_a_response_confirms_its_round_and_earlier_ones_but_no_later_one() -> None:
    one = await distant_follower()
    (first, _), (second, (context,)), (third, _) = [await read(one) for _ in range(3)]
    one.reads.confirmed([ReadState(bytes(8) + context[8:], 0)], 0)
    assert not first.done(), "a response to an earlier process has confirmed a read"
    one.reads.confirmed([ReadState(context, 0)] * 2, 0)
    assert [first.done(), second.done(), third.done()] == [True, True, False]


@pytest.mark.loop("virtual")
async def test_rounds_in_flight_are_limited_and_further_reads_share_the_next_one() -> None:
    one = await distant_follower()
    started = [await read(one) for _ in range(reads.MAX_ROUNDS + 2)]
    assert [len(sent) for _, sent in started] == [1] * reads.MAX_ROUNDS + [0, 0]
    one.reads.confirmed([ReadState(started[-3][1][0], 0)], 0)
    assert [future.done() for future, _ in started[-3:]] == [True, False, False]
    (context,) = one.start_round()
    one.reads.confirmed([ReadState(context, 0)], 0)
    assert all(future.done() for future, _ in started)


@pytest.mark.loop("virtual")
async def test_a_read_that_is_too_early_for_a_round_wakes_the_ready_loop_later() -> None:
    one = await distant_follower()
    sent: list[bytes] = []
    one.wakeup.subscribe(lambda: sent.extend(one.start_round()))
    await read(one)
    one.reads.wait()
    assert one.start_round() == []
    await asyncio.sleep(2 * reads.SPACING_SECONDS)
    assert len(sent) == 1


@pytest.mark.loop("virtual")
async def test_one_short_round_ends_the_overlap() -> None:
    one = await distant_follower()
    _, (context,) = await read(one)
    one.reads.confirmed([ReadState(context, 0)], 0)
    assert [len((await read(one))[1]) for _ in range(2)] == [1, 0]


@pytest.mark.loop("virtual")
async def test_reads_share_a_round_and_wait_until_its_index_is_applied() -> None:
    one = Follower()
    first, second = one.reads.wait(), one.reads.wait()
    (context,) = one.start_round()
    late = one.reads.wait()
    one.reads.confirmed([ReadState(context, 3)], 2)
    assert not first.done()
    one.reads.applied(3)
    assert (first.done(), second.done(), late.done()) == (True, True, False)
    one.start_round()
    one.reads.confirmed([ReadState(context, 3)], 3)
    assert not late.done(), "the response belongs to a round that started before this read"


@pytest.mark.loop("virtual")
async def test_a_backlog_of_reads_completes_over_several_iterations() -> None:
    one, share = Follower(), CONFIRMED_READS.cost // CONFIRM_COST
    backlog = [one.reads.wait() for _ in range(3 * share)]
    one.reads.confirmed([ReadState(*one.start_round(), 3)], 2)
    late = one.reads.wait()
    one.reads.confirmed([ReadState(*one.start_round(), 4)], 2)
    one.reads.applied(3)
    for iterations in (1, 2, 3):
        assert sum(future.done() for future in backlog) == iterations * share
        await asyncio.sleep(0)
    assert not late.done()


@pytest.mark.loop("virtual")
async def test_a_backlog_of_confirmed_reads_fails_when_the_member_stops() -> None:
    one, share = Follower(), CONFIRMED_READS.cost // CONFIRM_COST
    *_, last = [one.reads.wait() for _ in range(share + 1)]
    one.reads.confirmed([ReadState(*one.start_round(), 3)], 3)
    one.reads.fail_all(errors.Stopped())
    await asyncio.sleep(0)
    assert isinstance(last.exception(), errors.Stopped)
