"""Sends the queued responses of watch streams without waking their tasks.

Responses are normally sent in the next event loop iteration, together with those of other streams, or immediately if a
queue fills up. If the client's flow-control window or the socket is full, the task of the call takes over.
"""

from typing import Final

from raftkv.load.memory import Holder
from raftkv.load.scheduler import Group, Scheduler
from raftkv.store.watch import SEND_BYTES, WatchHub, WatchStream
from raftkv.transport.grpc.stream_responses import StreamResponses
from raftkv.transport.grpc.waiter import Waiter
from raftkv.transport.http.frames import FRAME_BYTES

WRITE_COST: Final = 20
"""Cost of a write to a stream, without its data."""
WRITTEN_BYTES_PER_UNIT: Final = 1 << 10


class Outlet(Holder):
    """A stream of the hub, and the way from its queue to the client of one call."""

    def __init__(self, hub: WatchHub, scheduler: Scheduler, responses: StreamResponses) -> None:
        super().__init__()
        self._streams = scheduler.watch_streams
        self._bytes = scheduler.watch_bytes
        self._scheduled = False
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
        self.watches.on_queued = responses.on_sent

    def _on_ready(self) -> None:
        # The scheduler would only wake the task, but an iteration later, so a busy stream would fall behind.
        if self._needed_task:
            self.call.wake()
        else:
            self._schedule(self._streams)

    def _schedule(self, group: Group) -> None:
        if not self._scheduled:
            self._scheduled = True
            group.defer(self._take_turn)

    def _take_turn(self) -> int:
        self._scheduled = False
        self.send()
        return WRITE_COST

    def half_close(self) -> None:
        """Record that the client's last request has been handled."""
        self._half_closed = True

    @property
    def finished(self) -> bool:
        """Whether all responses are sent, there is no watcher, and none can be created any more."""
        return self._half_closed and not self.watches.watchers and not self.watches.queue.size

    def buffered(self) -> int:
        return self.watches.queue.size if self._responses.congested else 0

    def lasting(self) -> int:
        return self.watches.watcher_bytes

    def send(self) -> None:
        """Send queued responses, and continue in a later iteration if this one has no room for all.

        Responses that must wait for a slow client are left to the task of the call.
        """
        self._write_queue()
        if self._responses.congested or self.finished:
            self.call.wake()
        elif self.watches.queue.size:
            self._schedule(self._bytes)

    def _write_queue(self) -> None:
        """Send queued responses as far as the client and the scheduler allow."""
        responses = self._responses
        while self.watches.queue.size and not responses.congested and self._bytes.left > 0:
            # Take about as much as the flow-control window allows, because any excess waits in a buffer.
            data = self.watches.take(min(max(responses.available_window(), FRAME_BYTES), SEND_BYTES))
            self.space.wake()
            self.stalled_since = 0.0
            self._bytes.spend(len(data) // WRITTEN_BYTES_PER_UNIT)
            before, self._sent = self._sent, self.watches.queue.responses
            responses.write_framed(data, self._sent - before)
            self._needed_task = responses.congested
