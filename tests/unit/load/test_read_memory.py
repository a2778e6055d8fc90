"""Reads reserve the memory of their responses, and wait for it."""

import asyncio
from collections.abc import Callable
from functools import partial
from unittest.mock import Mock

import pytest

from raftkv import errors
from raftkv.load.accounts import Account
from raftkv.load.allocations import ResponseAllocation
from raftkv.load.memory import MEASURED_BYTES, MemoryBudget
from raftkv.load.policy import EVICT_SECONDS, WAIT_SECONDS, Limits
from raftkv.load.tasks import LARGE, Task, reserve, reserved_bytes
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.chunked import ChunkedMessage
from raftkv.protocol.overload import Overloaded
from raftkv.protocol.status import Code, StatusError
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from tests.support.budgets import read_scheduler
from tests.support.builders.store_steps import apply_put

pytestmark = pytest.mark.loop("virtual")

UNIT = MEASURED_BYTES


class SmallBudget:
    """The budget has seven units and a reserve of one, and one response may have six."""

    def __init__(self, fits: Callable[[int], bool] = lambda size: True) -> None:
        self.memory = MemoryBudget(Limits(7 * UNIT, UNIT, limited=True), fits=fits)
        self.scheduler = read_scheduler(10, memory=self.memory)
        self.most = 0

    def read(self, *units: float, account: Account | None = None) -> asyncio.Future[None]:
        return self.run(partial(self._task, units), account)

    def run(self, begin: Callable[[], Task[None]], account: Account | None) -> asyncio.Future[None]:
        """Run a read for a client that reads the response at once."""
        allocation = ResponseAllocation(account or Account(self.memory))
        future = self.scheduler.run(begin, allocation)
        allocation.release()
        return future

    def slow_client(self) -> tuple[Account, Callable[[], None]]:
        """Return a connection with six units of responses and its share of pages, and a function that reads them."""
        account = Account(self.memory)
        allocations = {ResponseAllocation(account): 6 * UNIT, ResponseAllocation(account): UNIT // 4}
        assert all(allocation.reserve(size, Mock()) for allocation, size in allocations.items())

        def read_all() -> None:
            while allocations:
                allocations.popitem()[0].release()

        return account, read_all

    def respond_to_write(self, *units: float) -> asyncio.Future[None]:
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.scheduler.start(partial(self._task, units), future, Account(self.memory), required=True)
        return future

    def _task(self, units: tuple[float, ...]) -> Task[None]:
        for some in units:
            yield reserve(int(some * UNIT))
            self.most = max(self.most, self.memory.used_bytes // UNIT)
            yield from [10] * 5


def large(units: float = 0.25) -> Task[None]:
    yield LARGE
    yield reserve(int(units * UNIT))
    yield from [10] * 5


async def test_reads_take_turns_and_leave_room_for_requests() -> None:
    world = SmallBudget()
    await asyncio.gather(*[world.read(2) for _ in range(20)])
    assert (world.most, world.memory.used_bytes, world.scheduler.memory.refused_calls) == (6, 0, 0)


async def test_a_read_that_waits_for_its_own_connection_delays_no_other() -> None:
    world = SmallBudget()
    slow, read_all = world.slow_client()
    page, large = world.read(0.25, account=slow), world.read(0.75, account=slow)
    await world.read(1)
    await asyncio.sleep(WAIT_SECONDS - 1)
    assert not page.done()
    with pytest.raises(Overloaded):
        await large
    await page
    read_all()
    assert slow.response_bytes == 0


async def test_a_read_that_waits_for_its_own_connection_neither_causes_nor_prevents_an_eviction() -> None:
    world = SmallBudget()
    slow, read_all = world.slow_client()
    world.memory.on_shortage = lambda _: read_all()
    page = world.read(0.25, account=slow)
    await asyncio.sleep(2 * EVICT_SECONDS)
    assert slow.response_bytes
    await world.read(3)
    await page


async def test_a_connection_that_waits_for_its_cap_leaves_a_place_for_large_reads() -> None:
    world = SmallBudget()
    slow, read_all = world.slow_client()
    pages = [world.run(large, slow) for _ in range(5)]
    async with asyncio.timeout(1):
        await asyncio.gather(*[world.scheduler.run(large, Account(world.memory)) for _ in range(5)])
        assert not any(page.done() for page in pages)
        read_all()
        await asyncio.gather(*pages)


async def test_a_large_page_passes_a_list_of_its_connection_that_waits() -> None:
    world = SmallBudget()
    account = Account(world.memory)
    world.memory.reserve(4 * UNIT)
    account.response_bytes = UNIT
    waiting = world.run(partial(large, 5), account)
    await world.run(large, account)
    assert not waiting.done()
    waiting.cancel()


async def test_large_reads_without_a_connection_get_a_turn_each() -> None:
    world = SmallBudget()
    accounts = [Account(world.memory) for _ in range(10)]
    others = [world.run(large, account) for account in 10 * accounts]
    await asyncio.gather(*[world.scheduler.run(large, Account(world.memory)) for _ in range(10)])
    assert sum(other.done() for other in others) < 30
    await asyncio.gather(*others)


async def test_a_finished_response_keeps_its_memory_until_its_call_releases_it() -> None:
    world = SmallBudget()
    allocation = ResponseAllocation(Account(world.memory))
    await world.scheduler.run(partial(large, 6), allocation)
    second = world.read(6)
    await asyncio.sleep(1)
    assert world.scheduler.waiting_for_memory == 1
    allocation.release()
    await second


async def test_a_small_read_passes_one_that_waits_until_it_is_refused() -> None:
    world, clock = SmallBudget(), asyncio.get_running_loop().time
    world.memory.used_bytes, started = 4 * UNIT, clock()
    large = world.read(6)
    await world.read(1)
    with pytest.raises(Overloaded):
        await large
    assert clock() - started == pytest.approx(WAIT_SECONDS, abs=0.2)
    assert world.memory.used_bytes == 4 * UNIT


async def test_a_release_wakes_a_waiting_read() -> None:
    world = SmallBudget()
    world.memory.reserve(4 * UNIT)
    read = world.read(6)
    await asyncio.sleep(EVICT_SECONDS / 2)
    world.memory.release(3 * UNIT)
    await asyncio.wait_for(read, EVICT_SECONDS / 10)


async def test_pages_take_turns_in_the_reserve() -> None:
    world = SmallBudget(lambda size: False)
    world.memory.reserve(7 * UNIT)
    await asyncio.gather(*[world.read(0.5) for _ in range(10)])
    assert world.most == 7


async def test_the_largest_page_fits_beside_calls_that_stay_in_the_reserve() -> None:
    world = SmallBudget()
    world.memory.reserve(7 * UNIT + UNIT // 4)
    await asyncio.gather(world.read(0.5), world.read(0.25, 0.25))


async def test_a_read_evicts_others_only_after_it_has_waited() -> None:
    world = SmallBudget()
    world.memory.reserve(8 * UNIT)
    world.memory.on_shortage = world.memory.release
    read = world.read(2)
    await asyncio.sleep(EVICT_SECONDS / 2)
    assert world.memory.used_bytes == 8 * UNIT
    await read


async def test_a_response_that_can_never_fit_fails_at_once() -> None:
    world = SmallBudget()
    with pytest.raises(StatusError, match="in pages") as caught:
        await world.read(4, 3)
    assert (caught.value.code, world.memory.used_bytes) == (Code.RESOURCE_EXHAUSTED, 0)


async def test_two_reads_do_not_wait_for_each_other() -> None:
    world = SmallBudget()
    outcomes = await asyncio.wait_for(asyncio.gather(world.read(3, 3), world.read(3, 3), return_exceptions=True), 1)
    assert [outcome and outcome.code for outcome in outcomes] == [None, Code.UNAVAILABLE]


async def test_responses_to_writes_neither_fail_nor_wait_for_each_other() -> None:
    world = SmallBudget()
    await asyncio.wait_for(asyncio.gather(*[world.respond_to_write(3, 3) for _ in range(2)]), 1)
    await world.respond_to_write(4, 3)
    assert (world.memory.used_bytes, world.scheduler.memory.refused_calls) == (0, 0)


async def test_overdue_responses_to_writes_exceed_the_limit_one_at_a_time() -> None:
    world = SmallBudget(lambda size: False)
    world.memory.used_bytes = 4 * UNIT
    responses = asyncio.gather(*[world.respond_to_write(6) for _ in range(5)])
    await asyncio.sleep(WAIT_SECONDS - 1)
    assert world.most == 0
    await responses
    assert (world.most, world.memory.used_bytes) == (10, 4 * UNIT)


async def test_a_read_waits_for_the_measured_memory() -> None:
    spare = UNIT
    world = SmallBudget(lambda size: size <= spare)
    read = world.read(2)
    await asyncio.sleep(1)
    assert not read.done()
    spare = 2 * UNIT
    await read


async def test_a_cancellation_and_a_stop_end_the_wait() -> None:
    world = SmallBudget(lambda size: size <= 2 * UNIT)
    cancelled, stopped = world.read(1, 5), world.read(5)
    await asyncio.sleep(1)
    cancelled.cancel()
    await asyncio.sleep(0.1)
    assert (world.memory.used_bytes, world.scheduler.waiting_for_memory) == (0, 1)
    world.scheduler.fail_all(errors.Stopped)
    await asyncio.sleep(2 * WAIT_SECONDS)
    assert isinstance(stopped.exception(), errors.Stopped)


@pytest.mark.parametrize("fields", [{}, {"keys_only": True}, {"sort_target": "VALUE", "sort_order": "DESCEND"}])
def test_a_range_reserves_its_memory_before_it_fills_its_response(fields: dict[str, str]) -> None:
    store, response, reserved = Store(Backend()), ChunkedMessage(), 0
    for number in range(600):
        apply_put(store, pb.PutRequest(key=b"k%0200d" % number, value=bytes(500)))
    for step in store.read_range(pb.RangeRequest(key=b"k", range_end=b"l", **fields), response):
        assert isinstance(step, int)
        assert len(response) <= reserved
        reserved += reserved_bytes(step) if step < 0 else 0
    assert 120_000 < len(response) <= reserved < 3 * len(response)


async def test_pages_that_grow_in_steps_do_not_wait_for_each_other() -> None:
    world = SmallBudget()
    world.memory.reserve(7 * UNIT)
    await asyncio.wait_for(asyncio.gather(*[world.read(0.125, 0.125, 0.25) for _ in range(20)]), 2)
    assert (world.most, world.memory.used_bytes) == (7, 7 * UNIT)
