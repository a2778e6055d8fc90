"""Which connections are evicted when descriptors or memory run out."""

import asyncio

import pytest

from raftkv.load.accounts import Account, Trust
from raftkv.load.allocations import Allocation
from raftkv.load.connections import MAX_GRACE_SECONDS, ConnectionBudget
from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import STALLED_SECONDS, TLS_BYTES, WAITING_EIGHTHS, Limits, Priority
from raftkv.server.config.memory import memory_budget

pytestmark = pytest.mark.loop("virtual")

MIB = 1 << 20


def new_budget(connections: int = 100) -> ConnectionBudget:
    return ConnectionBudget(MemoryBudget(Limits(96 * MIB, 16 * MIB)), connections)


def connect(
    budget: ConnectionBudget, trust: Trust = Trust.UNAUTHENTICATED, port: str = "port", host: str = "host"
) -> Account:
    account = budget.open((port, host), lambda: None)
    budget.promote(account, trust)
    return account


def admits(account: Account, size: int, priority: Priority) -> bool:
    allocation = Allocation(account, priority)
    admitted = allocation.try_resize(size)
    allocation.release()
    return admitted


async def test_a_flood_replaces_only_its_own_connections() -> None:
    """Guarantees: bounded-strangers."""
    budget = new_budget()
    others = [connect(budget, Trust.CLIENT), connect(budget, port="other"), connect(budget, host="other")]
    flood = [connect(budget) for _ in range(200)]
    assert not any(one.closed for one in others)
    assert [one.closed for one in flood] == [True] * 103 + [False] * 97
    assert (budget.may_accept("port"), budget.may_accept("other")) == (False, True)
    await asyncio.sleep(MAX_GRACE_SECONDS)
    assert budget.may_accept("port")


async def test_clients_leave_places_to_members_and_probes() -> None:
    budget = new_budget()
    clients = [connect(budget, Trust.CLIENT) for _ in range(100)]
    assert [one.trust for one in clients] == [Trust.CLIENT] * 75 + [Trust.UNAUTHENTICATED] * 25
    assert connect(budget, Trust.MEMBER).trust is Trust.MEMBER
    assert [one for one in clients if one.closed] == [clients[75]]


async def test_unauthenticated_connections_are_capped_alone_and_together() -> None:
    """Guarantees: bounded-strangers."""
    budget = new_budget()
    probe, greedy, *crowd = [connect(budget) for _ in range(7)]
    assert not admits(greedy, 12 * MIB, Priority.URGENT)
    greedy.set_input(12 * MIB)
    assert greedy.closed
    greedy.close()
    for one in crowd:
        one.set_socket(5 * MIB)
    assert (probe.closed, sum(one.closed for one in crowd)) == (False, 3)
    for one in (probe, *crowd):
        one.close()
    assert budget.memory.unauthenticated_bytes == budget.memory.used_bytes == 0


async def test_unauthenticated_calls_are_refused_long_before_their_connections_are_closed() -> None:
    """The cap is 24 MiB, and 12 MiB for one. Idle connections do not count."""
    budget = new_budget(10_000)
    first, second, third, client = *(connect(budget) for _ in range(3)), connect(budget, Trust.CLIENT)
    for _ in range(300):
        connect(budget).count_fixed(TLS_BYTES)
    first.count(7 * MIB)
    assert (first.is_crowded(WAITING_EIGHTHS), third.is_crowded(WAITING_EIGHTHS)) == (True, False)
    assert admits(third, MIB, Priority.BULK)
    second.count(4 * MIB)
    assert not admits(third, MIB, Priority.BULK)
    assert not third.is_crowded(WAITING_EIGHTHS)
    second.count(2 * MIB)
    assert (third.is_crowded(WAITING_EIGHTHS), client.is_crowded(WAITING_EIGHTHS)) == (True, False)
    assert admits(third, 1000, Priority.URGENT)
    assert not budget.evictor.evictions


async def test_an_idle_fleet_with_tls_fits_while_it_is_unauthenticated() -> None:
    budget = ConnectionBudget(memory_budget(0), 100_000)
    fleet = []
    for _ in range(10_000):
        fleet.append(connect(budget))
        fleet[-1].count_fixed(TLS_BYTES)
    assert not budget.evictor.evictions
    budget.promote(fleet[0], Trust.CLIENT)
    for one in fleet:
        one.close()
    assert budget.memory.unauthenticated_fixed_bytes == 0


async def test_waiting_calls_evict_only_clients_that_read_nothing() -> None:
    budget = new_budget()
    stalled, slow, member = (connect(budget, trust) for trust in (Trust.CLIENT, Trust.CLIENT, Trust.MEMBER))
    for one in (stalled, slow, member):
        one.count_output(32 * MIB)
    waiting = connect(budget, Trust.CLIENT)
    waiting.set_input(MIB)
    for _ in range(2):
        assert not stalled.closed
        await asyncio.sleep(STALLED_SECONDS + 1)
        slow.count_output(-1)
        budget.memory.on_shortage(96 * MIB)
    assert (stalled.closed, slow.closed, member.closed, waiting.closed) == (True, False, False, False)


async def test_buffers_beyond_the_reserve_evict_the_largest_at_once() -> None:
    budget = new_budget()
    large, small = connect(budget, Trust.CLIENT), connect(budget, Trust.CLIENT)
    large.set_socket(110 * MIB)
    assert not large.closed
    small.set_socket(3 * MIB)
    assert (large.closed, small.closed) == (True, False)


async def test_unfinished_input_cannot_keep_the_reserve() -> None:
    budget = new_budget()
    hoarding = connect(budget, Trust.CLIENT)
    hoarding.set_input(110 * MIB)
    for _ in range(2):
        await asyncio.sleep(STALLED_SECONDS + 1)
        budget.memory.on_shortage(1)
    assert hoarding.closed


async def test_buffers_are_evicted_if_the_process_is_larger_than_its_count() -> None:
    fits = True
    client = connect(ConnectionBudget(MemoryBudget(Limits(96 * MIB, 16 * MIB), fits=lambda size: fits)), Trust.CLIENT)
    client.count_write(10 * MIB, MIB)
    assert (client.closed, client.buffered_bytes) == (False, 10 * MIB)
    fits = False
    client.count_output(MIB)
    assert client.closed


async def test_idle_connections_give_way_to_a_growing_index() -> None:
    memory = MemoryBudget(Limits(8 * MIB, MIB, limited=True))
    budget = ConnectionBudget(memory, 1000)
    *idle, renewing = [connect(budget, Trust.CLIENT) for _ in range(500)]
    Allocation(renewing, lasts=True).resize(16 << 10)
    memory.add_own(4 * MIB)
    for one in idle:
        if one.closed:
            one.close()
    assert (renewing.closed, memory.free_bytes) == (False, -MIB // 2)


@pytest.mark.parametrize("lasts", [True, False], ids=["idle streams", "calls in progress"])
async def test_only_lasting_loans_are_evicted_for_a_call_that_waits(lasts: bool) -> None:
    budget = new_budget()
    quiet, *borrowers = (connect(budget, Trust.CLIENT) for _ in range(3))
    budget.memory.reserve(budget.memory.free_bytes)
    for account in borrowers:
        while Allocation(account, Priority.URGENT, lasts=lasts).try_resize(16 << 10):
            pass
    waiting = asyncio.create_task(Allocation(quiet, Priority.URGENT).acquire(100))
    await asyncio.sleep(5)
    assert (quiet.closed, sum(one.closed for one in borrowers)) == (False, lasts)
    waiting.cancel()


async def test_many_watch_streams_are_evicted_before_a_few_renewal_streams() -> None:
    memory = MemoryBudget(Limits(8 * MIB, MIB, limited=True))
    budget = ConnectionBudget(memory, 1000)
    watching, renewing = connect(budget, Trust.CLIENT), connect(budget, Trust.CLIENT)
    for account in [renewing] * 4 + [watching] * 256:
        Allocation(account, lasts=True).resize(16 << 10)
    memory.add_own(6 * MIB)
    assert (watching.closed, renewing.closed) == (True, False)


async def test_a_client_is_not_evicted_for_buffers_that_are_not_its_own() -> None:
    budget = new_budget()
    client, member = connect(budget, Trust.CLIENT), connect(budget, Trust.MEMBER)
    budget.memory.reserve(100 * MIB)
    member.set_input(13 * MIB)
    client.set_input(10_000)
    assert not client.closed


async def test_no_client_is_evicted_for_the_buffers_of_unauthenticated_connections() -> None:
    budget = new_budget()
    client, *flood = connect(budget, Trust.CLIENT), *(connect(budget) for _ in range(5))
    # Responses keep arriving at an evicted connection until the next iteration.
    for one in 30 * flood:
        one.count_output(MIB)
    for size in (MIB // 2, MIB):
        client.set_input(size)
    assert all(one.closed for one in flood)
    assert not client.closed
