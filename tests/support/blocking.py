"""Drives `AsyncClient` through the methods of `Client`, so that one test checks both."""

import asyncio
import inspect
import threading
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Any

from raftkv.client import AsyncClient

_ASYNC_NAMES = {"__enter__": "__aenter__", "__exit__": "__aexit__", "__next__": "__anext__"}


class EventLoop:
    """An event loop in a thread of its own, so that leases are renewed while the test blocks."""

    def __init__(self) -> None:
        self._started = threading.Event()
        self._thread = threading.Thread(target=asyncio.run, args=(self._serve(),), daemon=True)
        self._thread.start()
        self._started.wait()

    async def _serve(self) -> None:
        self._loop, self._stopped = asyncio.get_running_loop(), asyncio.Event()
        self._started.set()
        await self._stopped.wait()

    def stop(self) -> None:
        self._loop.call_soon_threadsafe(self._stopped.set)
        self._thread.join()

    def client(self, *arguments: Any, **options: Any) -> Any:
        """Return an `AsyncClient` on this loop, with the methods of a `Client`."""
        return Blocking(AsyncClient(*arguments, **options), self)

    def run(self, function: Callable[[], Any]) -> Any:
        """Call a function in a new task, await its result if necessary, and wrap objects of the client."""

        async def running() -> Any:
            result = function()
            return await result if inspect.isawaitable(result) else result

        try:
            return self.wrap(asyncio.run_coroutine_threadsafe(running(), self._loop).result())
        except StopAsyncIteration:
            raise StopIteration from None

    def wrap(self, value: Any) -> Any:
        is_async = inspect.isasyncgen(value) or type(value).__module__.startswith("raftkv.client._async")
        return Blocking(value, self) if is_async else value


class Blocking:
    """An object of the asynchronous client whose methods block. Each call runs in a task of its own."""

    def __init__(self, wrapped: Any, loop: EventLoop) -> None:
        self.wrapped = wrapped
        self._loop = loop

    def __getattr__(self, name: str) -> Any:
        if name == "close" and isinstance(self.wrapped, AsyncGenerator):
            name = "aclose"
        found = getattr(self.wrapped, _ASYNC_NAMES.get(name, name))
        if not callable(found):
            return self._loop.wrap(found)

        def call(*arguments: Any, **options: Any) -> Any:
            given = [self._in_thread(one) if name == "stm" else _unwrap(one) for one in arguments]
            return self._loop.run(lambda: found(*given, **{key: _unwrap(one) for key, one in options.items()}))

        return call

    def _in_thread(self, function: Callable[[Any], Any]) -> Callable[[Any], Awaitable[Any]]:
        return lambda transaction: asyncio.to_thread(function, self._loop.wrap(transaction))

    def __enter__(self) -> Any:
        return self.__getattr__("__enter__")()

    def __exit__(self, *error: object) -> Any:
        return self.__getattr__("__exit__")(*error)

    def __iter__(self) -> Any:
        return self if hasattr(self.wrapped, "__anext__") else iter(self.wrapped)

    def __next__(self) -> Any:
        return self.__getattr__("__next__")()

    def __getitem__(self, key: Any) -> Any:
        return self.wrapped[key]

    def __contains__(self, key: Any) -> bool:
        return key in self.wrapped

    def __len__(self) -> int:
        return len(self.wrapped)

    def __bool__(self) -> bool:
        return bool(self.wrapped)


def _unwrap(value: Any) -> Any:
    return value.wrapped if isinstance(value, Blocking) else value
