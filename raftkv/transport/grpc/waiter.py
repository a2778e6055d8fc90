"""A light replacement of `asyncio.Event`, for objects of which a member has tens of thousands."""

import asyncio


class Waiter:
    """Wakes a single task. Unlike an `asyncio.Event`, it has no queue of waiters, which takes 0.7 KiB."""

    __slots__ = ("_future",)

    def __init__(self) -> None:
        self._future: asyncio.Future[None] | None = None

    def wait(self) -> asyncio.Future[None]:
        """Return a future that the next `wake` completes. Earlier calls of `wake` do not count."""
        future = self._future = asyncio.get_running_loop().create_future()
        return future

    def wake(self) -> None:
        """Wake the waiting task, if there is one."""
        future, self._future = self._future, None
        if future is not None and not future.done():
            future.set_result(None)
