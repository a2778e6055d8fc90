"""Blocking work outside the event loop, with one thread for each kind.

The standard library's executor needs two futures and three locks per job. There, a job takes 110 µs (85 µs of CPU
time); here, it takes 40 µs. Every write needs one job on each member.
"""

import asyncio
import threading
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue

from raftkv import errors
from raftkv.replica.runtime.fail_stop import FailStop

type Done = Callable[[BaseException | None], None]
type Work = Callable[[], None]
type Blocking = Callable[[Work, Done], None]
"""Runs the first function in another thread, then calls the second in the event loop with the error, or None."""


class WorkerThread:
    """Runs jobs in another thread, one after another."""

    def __init__(self, name: str) -> None:
        """Start the thread; `name` is shown by debuggers."""
        self._loop = asyncio.get_running_loop()
        self._queue: SimpleQueue[tuple[Callable[[], None], Done] | None] = SimpleQueue()
        self._worker = threading.Thread(target=self._serve, name=name, daemon=True)
        self._worker.start()

    def run(self, work: Callable[[], None], done: Done) -> None:
        """Queue `work`. Afterwards `done` is called in the event loop with the error, or None."""
        self._queue.put((work, done))

    def stop(self) -> None:
        """End the thread after the queued jobs, without waiting for it. Safe to call twice."""
        self._queue.put(None)

    def _serve(self) -> None:
        while (item := self._queue.get()) is not None:
            work, done = item
            error: BaseException | None = None
            try:
                work()
            except BaseException as raised:
                error = raised
            try:
                self._loop.call_soon_threadsafe(done, error)
            except RuntimeError:
                # The event loop is closed.
                return
            # Drop the references, or an idle thread would keep the files of its last job open, and their space in use.
            del item, work, done, error


def in_thread[T](run: Blocking, work: Callable[[], T]) -> asyncio.Future[T]:
    """Run work in another thread. The future returns its result or raises its error."""
    future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
    results: list[T] = []

    def done(error: BaseException | None) -> None:
        if future.done():
            return
        if error is None:
            future.set_result(results[0])
        else:
            future.set_exception(error)

    run(lambda: results.append(work()), done)
    return future


class BackgroundJobs:
    """The jobs of one member that are in progress."""

    def __init__(self, fail_stop: FailStop) -> None:
        self._fail_stop = fail_stop
        self._count = 0
        self._idle: asyncio.Future[None] | None = None

    def run(self, run: Blocking, work: Work, then: Callable[[], None]) -> None:
        """Run `work` in another thread, then call `then`. An error of either stops the member."""

        def done(error: BaseException | None) -> None:
            try:
                if error is not None:
                    raise error
                then()
            except Exception as failure:
                self._fail_stop.fail(failure)

        self._run_counted(run, work, done)

    def in_thread[T](self, run: Blocking, work: Callable[[], T]) -> asyncio.Future[T]:
        """Run work in another thread. The future returns its result or raises its error.

        Raises:
            Stopped: this member has failed or is closed.
        """
        if self._fail_stop.stopped:
            raise errors.Stopped
        return in_thread(partial(self._run_counted, run), work)

    def _run_counted(self, run: Blocking, work: Work, done: Done) -> None:
        def ended(error: BaseException | None) -> None:
            self._count -= 1
            done(error)
            if not self._count and self._idle is not None:
                self._idle.set_result(None)
                self._idle = None

        self._count += 1
        run(work, ended)

    async def until_idle(self) -> None:
        """Wait until no job is in progress."""
        while self._count:
            self._idle = self._idle or asyncio.get_running_loop().create_future()
            await asyncio.shield(self._idle)
