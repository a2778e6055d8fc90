"""Lets admitted calls wait for the further memory that their handlers need (docs/decisions/0042)."""

import asyncio
import contextlib
from collections.abc import Callable

from raftkv.protocol.overload import Overloaded
from raftkv.system.budget import EVICT_SECONDS, WAIT_SECONDS, MemoryBudget


class MemoryQueue:
    """Calls of one kind, in the order of their arrival. A release wakes only the first."""

    def __init__(self, memory: MemoryBudget, refusal: str) -> None:
        """`refusal` is the argument of `Overloaded`."""
        self._memory = memory
        self._refusal = refusal
        self._turn = asyncio.Lock()
        self._released = asyncio.Event()

    async def wait(self, has_room: Callable[[], bool]) -> None:
        """Return once `has_room` holds. The caller must reserve its memory before it awaits anything else.

        Raises:
            Overloaded: that takes more than `WAIT_SECONDS`.
        """
        try:
            async with asyncio.timeout(WAIT_SECONDS), self._turn:
                while not await self._wait_briefly(has_room):
                    self._memory.evict(self._memory.reserve_bytes)
        except TimeoutError:
            raise Overloaded(self._refusal) from None

    async def _wait_briefly(self, has_room: Callable[[], bool]) -> bool:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(EVICT_SECONDS):
                while not has_room():
                    self._released.clear()
                    self._memory.wake_on_release(self._released.set)
                    await self._released.wait()
                return True
        return False
