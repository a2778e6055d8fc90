"""Waiting and background work with asyncio. `raftkv.client._sync.runtime` has the same names for threads."""

import asyncio
import contextlib
import contextvars
import functools
import inspect
import itertools
import signal
import time
import traceback
from collections.abc import AsyncIterable, AsyncIterator, Callable, Coroutine, Generator
from contextlib import AbstractAsyncContextManager
from threading import current_thread, main_thread
from types import FrameType
from typing import Any, Generic, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")
C = TypeVar("C", bound=AbstractAsyncContextManager[Any, None], covariant=True)

sleep = asyncio.sleep
run_blocking = asyncio.to_thread

_MAX_WAIT_SECONDS = 3600.0


def current_owner() -> object:
    """Return what identifies the calling task."""
    return asyncio.current_task()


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

    async def join(self) -> None:
        """Wait until the function has returned, if it was started."""
        if self._task is not None and not self._task.done():
            await asyncio.wait([self._task])


def at_exit(function: Callable[[], object]) -> None:
    """Do nothing: no event loop runs when the interpreter exits, and its end has cancelled all tasks."""


class Executor:
    """Calls the program's functions one at a time, each in a new task, and catches whatever they raise."""

    GRACE_SECONDS = 1.0
    """Time that a function gets to end after `abandon`."""
    CANCELLATIONS: tuple[type[BaseException], ...] = (asyncio.CancelledError,)

    def __init__(self, name: str) -> None:
        self._name = name
        self._task: asyncio.Task[BaseException | None] | None = None

    def submit(self, function: Callable[[], object], done: Callable[[BaseException | None], None]) -> None:
        """Call `function` and await its result. Then pass its exception, or None, to `done`."""

        def report(task: asyncio.Task[BaseException | None]) -> None:
            try:
                error = task.result()
            except BaseException as raised:
                error = raised
            if error is None and task is not self._task:
                # A function that swallows its cancellation has not finished.
                error = asyncio.CancelledError()
            done(error)

        self._task = asyncio.create_task(_catch(function), name=self._name)
        self._task.add_done_callback(report)

    def abandon(self) -> None:
        """Cancel the current function, if there is one."""
        if self._task is not None and not self._task.get_loop().is_closed() and self._task.cancel():
            self._task = None


async def _catch(function: Callable[[], object]) -> BaseException | None:
    """Return the exception of a function. If SystemExit left its task, it would stop the event loop."""
    try:
        if inspect.isawaitable(result := function()):
            await result
    except BaseException as error:
        if _is_from_signal(error):
            raise
        if isinstance(error, SystemExit) and not error.code:
            # A signal handler or a subtask may have raised it here, and nothing tells those apart reliably.
            error.add_note("an exit does not complete an async job: catch SystemExit in the function, and return")
        return error
    return None


def _is_from_signal(error: BaseException) -> bool:
    """Return whether a signal handler wants to end the program. It raises that in whichever task is running."""
    if not isinstance(error, SystemExit | KeyboardInterrupt) or current_thread() is not main_thread():
        return False
    handlers = [signal.getsignal(number) for number in signal.valid_signals()]
    if isinstance(error, KeyboardInterrupt) and signal.default_int_handler in handlers:
        # This handler is written in C, so it leaves no frame.
        return True
    # The handler of `asyncio.run` is a `functools.partial`.
    codes = {getattr(getattr(handler, "func", handler), "__code__", None) for handler in handlers}
    frames = (frame for frame, _ in traceback.walk_tb(error.__traceback__))
    # A callable object, or a handler that has uninstalled itself, is recognized by an argument: the interrupted frame.
    return any(frame.f_code in codes or _has_argument(frame, caller) for caller, frame in itertools.pairwise(frames))


def _has_argument(frame: FrameType, value: object) -> bool:
    names, rest_name, _, variables = inspect.getargvalues(frame)
    rest = variables.get(rest_name or "")
    return any(one is value for one in (*map(variables.get, names), *(rest if isinstance(rest, tuple) else ())))


class Opening(Coroutine[Any, Any, C], Generic[C]):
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

    async def __aiter__(self: Coroutine[Any, Any, AsyncIterable[T]]) -> AsyncIterator[T]:
        async for element in await self:
            yield element


def opens(method: Callable[P, Coroutine[Any, Any, C]]) -> Callable[P, Opening[C]]:
    """Allow `async with client.method()` for a method that returns a context manager, as in the blocking client."""

    @functools.wraps(method)
    def opening(*arguments: P.args, **options: P.kwargs) -> Opening[C]:
        return Opening(method(*arguments, **options))

    return opening
