"""Lets a command print what an asynchronous generator yields."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Iterator


@contextlib.contextmanager
def iterating[T](items: AsyncGenerator[T]) -> Iterator[Iterator[T]]:
    """Yield an iterator that runs an event loop only while it waits for an item. The end of the block closes `items`.

    Printing inside `asyncio.run` would not do: there, Ctrl-C only cancels the task, and a write to a full pipe goes on.
    """

    async def take() -> list[T]:
        async for item in items:
            return [item]
        return []

    async def close() -> None:
        await items.aclose()

    def iterate() -> Iterator[T]:
        while taken := runner.run(take()):
            yield from taken

    with asyncio.Runner() as runner:
        try:
            yield iterate()
        finally:
            runner.run(close())
