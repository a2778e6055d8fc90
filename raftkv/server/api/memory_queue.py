"""Lets admitted calls wait for the further memory that their handlers need (docs/decisions/0042)."""

import asyncio
from collections.abc import Callable

from raftkv.protocol.overload import Overloaded
from raftkv.system.budget import WAIT_SECONDS, MemoryBudget
from raftkv.system.budget_wait import wait_for_room


class MemoryQueue:
    """Calls of one kind, in the order of their arrival. A release wakes only the first."""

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
                    await wait_for_room(self._memory, has_room, self._memory.reserve_bytes)
        except TimeoutError:
            raise Overloaded(self._refusal) from None
