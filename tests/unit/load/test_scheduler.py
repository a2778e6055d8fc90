"""What each group of the scheduler gets of an iteration."""

import asyncio
from collections import Counter
from unittest.mock import patch

import pytest

from raftkv.load import policy
from raftkv.load.scheduler import Group, Scheduler

STEP_COST = 100


async def spent_in_a_flood(*groups: Group) -> list[int]:
    """Keep the groups busy, and return what each spends in one iteration once the shares have settled."""
    spent = Counter[Group]()

    def flood(group: Group) -> int:
        spent[group] += STEP_COST
        group.defer(lambda: flood(group))
        return STEP_COST

    for group in groups:
        flood(group)
    for _ in range(5):
        spent.clear()
        await asyncio.sleep(0)
    for group in groups:
        group.waiting.clear()
    return [spent[group] for group in groups]


async def test_a_request_to_an_idle_member_runs_at_once_and_needs_no_callback() -> None:
    scheduler = Scheduler()
    with patch("asyncio.get_running_loop", side_effect=AssertionError):
        scheduler.input.run(lambda: policy.REQUEST_COST)
    assert scheduler.input.spent == policy.REQUEST_COST


async def test_the_scheduler_stops_after_a_flood() -> None:
    scheduler = Scheduler()
    await spent_in_a_flood(*scheduler._groups)
    await asyncio.sleep(0)
    assert not scheduler._scheduled
    assert all(group.has_room() for group in scheduler._groups)


async def test_new_data_and_bursts_each_get_one_share_in_long_iterations() -> None:
    scheduler = Scheduler()
    *spent, _ = await spent_in_a_flood(scheduler.input, scheduler.bursts, scheduler.json_events)
    assert spent == [policy.INPUT.cost, policy.BURSTS.cost]


async def test_the_largest_groups_are_cut_to_fit_the_slice() -> None:
    scheduler = Scheduler()
    small, *large = await spent_in_a_flood(scheduler.input, scheduler.watch_bytes, scheduler.json_events)
    assert small == policy.INPUT.cost
    assert large == [(policy.SLICE_COST - small) // 2] * 2


async def test_all_groups_together_fit_the_slice_and_none_starves() -> None:
    groups = [group for group in Scheduler()._groups if not group.share.pauses]
    spent = await spent_in_a_flood(*groups)
    assert sum(spent) == pytest.approx(policy.SLICE_COST, abs=len(groups) * STEP_COST)
    for group, cost in zip(groups, spent, strict=True):
        assert cost >= min(group.share.cost, policy.SLICE_COST // len(groups))


async def test_only_other_work_keeps_the_shares_of_new_clients_large() -> None:
    scheduler = Scheduler()
    groups = scheduler.handshakes, scheduler.streams, scheduler.urgent_streams
    *spent, _ = await spent_in_a_flood(*groups, scheduler.watch_bytes)
    assert all(cost >= 2 * group.share.cost for group, cost in zip(groups, spent, strict=True))
    assert await spent_in_a_flood(*groups) == [group.share.cost for group in groups]


async def test_a_few_calls_do_not_end_after_a_long_list_of_others() -> None:
    scheduler, ended = Scheduler(), list[int]()
    scheduler.end_calls(range(10_000), ended.append)
    scheduler.end_calls([-1, -2], ended.append)
    assert ended[-1] == -1
    for _ in range(60):
        await asyncio.sleep(0)
    assert ended.index(-2) < 3 * policy.ENDINGS.cost // policy.END_COST
    assert sorted(ended) == list(range(-2, 10_000))


async def test_a_failing_step_does_not_strand_the_others() -> None:
    scheduler, errors = Scheduler(), []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context["exception"]))
    scheduler.input.defer(lambda: 1 // 0)
    await scheduler.input.admit(1)
    assert len(errors) == 1


async def test_no_overload_cuts_the_share_of_confirmed_reads() -> None:
    scheduler = Scheduler()
    groups = scheduler._groups
    spent = await spent_in_a_flood(*groups)
    assert spent[groups.index(scheduler.confirmed_reads)] == policy.CONFIRMED_READS.cost


async def test_cancelled_calls_do_not_use_up_a_share() -> None:
    group = Scheduler().signatures
    calls = [asyncio.create_task(group.admit(group.share.cost)) for _ in range(100)]
    await asyncio.sleep(0)
    for call in calls[:-1]:
        call.cancel()
    for _ in range(3):
        await asyncio.sleep(0)
    assert calls[-1].done()


async def test_shared_ranges_keep_pace_with_puts() -> None:
    scheduler, share = Scheduler(), policy.SHARED_RANGES
    scheduler.shared_ranges.defer(lambda: 1)
    assert scheduler.shared_ranges.renew() == share.cost
    scheduler.applied(1000)
    assert scheduler.shared_ranges.renew() == share.growth * share.cost > share.cost
