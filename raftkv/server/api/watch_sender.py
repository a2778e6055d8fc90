"""Sends the queued responses of watch streams without waking their tasks.

Responses are normally sent in the next event loop iteration, together with those of other streams, or immediately if a
queue fills up. If the client's flow-control window or the socket is full, the task of the call takes over.
"""

import asyncio
from collections import deque
from functools import partial
from typing import Final

from raftkv.load.scheduler import IterationBudget
from raftkv.store.watch import SEND_BYTES, WatchHub, WatchStream
from raftkv.transport.grpc.framing import FramedMessages
from raftkv.transport.grpc.method import Context
from raftkv.transport.grpc.waiter import Waiter
from raftkv.transport.http.frames import FRAME_BYTES

STREAMS_PER_ITERATION: Final = 500
"""Number of streams whose responses are sent per event loop iteration, which takes a few milliseconds."""
BYTES_PER_ITERATION: Final = 32 << 20
"""Bytes sent to all streams per event loop iteration, which takes about 30 ms."""


class WatchSender:
    """Schedules the sending of all watch streams of a member."""

    def __init__(self) -> None:
        self.budget = IterationBudget(BYTES_PER_ITERATION)
        self._ready: deque[Outlet] = deque()
        self._scheduled: set[Outlet] = set()
        """The streams in `_ready`."""
        self._writes = 0

    def count_write(self) -> int:
        """Count a write to any stream, and return its number."""
        self._writes += 1
        return self._writes

    def schedule(self, outlet: "Outlet") -> None:
        """Send the responses of a stream in the next event loop iteration, together with those of others."""
        if outlet in self._scheduled:
            return
        self._scheduled.add(outlet)
        if not self._ready:
            asyncio.get_running_loop().call_soon(self._send)
        self._ready.append(outlet)

    def _send(self) -> None:
        for _ in range(min(len(self._ready), STREAMS_PER_ITERATION)):
            if self.budget.left <= 0:
                break
            outlet = self._ready[0]
            # The stream stays in the queue during `send`, so that `schedule` does not start another round.
            if outlet.send():
                self._scheduled.remove(self._ready.popleft())
            else:
                self._ready.rotate(-1)
        if self._ready:
            asyncio.get_running_loop().call_soon(self._send)


class Outlet:
    """A stream of the hub, and the way from its queue to the client of one call."""

    def __init__(self, hub: WatchHub, sender: WatchSender, context: Context) -> None:
        self._sender = sender
        self._budget = sender.budget
        self.last_write = 0
        """Number of the latest write to this stream, among those to all streams."""
        self._push = context.push
        self._try_send = context.try_send
        self._refused: FramedMessages | None = None
        """Responses that `_try_send` did not accept. They precede the queue."""
        self._sent = 0
        """Number of responses taken from the queue."""
        self._half_closed = False
        self.call = Waiter()
        """Wakes the task of the call when it has something to do."""
        self.space = Waiter()
        """Wakes the reader of requests when responses have left the queue."""
        self.watches: WatchStream
        if context.push is not None:
            self.watches = hub.open(partial(sender.schedule, self), self._push_queue)
        elif context.try_send is not None:
            self.watches = hub.open(partial(sender.schedule, self), deep=True)
        else:
            self.watches = hub.open(self.call.wake, deep=True)

    def half_close(self) -> None:
        """Record that the client's last request has been handled."""
        self._half_closed = True

    @property
    def finished(self) -> bool:
        """Whether all responses are sent, there is no watcher, and none can be created any more."""
        return self._half_closed and not self.watches.watchers and not self.watches.queue.size

    @property
    def stalled(self) -> bool:
        """Whether queued responses wait for the client to read earlier ones."""
        return self.watches.queue.size > 0 and (not self.call.awaited if self._push is None else self._push.congested)

    def take(self) -> FramedMessages | None:
        """Return the next responses for the task of the call to send, or None if there are none."""
        refused, self._refused = self._refused, None
        return self._take(SEND_BYTES) if refused is None and self.watches.queue.size else refused

    def send(self) -> bool:
        """Send queued responses. Return False if this event loop iteration's budget ran out first.

        Responses that must wait for a slow client are left to the task of the call.
        """
        push, queue = self._push, self.watches.queue
        if push is not None:
            self._push_queue()
            if queue.size and not push.congested:
                return False
        elif self._try_send is not None and self.call.awaited and 0 < queue.size <= SEND_BYTES:
            responses = self._take(SEND_BYTES)
            self._budget.spend(len(responses.data))
            if not self._try_send(responses):
                self._refused = responses
        if queue.size or self._refused is not None or self.finished:
            self.call.wake()
        return True

    def _push_queue(self) -> None:
        """Send queued responses as far as the client and the budget allow."""
        push = self._push
        assert push is not None
        while self.watches.queue.size and not push.congested and self._budget.left > 0:
            # Take about as much as the flow-control window allows. Any excess counts towards the in-flight limit, at
            # which the member refuses writes.
            responses = self._take(min(max(push.available_window(), FRAME_BYTES), SEND_BYTES))
            self._budget.spend(len(responses.data))
            push(responses)

    def _take(self, max_bytes: int) -> FramedMessages:
        data = self.watches.take(max_bytes)
        self.space.wake()
        self.last_write = self._sender.count_write()
        before, self._sent = self._sent, self.watches.queue.responses
        return FramedMessages(data, self._sent - before)
