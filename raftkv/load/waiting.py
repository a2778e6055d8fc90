"""How a task waits for memory of the budget (docs/decisions/0042)."""

import asyncio
from collections.abc import Callable

from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import EVICT_SECONDS, WAIT_SECONDS
from raftkv.protocol.overload import Overloaded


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


class MemoryQueue:
    """Admitted calls of one kind whose handlers need more memory, oldest first. A release wakes only the first."""

    def __init__(self, memory: MemoryBudget, refusal: str) -> None:
        """`refusal` is the argument of `Overloaded`."""
        self._memory = memory
        self._refusal = refusal
        self._turn = asyncio.Lock()

    async def wait(self, has_room: Callable[[], bool]) -> None:
        """Return once `has_room` holds. The caller must reserve its memory before it awaits anything else.

        Raises:
            Overloaded: that takes more than `WAIT_SECONDS`.
        """
        try:
            async with asyncio.timeout(WAIT_SECONDS), self._turn:
                if not has_room():
                    await wait_for_room(self._memory, has_room, self._memory.limits.reserve_bytes)
        except TimeoutError:
            raise Overloaded(self._refusal) from None
