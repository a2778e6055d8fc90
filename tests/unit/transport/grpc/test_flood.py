"""A flood of small calls over many connections does not make a full member refuse the essential calls of others."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from unittest.mock import Mock

import pytest

from raftkv.load.accounts import Account, Ledger, Priority
from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import Limits
from raftkv.protocol.chunked import ChunkedMessage
from raftkv.protocol.overload import Overloaded
from raftkv.protocol.shared import SharedBody, SharedMessage
from raftkv.protocol.status import StatusError
from raftkv.transport.grpc import Method
from raftkv.transport.grpc.inflight import CALL_BYTES, STREAM_BYTES, ByteReservation
from raftkv.transport.http import ServerLoad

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
    load = ServerLoad(MemoryBudget(Limits(6 * RESERVE, RESERVE)))
    load.memory.reserve(load.memory.limits.max_bytes)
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
    assert ledger.spare_bytes == Ledger(load.memory).spare_bytes


@pytest.mark.slow
@pytest.mark.parametrize("priority", [Priority.SMALL, Priority.URGENT], ids=["page", "renewal"])
@pytest.mark.parametrize("others", [Priority.SMALL, Priority.URGENT], ids=["puts", "deletions"])
@pytest.mark.loop("virtual")
async def test_another_connection_is_served(others: Priority, priority: Priority) -> None:
    async with flood(others) as (load, flooding):
        account = Account(flooding.ledger)
        for calls in (1, 2, 1, 2, 1):
            await asyncio.gather(*(call(load, account, priority, 0) for _ in range(calls)))
            await asyncio.sleep(0.33)


@pytest.mark.slow
@pytest.mark.loop("virtual")
async def test_an_urgent_call_of_a_flooding_connection_waits_while_the_reserve_is_used_up() -> None:
    async with flood(Priority.SMALL) as (load, flooding):
        buffers = Account(flooding.ledger)
        buffers.count(RESERVE // 4)
        asyncio.get_running_loop().call_later(0.2, buffers.count, -RESERVE // 4)
        await call(load, flooding, Priority.URGENT, 0)


@pytest.mark.loop("virtual")
async def test_a_small_call_starts_while_urgent_ones_keep_the_whole_reserve() -> None:
    load = ServerLoad(MemoryBudget(Limits(6 * RESERVE, RESERVE)))
    ledger = Ledger(load.memory)
    Account(ledger).count(7 * RESERVE)
    calls = asyncio.gather(*(call(load, Account(ledger), Priority.SMALL, 0.5) for _ in range(10)))
    await asyncio.sleep(1.2)
    assert ledger.total_bytes <= 7 * RESERVE + RESERVE // 32
    await calls


def test_a_page_is_sent_although_others_have_taken_the_reserve_during_its_read() -> None:
    load, method, page = (
        ServerLoad(MemoryBudget(Limits(6 * RESERVE, RESERVE))),
        Method.unary(Mock()),
        bytes(RESERVE // 4),
    )
    load.memory.reserve(7 * RESERVE)
    for response in (ChunkedMessage(page), SharedMessage(b"", SharedBody([page]))):
        assert len(method.encode_response(response, RESERVE, load)) > len(page)
    with pytest.raises(StatusError):
        method.encode_response(page, RESERVE, load)
