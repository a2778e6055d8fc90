"""Lets a task wait for a condition on the replica's memory, without a timer of its own."""

import asyncio
import math
from collections.abc import Callable

type Condition = Callable[[], object]
"""A cheap test without side effects. It holds if its result is true."""


class Conditions:
    """The conditions that tasks wait for. The Ready loop calls `check`, and the ticker calls `tick`."""

    def __init__(self) -> None:
        self._eager: dict[asyncio.Future[None], Condition] = {}
        self._lazy: dict[asyncio.Future[None], Condition] = {}

    async def until(self, condition: Condition, seconds: float = math.inf, *, lazy: bool = False) -> bool:
        """Wait until `condition` holds, for at most `seconds`. Return whether it holds now.

        It is tested after each run of the Ready loop, at each tick, and a last time when the replica stops. After
        that, only the time limit or cancellation ends the wait.

        A wait that may last as long as the member must be `lazy`. The Ready loop skips it, so that it costs requests
        nothing.
        """
        loop = asyncio.get_running_loop()
        waiting, deadline = self._lazy if lazy else self._eager, loop.time() + seconds
        # Test again after each wakeup, because other tasks may have run since.
        while not condition():
            future: asyncio.Future[None] = loop.create_future()
            waiting[future] = condition
            try:
                await asyncio.wait([future], timeout=None if math.isinf(seconds) else deadline - loop.time())
            finally:
                del waiting[future]
            if not future.done():
                return bool(condition())
        return True

    def check(self) -> None:
        """Wake the tasks whose condition holds, except the lazy ones."""
        if self._eager:
            _wake(self._eager)

    def tick(self) -> None:
        """Wake all tasks whose condition holds."""
        _wake(self._eager)
        _wake(self._lazy)


def _wake(waiting: dict[asyncio.Future[None], Condition]) -> None:
    for future, condition in waiting.items():
        if not future.done() and condition():
            future.set_result(None)
