"""Sends the queued responses of watch streams without waking their tasks.

Responses are normally sent in the next event loop iteration, together with those of other streams, or immediately if a
queue fills up. If the client's flow-control window or the socket is full, the task of the call takes over.
"""

import asyncio
from collections import deque
from typing import Final

from raftkv.load.scheduler import IterationBudget
from raftkv.store.watch import SEND_BYTES, WatchHub, WatchStream
from raftkv.transport.grpc.framing import FramedMessages
from raftkv.transport.grpc.stream_responses import StreamResponses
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

    def __init__(self, hub: WatchHub, sender: WatchSender, responses: StreamResponses) -> None:
        self._sender = sender
        self._budget = sender.budget
        self.last_write = 0
        """Number of the latest write to this stream, among those to all streams."""
        self._responses = responses
        self._sent = 0
        """Number of responses taken from the queue."""
        self._half_closed = False
        self._needed_task = False
        """Whether the latest write left the stream congested."""
        self.call = Waiter()
        """Wakes the task of the call when it has something to do."""
        self.space = Waiter()
        """Wakes the reader of requests when responses have left the queue."""
        # A conversion to JSON must not delay the notification of other watchers, so such a stream queues more instead.
        send_now = self._write_queue if responses.is_direct else None
        self.watches: WatchStream = hub.open(self._on_ready, send_now, deep=send_now is None)

    def _on_ready(self) -> None:
        # The sender would only wake the task, but an iteration later, so a busy stream would fall behind.
        if self._needed_task:
            self.call.wake()
        else:
            self._sender.schedule(self)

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
        return self.watches.queue.size > 0 and self._responses.congested

    def send(self) -> bool:
        """Send queued responses. Return False if this event loop iteration's budget ran out first.

        Responses that must wait for a slow client are left to the task of the call.
        """
        self._write_queue()
        if self._responses.congested or self.finished:
            self.call.wake()
            return True
        return not self.watches.queue.size

    def _write_queue(self) -> None:
        """Send queued responses as far as the client and the budget allow."""
        responses = self._responses
        while self.watches.queue.size and not responses.congested and self._budget.left > 0:
            # Take about as much as the flow-control window allows. Any excess counts towards the in-flight limit, at
            # which the member refuses writes.
            taken = self._take(min(max(responses.available_window(), FRAME_BYTES), SEND_BYTES))
            self._budget.spend(len(taken.data))
            responses.write(taken)
            self._needed_task = responses.congested

    def _take(self, max_bytes: int) -> FramedMessages:
        data = self.watches.take(max_bytes)
        self.space.wake()
        self.last_write = self._sender.count_write()
        before, self._sent = self._sent, self.watches.queue.responses
        return FramedMessages(data, self._sent - before)
