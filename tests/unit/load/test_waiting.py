"""Calls that wait for memory."""

import asyncio

import pytest

from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import EVICT_SECONDS, Limits
from raftkv.load.waiting import MemoryQueue


@pytest.mark.loop("virtual")
async def test_a_call_that_has_waited_takes_memory_from_clients_that_do_not_read() -> None:
    memory = MemoryBudget(Limits(1000, 100))
    memory.reserve(1000)
    memory.evictors.append(memory.release)
    waiting = asyncio.create_task(MemoryQueue(memory, "calls wait").wait(memory.has_room))
    await asyncio.sleep(EVICT_SECONDS / 2)
    assert memory.used_bytes == 1000
    await waiting
