"""The request messages of a streaming call, read ahead by a separate task unless they are few and small."""

import asyncio
from collections.abc import Awaitable, Callable, MutableMapping
from dataclasses import dataclass, field
from itertools import groupby
from typing import Any, NoReturn, Self

from raftkv.load.accounts import Account
from raftkv.load.allocations import Allocation
from raftkv.load.memory import unlimited_budget
from raftkv.load.policy import MESSAGE_COST, READ_AHEAD_BYTES, READ_AHEAD_MESSAGES, UNCOUNTED_BYTES
from raftkv.load.scheduler import Scheduler
from raftkv.protocol.status import Code, StatusError
from raftkv.transport.grpc.cancellation import Disconnected
from raftkv.transport.grpc.counters import MethodCounters
from raftkv.transport.grpc.framing import Deframer
from raftkv.transport.grpc.inflight import body_deadline, in_time
from raftkv.transport.grpc.waiter import Waiter
from raftkv.transport.http.asgi import Receive
from raftkv.transport.http.stream import Stream

DIRECT_BYTES = 4 << 10
"""Size of a chunk, or of the waiting messages, above which a stream needs a task."""
DIRECT_MESSAGES = 64
"""Number of waiting messages from which a stream needs a task."""


@dataclass(eq=False, repr=False)
class Requests:
    """Iterates over the request messages of a stream.

    `read` reads them in a task, which also notices when the client disconnects. On raftkv's own server, which cancels
    the call itself, a stream needs that task only once a message is large or incomplete, or the handler falls behind.
    Most watches and lease renewals never do.

    Flow control slows down a client that sends faster than the handler reads: nothing more is read while
    `READ_AHEAD_BYTES` or `READ_AHEAD_MESSAGES` wait. A single message may be larger.
    """

    _receive: Receive
    _deframer: Deframer
    _cancel: Callable[[Exception], None]
    """Called when the client disconnects."""
    _calls: MethodCounters
    _direct: Stream | None = None
    _allocation: Allocation = field(default_factory=lambda: Allocation(Account(unlimited_budget())))
    """Counts the waiting messages as bytes in flight."""
    _scheduler: Scheduler = field(default_factory=Scheduler)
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
    _message_deadline: float = 0.0
    """Loop time by which the current message must be complete; 0: none has started."""
    _error: Exception | None = None
    _arrived: Waiter = field(default_factory=Waiter)
    _taken: Waiter = field(default_factory=Waiter)
    _reader: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Begin to receive messages. Call `close` in the end."""
        direct = self._direct
        if direct is not None and not self._deframer.inflates and direct.unread_bytes <= UNCOUNTED_BYTES:
            direct.on_body(self._take_small)
        else:
            self._start_reader(b"")

    def close(self) -> None:
        """Stop receiving, and stop counting the waiting messages as bytes in flight."""
        if self._reader is not None:
            self._reader.cancel()
            self._reader = None
        if self._direct is not None:
            self._direct.end_on_body()
        self._allocation.release()

    def _take_small(self, data: bytes, last: bool) -> None:
        """Process a chunk of the body without a task, or leave it and all later ones to `read`."""
        busy = len(self._waiting) >= DIRECT_MESSAGES or self._waiting_bytes > DIRECT_BYTES
        if last or (not busy and len(data) <= DIRECT_BYTES):
            self._take_all(data, last)
            if self._deframer.waiting_bytes and self._error is None:
                # The rest of the message needs a deadline, and must count as in flight.
                self._start_reader(b"")
        else:
            self._start_reader(data)

    def _start_reader(self, first: bytes) -> None:
        if self._direct is not None:
            self._direct.end_on_body()
        self._reader = asyncio.get_running_loop().create_task(self.read(first))

    async def read(self, first: bytes = b"") -> None:
        """Read until the client disconnects, or until `close` cancels this. `first` is a chunk that has arrived."""
        event: MutableMapping[str, Any] = {"type": "http.request", "body": first, "more_body": True}
        try:
            while event["type"] != "http.disconnect":
                await self._take_chunk(event.pop("body", b""))
                if not self._ended and not event.get("more_body", False):
                    self._end()
                elif self._callback is not None and self._direct is not None:
                    self._direct.on_body(self._take_all)
                event = await self._next_event()
        except Exception as error:
            self._error = error
            self._arrived.wake()
        else:
            self._cancel(Disconnected())
        finally:
            self._allocation.release()

    async def _take_chunk(self, data: bytes) -> None:
        """Count a chunk as a buffer while it is split. A burst of small messages must not count as a large request."""
        account = self._allocation.account
        account.count_buffered(len(data))
        try:
            await self._split(data)
        finally:
            account.count_buffered(-len(data))

    async def _split(self, data: bytes) -> None:
        """Split a chunk into messages as fast as the handler takes them. Tiny ones need many times their size."""
        end = 0
        while end < len(data):
            start = end
            end += DIRECT_BYTES + max(0, self._deframer.expected_bytes - self._deframer.waiting_bytes)
            for message in self._deframer.feed(data[start:end]):
                self._message_deadline = 0.0
                self._take(message)
                if self._waiting_bytes > UNCOUNTED_BYTES or self._is_ahead():
                    await self._allocation.receive(self._held_bytes(), self._held_bytes())
                while self._is_ahead():
                    await self._taken.wait()
        await self._allocation.receive(self._held_bytes(), self._held_bytes())

    def _is_ahead(self) -> bool:
        return self._waiting_bytes >= READ_AHEAD_BYTES or len(self._waiting) >= READ_AHEAD_MESSAGES

    def _next_event(self) -> Awaitable[MutableMapping[str, Any]]:
        """Wait for the next ASGI event, with a deadline if a message has started."""
        if not self._deframer.waiting_bytes or self._callback is not None:
            self._message_deadline = 0.0
            return self._receive()
        self._message_deadline = self._message_deadline or body_deadline()
        return in_time(self._message_deadline, self._receive())

    def _take_all(self, data: bytes, last: bool) -> None:
        """Process a chunk of the body. Errors are raised when the handler asks for the next message."""
        if self._error is not None:
            return
        try:
            for message in self._deframer.feed(data):
                self._take(message)
            if self._waiting:
                self._update_allocation()
            if last:
                self._end()
        except Exception as error:
            self._error = error
            self._arrived.wake()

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
        return self._waiting_bytes + self._deframer.waiting_bytes

    def _update_allocation(self) -> None:
        self._allocation.resize(self._held_bytes())

    def _end(self) -> None:
        self._deframer.finish()
        self.stop()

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
