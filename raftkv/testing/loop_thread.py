"""The event loop of a member in a thread, or of the proxies of a cluster."""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any

from raftkv.system.clocks import real_monotonic


class _RealTimeLoop(asyncio.SelectorEventLoop):
    def time(self) -> float:
        # Use the real clock: a timer that was set while a test froze `time.monotonic` would be due decades later.
        return real_monotonic()


class LoopThread:
    """An event loop in a thread of its own, whose timers ignore a clock that a test has patched. Thread-safe."""

    def __init__(self) -> None:
        self._loop = _RealTimeLoop()
        # A daemon thread: a member that was never closed must not keep the process alive.
        self._thread = threading.Thread(target=self._loop.run_forever, name="raftkv-testing", daemon=True)
        self._thread.start()

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the loop and wait for it. If the caller is interrupted, the coroutine is cancelled."""
        future: Future[T] = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        try:
            return future.result()
        finally:
            future.cancel()

    def stop(self, close: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run `close` on the loop, cancel all other tasks and end the thread. A second call does nothing."""
        if self._loop.is_closed():
            return
        try:
            self.run(_finish(close))
        finally:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()


async def _finish(close: Callable[[], Coroutine[Any, Any, None]]) -> None:
    # An interrupted call may still be cleaning up.
    await asyncio.gather(*(task for task in asyncio.all_tasks() if task.cancelling()), return_exceptions=True)
    await close()
    tasks = asyncio.all_tasks() - {asyncio.current_task()}
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
