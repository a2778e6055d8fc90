"""How a task waits for memory of the budget (docs/decisions/0042)."""

import asyncio
from collections.abc import Callable

from raftkv.system.budget import EVICT_SECONDS, MemoryBudget


async def wait_for_room(memory: MemoryBudget, attempt: Callable[[], bool], size: int, pause_seconds: float = 0) -> None:
    """Repeat a failed attempt to get memory after releases, until it succeeds. The caller sets the timeout.

    Args:
        memory: the budget.
        attempt: returns whether there is room. No other task runs between its success and the return.
        size: the bytes that clients are evicted for, every `EVICT_SECONDS`.
        pause_seconds: pause before an attempt, because a busy member releases memory all the time.
    """
    released, clock = asyncio.Event(), asyncio.get_running_loop().time
    evict_at = clock() + EVICT_SECONDS
    while True:
        released.clear()
        memory.wake_on_release(released.set)
        if clock() >= evict_at:
            evict_at = clock() + EVICT_SECONDS
            memory.evict(size)
        else:
            await asyncio.sleep(pause_seconds)
        try:
            async with asyncio.timeout_at(evict_at):
                await released.wait()
        except TimeoutError:
            # A timer can fire slightly early.
            evict_at = clock()
        if attempt():
            return
