"""Waiting for a condition on the replica's memory."""

import asyncio

from raftkv.replica.runtime.conditions import Conditions


async def settle() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


async def test_the_ready_loop_wakes_eager_waiters_and_only_the_tick_wakes_lazy_ones() -> None:
    conditions, items = Conditions(), []
    eager, lazy = (asyncio.create_task(conditions.until(lambda: items, lazy=one)) for one in (False, True))
    await settle()
    items.append(1)
    conditions.check()
    await settle()
    assert eager.result()
    assert not lazy.done()
    conditions.tick()
    await settle()
    assert lazy.result()


async def test_a_condition_that_no_longer_holds_when_the_task_resumes_is_awaited_again() -> None:
    conditions, items = Conditions(), []
    waiter = asyncio.create_task(conditions.until(lambda: items))
    await settle()
    items.append(1)
    conditions.check()
    items.clear()
    await settle()
    assert not waiter.done()


async def test_a_condition_is_not_tested_after_its_time_limit_or_cancellation() -> None:
    conditions, tests = Conditions(), []
    cancelled = asyncio.create_task(conditions.until(lambda: tests.append(1)))
    assert not await conditions.until(lambda: tests.append(1), 0.001)
    cancelled.cancel()
    await settle()
    tests.clear()
    conditions.tick()
    assert not tests
