"""Which call gets memory on a full member, which one waits, and which one is refused."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from unittest.mock import Mock

import pytest

from raftkv.load.accounts import Account, Trust
from raftkv.load.allocations import Allocation, ResponseAllocation
from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import EVICT_SECONDS, STREAM_BYTES, WAIT_SECONDS, Limits, Priority
from raftkv.load.waiting import queue_of
from raftkv.protocol.overload import Overloaded
from raftkv.protocol.status import StatusError
from tests.support.budgets import unlimited_account

pytestmark = pytest.mark.loop("virtual")

RESERVE = 2 << 20
BUDGET = 6 * RESERVE


def full_memory() -> MemoryBudget:
    memory = MemoryBudget(Limits(BUDGET, RESERVE))
    memory.reserve(BUDGET)
    return memory


def take_all(account: Account, priority: Priority) -> list[Allocation]:
    allocations = []
    while (allocation := Allocation(account, priority)).try_resize(STREAM_BYTES):
        allocations.append(allocation)
    return allocations


async def call(account: Account, priority: Priority, seconds: float = 0) -> None:
    allocation = Allocation(account, priority)
    try:
        await allocation.acquire(STREAM_BYTES)
        await allocation.receive(STREAM_BYTES + 100, 100)
        await asyncio.sleep(seconds)
    finally:
        allocation.release()


@contextlib.asynccontextmanager
async def flood(priority: Priority) -> AsyncIterator[Account]:
    """Keep a part of the reserve and its queue full, and yield one of the flooding connections."""
    memory = full_memory()

    async def repeat(account: Account) -> None:
        while True:
            try:
                await call(account, priority, 0.7)
            except Overloaded:
                await asyncio.sleep(0.1)

    accounts = [Account(memory) for _ in range(10)]
    tasks = [asyncio.create_task(repeat(account)) for account in 10 * accounts]
    try:
        await asyncio.sleep(1)
        assert memory.refused_calls
        yield accounts[0]
        assert queue_of(memory, priority).size_bytes <= RESERVE // 4
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
    assert (len(queue_of(memory, priority)), memory.loans.holder_bytes, memory.used_bytes) == (0, {}, BUDGET)


@pytest.mark.parametrize("priority", [Priority.SMALL, Priority.URGENT])
async def test_a_quiet_connection_gets_its_turn_in_a_flood(priority: Priority) -> None:
    async with flood(priority) as flooding:
        account = Account(flooding.memory)
        for calls in (1, 2, 1, 2, 1):
            await asyncio.wait_for(asyncio.gather(*(call(account, priority) for _ in range(calls))), 1)
            await asyncio.sleep(0.33)


@pytest.mark.parametrize(("others", "own"), [(Priority.SMALL, Priority.URGENT), (Priority.URGENT, Priority.SMALL)])
async def test_a_flood_delays_no_call_of_another_priority(others: Priority, own: Priority) -> None:
    async with flood(others) as flooding:
        allocation = Allocation(flooding, own)
        assert allocation.try_resize(STREAM_BYTES)
        allocation.release()


async def test_connections_take_turns() -> None:
    memory = full_memory()
    first, second = Account(memory), Account(memory)
    calls = [asyncio.create_task(Allocation(account).acquire(100)) for account in (first, first, first, second, second)]
    order: list[int] = []
    for _ in calls:
        await asyncio.sleep(0.1)
        memory.release(100)
        await asyncio.sleep(0.1)
        order += [number for number, one in enumerate(calls) if one.done() and number not in order]
    assert order == [0, 3, 1, 4, 2]


async def test_a_connection_at_its_cap_waits_without_evictions_and_can_still_renew() -> None:
    memory = MemoryBudget(Limits(BUDGET, RESERVE))
    memory.on_shortage = Mock()
    account = Account(memory)
    take_all(account, Priority.BULK)
    assert account.total_bytes == BUDGET // 2
    for priority in (Priority.LOCK, Priority.PAGE, Priority.SMALL, Priority.URGENT):
        assert take_all(account, priority)
    assert account.total_bytes == BUDGET // 2 + RESERVE
    with pytest.raises(Overloaded):
        await call(account, Priority.SMALL)
    memory.on_shortage.assert_not_called()


async def test_a_request_above_the_cap_is_refused_without_waiting() -> None:
    with pytest.raises(Overloaded):
        await asyncio.wait_for(Allocation(Account(full_memory())).acquire(BUDGET // 2 + 1), EVICT_SECONDS)


async def test_a_connection_borrows_half_of_a_part_and_a_bulk_call_nothing() -> None:
    """Guarantees: bounded-clients."""
    memory = full_memory()
    assert not take_all(Account(memory), Priority.BULK)
    assert not Allocation(Account(memory), Priority.URGENT).try_resize(100_000)
    assert [len(take_all(Account(memory), Priority.SMALL)) for _ in range(3)] == [12, 12, 0]
    assert Allocation(Account(memory, Trust.MEMBER)).try_resize(BUDGET)


async def test_the_loans_of_a_crowding_connection_leave_the_budget_to_others() -> None:
    memory = MemoryBudget(Limits(BUDGET, RESERVE))
    greedy = Account(memory)
    ResponseAllocation(greedy).resize(BUDGET // 2)
    for _ in range(3):
        take_all(greedy, Priority.SMALL)
        await call(Account(memory), Priority.SMALL)
    assert memory.free_bytes == BUDGET // 8


async def test_streams_leave_the_reserve_when_the_shortage_ends() -> None:
    memory = full_memory()
    streams = take_all(Account(memory), Priority.URGENT)
    memory.release(BUDGET)
    await call(Account(memory), Priority.SMALL)
    assert (memory.loans.total_bytes, memory.used_bytes) == (0, RESERVE // 8)
    for stream in streams:
        stream.release()
    assert memory.free_bytes == BUDGET


async def test_small_pages_do_not_overtake_a_large_one() -> None:
    memory, served = full_memory(), Mock()
    first, large, later = (ResponseAllocation(Account(memory)) for _ in range(3))
    assert first.reserve(100, Mock())
    assert not large.reserve(RESERVE // 2, served)
    await asyncio.sleep(0.1)
    assert not later.reserve(100, Mock())
    first.release()
    await asyncio.sleep(0.1)
    served.assert_called_once_with(None)
    assert not later.bytes


async def test_a_wait_starts_the_evictor_and_ends_in_a_refusal() -> None:
    memory, evict = full_memory(), Mock()
    memory.on_shortage = evict
    waiting = asyncio.create_task(Account(memory).wait_until(memory.has_room, 5, "calls wait"))
    await asyncio.sleep(EVICT_SECONDS / 2)
    evict.assert_not_called()
    await asyncio.sleep(EVICT_SECONDS)
    evict.assert_called_once_with(5)
    with pytest.raises(Overloaded, match="calls wait"):
        await asyncio.wait_for(waiting, WAIT_SECONDS - EVICT_SECONDS)


async def test_only_a_response_without_a_reservation_is_refused_at_the_ceiling() -> None:
    memory = full_memory()
    read, written, cached = (ResponseAllocation(Account(memory)) for _ in range(3))
    assert read.reserve(90_000, Mock())
    memory.reserve(RESERVE)
    read.cover(100_000)
    written.cover(100_000, required=True)
    with pytest.raises(StatusError):
        cached.cover(100_000)
    memory.release(BUDGET + RESERVE)
    cached.cover(10 * BUDGET)


async def test_a_shared_body_counts_once_until_its_last_user_has_left() -> None:
    account = unlimited_account()
    body, *calls = (ResponseAllocation(account) for _ in range(3))
    body.share(1000)
    for one in calls:
        one.join(body)
    assert account.response_bytes == 2000
    for one in (body, *calls):
        assert account.memory.used_bytes == 1000
        one.release()
    assert (account.memory.used_bytes, account.response_bytes) == (0, 0)


async def test_open_calls_cannot_all_receive_data_beyond_the_ceiling() -> None:
    memory = MemoryBudget(Limits(BUDGET, RESERVE))
    quiet, *allocations = take_all(Account(memory), Priority.SMALL)
    for allocation in (quiet, *allocations):
        allocation.set_lasting(True)
    receiving = asyncio.gather(
        *(one.receive(STREAM_BYTES + 60_000, 60_000) for one in allocations), return_exceptions=True
    )
    await asyncio.sleep(0.1)
    assert memory.used_bytes < BUDGET + RESERVE + 60_000
    await asyncio.wait_for(quiet.receive(STREAM_BYTES + 100, 100), 0.001)
    await receiving


async def test_a_cancelled_call_gets_no_memory_before_its_task_runs() -> None:
    memory = full_memory()
    allocation = Allocation(Account(memory))
    reader = asyncio.create_task(allocation.acquire(100))
    await asyncio.sleep(0.1)
    reader.cancel()
    allocation.release()
    memory.release(BUDGET)
    queue_of(memory, Priority.BULK)._take_turns()
    await asyncio.wait([reader])
    assert not memory.used_bytes


async def test_one_release_does_not_wake_thousands_of_tasks() -> None:
    memory = full_memory()

    async def create_watcher() -> None:
        await Account(memory).wait_until(memory.has_room, 1, "watchers exist")
        memory.reserve(1)

    tasks = [asyncio.create_task(create_watcher()) for _ in range(2000)]
    await asyncio.sleep(0.5)
    memory.release(BUDGET)
    await tasks[0]
    assert sum(task.done() for task in tasks) <= 200
    await asyncio.wait_for(asyncio.gather(*tasks), 0.5)


async def test_a_long_queue_of_pages_does_not_leave_the_reserve_unused() -> None:
    memory, loop = full_memory(), asyncio.get_running_loop()

    def request_page() -> None:
        allocation = ResponseAllocation(Account(memory))

        def send(_: object) -> None:
            loop.call_soon(allocation.release)

        if allocation.reserve(RESERVE // 20, send):
            send(None)

    for _ in range(2000):
        request_page()
    await asyncio.sleep(2)
    assert not queue_of(memory, Priority.PAGE)
