"""A flood of small calls over many connections does not make a full member refuse the essential calls of others."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from raftkv.protocol.overload import Overloaded
from raftkv.system.budget import MemoryBudget
from raftkv.transport.grpc.inflight import CALL_BYTES, STREAM_BYTES, ByteReservation
from raftkv.transport.http import ServerLoad
from raftkv.transport.http.account import Account, Ledger, Priority

RESERVE = 2 << 20


async def call(load: ServerLoad, account: Account, priority: Priority, seconds: float) -> None:
    """Reserve memory as `App` does: for a call without a task if that fits, and otherwise for a task and a message."""
    overhead, message = (ByteReservation(load, account, priority) for _ in range(2))
    try:
        if not overhead.try_resize(CALL_BYTES):
            await overhead.acquire(STREAM_BYTES)
            await message.acquire(100, 100)
        await asyncio.sleep(seconds)
    finally:
        overhead.resize(0)
        message.resize(0)


@contextlib.asynccontextmanager
async def flood(priority: Priority) -> AsyncIterator[tuple[ServerLoad, Account]]:
    """Yield the load of a member whose reserve and queue are always full, and one of the flooding connections."""
    load = ServerLoad(MemoryBudget(6 * RESERVE, RESERVE))
    load.memory.reserve(load.memory.max_bytes)
    ledger = Ledger(load.memory)

    async def repeat(account: Account) -> None:
        while True:
            try:
                await call(load, account, priority, 0.7)
            except Overloaded:
                await asyncio.sleep(0.1)

    accounts = [Account(ledger) for _ in range(30)]
    tasks = [asyncio.create_task(repeat(account)) for _ in range(22) for account in accounts]
    try:
        await asyncio.sleep(1)
        assert load.refused_calls
        yield load, accounts[0]
        assert ledger.waiting.size_bytes <= RESERVE // 2
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
    assert (ledger.waiting.calls, ledger.waiting.size_bytes, ledger.total_bytes) == (0, 0, 0)


@pytest.mark.slow
@pytest.mark.parametrize("priority", [Priority.SMALL, Priority.URGENT], ids=["page", "renewal among deletions"])
@pytest.mark.loop("virtual")
async def test_another_connection_is_served(priority: Priority) -> None:
    async with flood(priority) as (load, flooding):
        account = Account(flooding.ledger)
        for calls in (1, 2, 1, 2, 1):
            await asyncio.gather(*(call(load, account, priority, 0) for _ in range(calls)))
            await asyncio.sleep(0.33)


@pytest.mark.loop("virtual")
async def test_an_urgent_call_of_a_flooding_connection_waits_while_the_reserve_is_used_up() -> None:
    async with flood(Priority.SMALL) as (load, flooding):
        buffers = Account(flooding.ledger)
        buffers.count(RESERVE // 4)
        asyncio.get_running_loop().call_later(0.2, buffers.count, -RESERVE // 4)
        await call(load, flooding, Priority.URGENT, 0)
