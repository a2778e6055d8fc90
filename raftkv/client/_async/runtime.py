"""Waiting and background work with asyncio. `raftkv.client._sync.runtime` has the same names for threads."""

import asyncio
import contextlib
import contextvars
import functools
import time
from collections.abc import AsyncIterable, AsyncIterator, Callable, Coroutine, Generator
from contextlib import AbstractAsyncContextManager
from typing import Any

sleep = asyncio.sleep
run_blocking = asyncio.to_thread

FINALIZERS_CAN_WAIT = False
"""Whether the cleanup of a dropped generator can wait. asyncio runs it in a task that an ending event loop destroys."""

_MAX_WAIT_SECONDS = 3600.0


def current_owner() -> object:
    """Return what identifies the calling task."""
    return asyncio.current_task()


def running_owners() -> set[object]:
    """Return the `current_owner` of each task of this event loop that has not finished."""
    return set(asyncio.all_tasks())


class Signal:
    """Wakes the tasks that wait for a condition. Any thread may notify it, and so may a finalizer."""

    def __init__(self) -> None:
        self._waiters: set[asyncio.Future[None]] = set()

    def notify(self) -> None:
        """Let all waiters evaluate their conditions again."""
        for waiter in tuple(self._waiters):
            # RuntimeError: the event loop is closed.
            with contextlib.suppress(RuntimeError):
                if running_loop() is waiter.get_loop():
                    _wake(waiter)
                else:
                    waiter.get_loop().call_soon_threadsafe(_wake, waiter)

    def block_for(self, condition: Callable[[], object], deadline: float) -> None:
        """Do nothing: a function that is not a coroutine cannot wait for other tasks."""

    async def wait_for(self, condition: Callable[[], object], deadline: float) -> bool:
        """Wait until `condition` returns a true value, or until a time on the monotonic clock. Return the condition."""
        loop = asyncio.get_running_loop()
        while not condition():
            if (seconds := deadline - time.monotonic()) <= 0:
                return False
            waiter = loop.create_future()
            timer = loop.call_later(min(seconds, _MAX_WAIT_SECONDS), _wake, waiter)
            self._waiters.add(waiter)
            try:
                # Check again, because a finalizer may have called `notify` before the waiter was registered.
                if not condition():
                    await waiter
            finally:
                timer.cancel()
                self._waiters.discard(waiter)
        return True


def _wake(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Return the caller's event loop, if it has one."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


class Background:
    """A function that runs at most once, in a task of its own."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._task: asyncio.Task[None] | None = None

    def start(self, function: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Start the function, unless it has been started before."""
        if self._task is None:
            # The task serves all callers, so it must not keep the context variables of the first one.
            self._task = asyncio.create_task(function(), name=self._name, context=contextvars.Context())

    async def join(self, deadline: float) -> None:
        """Wait until the function has returned, if it was started, or until a time on the monotonic clock."""
        if self._task is not None and not self._task.done():
            await asyncio.wait([self._task], timeout=deadline - time.monotonic())


class Opening[C: AbstractAsyncContextManager[Any, None]](Coroutine[Any, Any, C]):
    """A coroutine that returns a context manager. It can be awaited, or used directly in `async with`."""

    def __init__(self, coroutine: Coroutine[Any, Any, C]) -> None:
        self._coroutine = coroutine

    def __await__(self) -> Generator[Any, Any, C]:
        return self._coroutine.__await__()

    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()

    async def __aenter__(self) -> C:
        self._opened = await self._coroutine
        await self._opened.__aenter__()
        return self._opened

    async def __aexit__(self, *error: Any) -> None:
        await self._opened.__aexit__(*error)

    async def __aiter__[T](self: Coroutine[Any, Any, AsyncIterable[T]]) -> AsyncIterator[T]:
        async for element in await self:
            yield element


def opens[**P, C: AbstractAsyncContextManager[Any, None]](
    method: Callable[P, Coroutine[Any, Any, C]],
) -> Callable[P, Opening[C]]:
    """Allow `async with client.method()` for a method that returns a context manager, as in the blocking client."""

    @functools.wraps(method)
    def opening(*arguments: P.args, **options: P.kwargs) -> Opening[C]:
        return Opening(method(*arguments, **options))

    return opening
