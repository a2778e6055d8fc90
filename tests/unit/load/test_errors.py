"""An exception in a wait queue or in the evictor fails one call, and the others go on."""

import asyncio
from functools import partial
from unittest.mock import Mock

import pytest

from raftkv.load.accounts import Account, Trust
from raftkv.load.allocations import Allocation, ResponseAllocation
from raftkv.load.connections import ConnectionBudget
from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import EVICT_SECONDS, STALLED_SECONDS, Limits, Priority
from raftkv.load.waiting import Wait, queue_of

pytestmark = pytest.mark.loop("virtual")

MIB = 1 << 20
BUDGET = 96 * MIB
LARGE = 10 * MIB
"""Size of a call that cannot use the reserve."""


class BugError(Exception):
    pass


class World:
    """A member whose budget is used up, and the errors that its event loop has logged."""

    def __init__(self) -> None:
        self.memory = MemoryBudget(Limits(BUDGET, 16 * MIB))
        self.connections = ConnectionBudget(self.memory, 100)
        self.logged: list[type] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, event: self.logged.append(type(event["exception"])))
        self.memory.reserve(BUDGET)

    def connect(self, abort: Mock | None = None) -> Account:
        account = self.connections.open(("port", "host"), abort or Mock())
        self.connections.promote(account, Trust.CLIENT)
        assert account.trust is Trust.CLIENT
        return account

    async def wait(self, account: Account) -> asyncio.Task[None]:
        """Return a call that waits for memory."""
        call = asyncio.create_task(Allocation(account).acquire(LARGE))
        await asyncio.sleep(0.1)
        assert not call.done()
        return call

    async def serves(self, *calls: asyncio.Task[None]) -> None:
        """Free the budget, and check that these calls get memory without delay."""
        self.memory.release(BUDGET)
        await asyncio.wait_for(asyncio.gather(*calls), 0.1)
        assert not any(self.memory.queues.values())


async def test_an_attempt_that_raises_fails_only_its_call() -> None:
    world = World()
    account = world.connect()
    has_room = Mock(return_value=False)
    broken = asyncio.create_task(account.wait_until(has_room, LARGE, "watchers"))
    other = await world.wait(account)
    has_room.side_effect = BugError
    await world.serves(other)
    assert isinstance(broken.exception(), BugError)


async def test_a_read_gets_the_error_of_its_attempt_and_leaves_nothing_behind() -> None:
    world, then = World(), Mock()
    response = ResponseAllocation(world.connect())
    response.resize(1)
    assert not response.reserve(LARGE, then, required=True)
    other = await world.wait(world.connect())
    world.memory.reclaimers.append(Mock(side_effect=[BugError(), *[None] * 100]))
    world.memory.release(0)
    await asyncio.sleep(0.1)
    assert isinstance(then.call_args.args[0], BugError)
    assert not world.memory.growing
    await world.serves(other)


async def test_an_error_at_the_end_of_a_wait_is_logged() -> None:
    world = World()
    ended = Mock(side_effect=BugError)
    queue_of(world.memory, Priority.BULK).add(Wait("lane", partial(world.memory.has_room, LARGE), Mock(), ended))
    await world.serves(await world.wait(world.connect()))
    assert world.logged == [BugError]


async def test_a_search_that_raises_fails_only_the_call_that_began_it() -> None:
    world = World()
    first, second = await world.wait(world.connect()), await world.wait(world.connect())
    world.memory.on_shortage = Mock(side_effect=[BugError(), None])
    await asyncio.sleep(EVICT_SECONDS)
    assert first.done()
    assert isinstance(first.exception(), BugError)
    await world.serves(second)


async def test_the_evictor_searches_again_after_a_search_has_raised() -> None:
    world = World()
    large, small = world.connect(), world.connect()
    large.set_socket(15 * MIB)
    large.streams = [Mock(is_stalled=Mock(side_effect=BugError))]
    with pytest.raises(BugError):
        small.set_socket(2 * MIB)
    large.streams = []
    await asyncio.sleep(0)
    small.set_socket(3 * MIB)
    assert (large.closed, small.closed) == (True, False)


@pytest.mark.parametrize("broken", ["connection", "stream"])
async def test_a_victim_that_raises_fails_no_waiting_call_and_spares_no_other_victim(broken: str) -> None:
    world = World()
    victims = [world.connect(Mock(side_effect=BugError) if broken == "connection" else None), world.connect()]
    if broken == "stream":
        stalled = Mock(stalled_since=0.0, evict=Mock(side_effect=BugError))
        victims[0].streams = [stalled, Mock(is_stalled=Mock(return_value=False))]
    for victim in victims:
        victim.count_output(MIB)
    call = await world.wait(world.connect())
    await asyncio.sleep(STALLED_SECONDS + 2 * EVICT_SECONDS)
    assert all(victim.closed for victim in victims)
    assert world.logged == [BugError]
    await world.serves(call)
