"""`Conditions.until` for tests of a component that runs without a Ready loop."""

import asyncio
import math
from collections.abc import Callable


async def poll_until(condition: Callable[[], object], seconds: float = math.inf, *, lazy: bool = False) -> bool:
    """Wait until `condition` holds, for at most `seconds`. Return whether it holds now."""
    clock = asyncio.get_running_loop().time
    deadline = clock() + seconds
    while not condition() and clock() < deadline:
        await asyncio.sleep(0.005)
    return bool(condition())
