"""The request messages of a streaming call, between their arrival and the handler."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from itertools import groupby
from typing import NoReturn, Self

from raftkv.load.allocations import Allocation
from raftkv.load.policy import MESSAGE_COST, READ_AHEAD_BYTES, READ_AHEAD_MESSAGES, UNCOUNTED_BYTES
from raftkv.load.scheduler import Scheduler
from raftkv.protocol.status import Code, StatusError
from raftkv.transport.grpc.counters import MethodCounters
from raftkv.transport.grpc.waiter import Waiter
from raftkv.transport.http.exchange import Disconnected

DIRECT_BYTES = 4 << 10
"""Size of a chunk, or of the waiting messages, above which a stream needs a task."""
DIRECT_MESSAGES = 64
"""Number of waiting messages from which a stream needs a task."""


@dataclass(eq=False, repr=False)
class Requests:
    """A queue of request messages, which the `Call` fills and the handler iterates over.

    Flow control slows down a client that sends faster than the handler reads: nothing more is read while
    `READ_AHEAD_BYTES` or `READ_AHEAD_MESSAGES` wait. A single message may be larger.
    """

    _cancel: Callable[[Exception], None]
    """Called when the client disconnects."""
    _calls: MethodCounters
    _allocation: Allocation
    """Counts the waiting messages as bytes in flight."""
    _scheduler: Scheduler
    merges_repeats: bool = False
    """Whether equal messages that wait in a row are returned, and cost, only once."""
    repeats: int = 1
    """Number of messages for which the latest one stands."""
    _admitted: int = 0
    """Number of waiting messages that the scheduler has counted."""
    _waiting: list[bytes] = field(default_factory=list)
    _waiting_bytes: int = 0
    _callback: Callable[[bytes], None] | None = None
    _try_take: Callable[[bytes], bool] | None = None
    _idle: bool = False
    """Whether the handler waits for the next message."""
    _ended: bool = False
    _incomplete_bytes: int = 0
    """Bytes that have arrived of the next message."""
    _error: Exception | None = None
    _arrived: Waiter = field(default_factory=Waiter)
    _taken: Waiter = field(default_factory=Waiter)
    _reader: asyncio.Task[None] | None = None
    _on_close: Callable[[], None] | None = None

    def close(self) -> None:
        """Stop receiving, and stop counting the waiting messages as bytes in flight."""
        if self._reader is not None:
            self._reader.cancel()
        if self._on_close is not None:
            self._on_close()
        self._reader = self._on_close = None
        self._allocation.release()

    # For the call

    def on_close(self, callback: Callable[[], None]) -> None:
        """Let `close` call a function."""
        self._on_close = callback

    def start_reader(self, read: Callable[[], Awaitable[None]]) -> None:
        """Run `read` in a task until `close`. It adds messages with `put`, and raises `Disconnected` in the end."""
        self._reader = asyncio.get_running_loop().create_task(self._run_reader(read))

    async def _run_reader(self, read: Callable[[], Awaitable[None]]) -> None:
        try:
            await read()
        except Disconnected:
            self._cancel(Disconnected())
        except Exception as error:
            self.fail(error)
        finally:
            self._allocation.release()

    async def put(self, message: bytes, incomplete_bytes: int = 0) -> None:
        """Add a message, which `incomplete_bytes` of the next one follow. Wait for memory, and for a slow handler."""
        self._take(message)
        if self._waiting_bytes > UNCOUNTED_BYTES or self._is_ahead():
            await self.count(incomplete_bytes)
        while self._is_ahead():
            await self._taken.wait()

    async def count(self, incomplete_bytes: int = 0) -> None:
        """Wait until the allocation covers the waiting messages and `incomplete_bytes` of the next one."""
        self._incomplete_bytes = incomplete_bytes
        await self._allocation.receive(self._held_bytes(), self._held_bytes())

    def take(self, messages: Iterable[bytes], incomplete_bytes: int) -> None:
        """Like `put`, without waiting: for small messages unless `is_busy`, and for all if `has_callback`."""
        self._incomplete_bytes = incomplete_bytes
        for message in messages:
            self._take(message)
        if self._waiting:
            self._update_allocation()

    def fail(self, error: Exception) -> None:
        """Let the handler get an error after the messages that wait."""
        self._error = error
        self._arrived.wake()

    @property
    def has_failed(self) -> bool:
        return self._error is not None

    @property
    def has_callback(self) -> bool:
        """Whether `for_each` takes all messages as they arrive."""
        return self._callback is not None

    @property
    def is_busy(self) -> bool:
        """Whether the handler has fallen behind."""
        return len(self._waiting) >= DIRECT_MESSAGES or self._waiting_bytes > DIRECT_BYTES

    def _is_ahead(self) -> bool:
        return self._waiting_bytes >= READ_AHEAD_BYTES or len(self._waiting) >= READ_AHEAD_MESSAGES

    def _take(self, message: bytes) -> None:
        self._calls.received += 1
        self._calls.received_bytes += len(message)
        if self._callback is not None:
            self._callback(message)
            return
        if self._idle and not self._waiting and self._try_take is not None and self._try_take(message):
            return
        self._waiting.append(message)
        self._waiting_bytes += len(message)
        self._scheduler.input.spend(1)
        self._arrived.wake()

    def _held_bytes(self) -> int:
        return self._waiting_bytes + self._incomplete_bytes

    def _update_allocation(self) -> None:
        self._allocation.resize(self._held_bytes())

    # For the handler

    def available(self) -> bool:
        return bool(self._waiting)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        while not self._waiting:
            if self._error is not None:
                self._raise_error()
            if self._ended:
                raise StopAsyncIteration
            self._idle = True
            try:
                await self._arrived.wait()
            finally:
                self._idle = False
        if not self._admitted:
            # One frame may hold hundreds of messages, but counts only for the first.
            self._admitted = len(list(groupby(self._waiting))) if self.merges_repeats else len(self._waiting)
            if self._admitted > 1:
                await self._scheduler.bursts.admit(MESSAGE_COST * self._admitted)
        self._admitted -= 1
        message, self.repeats = self._waiting.pop(0), 1
        while self.merges_repeats and self._waiting and self._waiting[0] == message:
            del self._waiting[0]
            self.repeats += 1
        self._waiting_bytes -= self.repeats * len(message)
        if self._allocation.bytes:
            self._update_allocation()
        self._taken.wake()
        return message

    def offer(self, try_take: Callable[[bytes], bool]) -> None:
        """Offer each message that the handler is already waiting for to `try_take`, which saves waking its task.

        The iteration returns all messages that were not taken, with the usual flow control.
        """
        self._try_take = try_take

    def stop(self) -> None:
        """End the iteration after the messages that wait, although the client may send more."""
        self._ended = True
        self._arrived.wake()

    async def for_each(self, callback: Callable[[bytes], None]) -> None:
        """Call `callback` with every message in the event-loop iteration that receives it. Return after the last one.

        An exception of `callback` ends the iteration and is raised here.
        """
        waiting, self._waiting = self._waiting, []
        self._waiting_bytes = 0
        for message in waiting:
            callback(message)
        self._callback = callback
        self._taken.wake()
        while not self._ended and self._error is None:
            await self._arrived.wait()
        if self._error is not None:
            self._raise_error()

    def _raise_error(self) -> NoReturn:
        """Raise the error that ended the requests, once, because keeping it would create a reference cycle."""
        error, self._error, self._ended = self._error, None, True
        assert error is not None
        try:
            raise error
        finally:
            del error

    async def only(self) -> bytes:
        """Return the single request of a server-streaming call.

        Raises:
            StatusError: INTERNAL if the client sent no message.
        """
        async for message in self:
            return message
        raise StatusError(Code.INTERNAL, "grpc: the call has no request message")
