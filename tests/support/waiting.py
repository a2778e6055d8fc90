"""The asynchronous counterpart of `raftkv.testing.until`."""

import asyncio
from collections.abc import Callable

TIMEOUT_SECONDS = 90.0
"""Generous, so that a busy machine does not fail a test."""


async def until(condition: Callable[[], object]) -> None:
    """Let the event loop run until `condition` is true.

    Raises:
        TimeoutError: `TIMEOUT_SECONDS` have passed.
    """
    async with asyncio.timeout(TIMEOUT_SECONDS):
        while not condition():
            await asyncio.sleep(0.001)
