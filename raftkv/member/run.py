"""A run: the threads, tasks, files and servers of a member that end together.

The addresses and the lock last as long as the member. Everything else belongs to a replica, or to a repair or a rejoin
between two replicas.
"""

import asyncio
import contextlib
import itertools
import time
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any, TypeVar

from raftkv.member.contacts import CallUrl
from raftkv.observe.histogram import Histogram
from raftkv.peer.connection import Dialer
from raftkv.peer.unary import ConnectionPool
from raftkv.replica.background import Blocking, WorkerThread, in_thread

T = TypeVar("T")


class Run:
    """What the current run has opened. After `end`, the same object collects what the next one opens."""

    def __init__(self, dial: Dialer) -> None:
        self.dial = dial
        self.closing = contextlib.AsyncExitStack()
        """Ends the run, in the reverse order of its beginning."""

    async def end(self) -> None:
        """Close everything, even if the caller is cancelled meanwhile."""
        await completed(self.closing.aclose())

    def task(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a task until the end of the run."""
        self.closing.callback(asyncio.get_running_loop().create_task(work).cancel)

    def caller(self) -> CallUrl:
        """Return a function that calls other members by their URL."""
        connections = ConnectionPool(self.dial)
        self.closing.callback(connections.close)
        return connections.call

    async def blocking(self, work: Callable[[], T]) -> T:
        """Do one long piece of work in a thread, so that health checks are answered meanwhile.

        A cancellation waits for the work. It may therefore add what it opens to `closing`.
        """
        worker = WorkerThread("open")
        try:
            return await completed(in_thread(worker.run, work))
        finally:
            worker.stop()

    def thread(self, name: str, seconds: Histogram | None = None) -> Blocking:
        """Start a thread for one kind of blocking work; `seconds` observes how long each job takes."""
        worker = WorkerThread(name)
        self.closing.callback(worker.stop)
        if seconds is None:
            return worker.run
        return lambda work, done: worker.run(partial(_timed, work, seconds), done)

    def threads(self, name: str, count: int) -> Blocking:
        """Start several threads that take jobs in rotation."""
        threads = itertools.cycle([self.thread(f"{name}-{number}") for number in range(count)])
        return lambda work, done: next(threads)(work, done)


async def completed(work: Awaitable[T]) -> T:
    """Wait for work that must not be left half done, even if the caller is cancelled."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    finally:
        await asyncio.wait([task])


def _timed(work: Callable[[], None], seconds: Histogram) -> None:
    started = time.perf_counter()
    work()
    seconds.observe(time.perf_counter() - started)
