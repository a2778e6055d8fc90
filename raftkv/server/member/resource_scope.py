"""A resource scope: the threads, tasks, files and servers of a member that end together.

The addresses and the lock last as long as the member. Everything else belongs to a replica, or to a repair or a rejoin
between two replicas.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Coroutine
from typing import Any

from raftkv import errors


class ResourceScope:
    """A set of open resources that are closed together. After `end`, the same object collects the next set."""

    def __init__(self) -> None:
        self.closing = contextlib.AsyncExitStack()
        """The callbacks that `end` runs, the newest first."""

    async def end(self) -> None:
        """Close everything, even if the caller is cancelled meanwhile."""
        await completed(self.closing.aclose())

    def task[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run a task until the end of the resource scope. If it fails, the event loop reports the error at once."""
        task = asyncio.get_running_loop().create_task(work)
        task.add_done_callback(_raise_failure)
        self.closing.callback(task.cancel)
        return task


def _raise_failure[T](task: asyncio.Task[T]) -> None:
    # Stopped is expected: a replica stops before its resource scope cancels the tasks that use it.
    with contextlib.suppress(asyncio.CancelledError, errors.Stopped):
        task.result()


async def completed[T](work: Awaitable[T]) -> T:
    """Wait for work that must not be left half done, even if the caller is cancelled."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait([task])
        raise
