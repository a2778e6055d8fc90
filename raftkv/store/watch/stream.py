"""A watch stream: the watchers of one client, its requests, and the responses that enter its queue."""

from abc import abstractmethod
from collections.abc import Callable, Iterator
from itertools import count, filterfalse
from typing import Final

from raftkv import errors
from raftkv.load.tasks import OPERATION_COST
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import GO_NAMES, Code
from raftkv.store.mvcc.interval import EVERYTHING, Interval, interval
from raftkv.store.watch import event as wire
from raftkv.store.watch.event import NO_DELETE, NO_PUT, PREV_KV, EventBatch
from raftkv.store.watch.lag import Lag
from raftkv.store.watch.queue import ResponseQueue, WatchMemory

WATCHER_BYTES: Final = 1 << 10
"""Memory of a watcher without its keys. Measured with many watchers on one stream: 0.9 KiB."""
REPORT_BYTES: Final = 1 << 10
"""Step in which queued events are reported. It spares the fan-out a call for each small event."""

_FILTERS: dict[int, int] = {
    rpc_pb2.WatchCreateRequest.NOPUT: NO_PUT,
    rpc_pb2.WatchCreateRequest.NODELETE: NO_DELETE,
}

EMPTY_RANGE: Final = "mvcc: watcher range is empty"
DUPLICATE_ID: Final = "mvcc: duplicate watch ID provided on the WatchStream"


def cancel_reason(code: Code, message: str) -> str:
    """Return a status as the reason for which a watcher is cancelled, in the words of Go's gRPC."""
    return f"rpc error: code = {GO_NAMES[code]} desc = {message}"


TOO_MANY: Final = cancel_reason(Code.RESOURCE_EXHAUSTED, "raftkv: watchers use all the memory: raise the memory limit")


class ReadPermit:
    """The watchers that rely on one permission to read."""

    def __init__(self) -> None:
        self.watchers: dict[Watcher, None] = {}
        self.recheck: Callable[[Watcher], bool] | None = None
        """Set while the permission is in doubt. It returns whether a watcher may continue, and otherwise cancels it."""


class Watcher:
    """One watcher of a stream."""

    __slots__ = (
        "fragment",
        "group",
        "history_end",
        "id",
        "next_lookup",
        "next_revision",
        "options",
        "permit",
        "progress_notify",
        "quiet",
        "span",
        "start_revision",
        "stream",
    )

    def __init__(self, stream: WatchStream, watch_id: int, request: rpc_pb2.WatchCreateRequest) -> None:
        self.stream = stream
        self.id = watch_id
        self.span = watched_interval(request)
        self.options = PREV_KV if request.prev_kv else 0
        for unwanted in request.filters:
            self.options |= _FILTERS.get(unwanted, 0)
        self.group = (self.span, self.options)
        self.fragment = request.fragment
        self.progress_notify = request.progress_notify
        self.quiet = True
        """Whether it has received nothing since the last periodic progress notification."""
        self.next_revision = 0
        """First revision whose events it still needs. For a synced watcher, only a lower bound."""
        self.next_lookup = 0
        """Value of `next_revision` from which its history is looked up again, instead of scanned."""
        self.start_revision = request.start_revision
        self.history_end = 0
        """The store's revision at its creation. The events up to it are history, and may share a response."""
        self.permit: ReadPermit | None = None

    def rely_on(self, permit: ReadPermit | None) -> None:
        """Move the watcher to another permit, or to none."""
        if self.permit is not None:
            self.permit.watchers.pop(self, None)
        self.permit = permit
        if permit is not None:
            permit.watchers[self] = None

    @property
    def held_bytes(self) -> int:
        """Estimated memory of this watcher, including the bounds of its interval."""
        first, end = self.span
        return WATCHER_BYTES + len(first) + len(end or b"")


class WatchStream:
    """The watchers of one client, and the queue of its responses.

    Invariants:
    1. A watcher is either in `unsynced` or in the hub's index.
    """

    __slots__ = (
        "_hub",
        "_ids",
        "_progress_due",
        "_send_now",
        "_unreported_bytes",
        "closed",
        "events_sent",
        "future",
        "lag",
        "notified",
        "on_queued",
        "on_watcher_bytes",
        "progress_requested",
        "queue",
        "reported_revision",
        "unsynced",
        "watcher_bytes",
        "watchers",
    )

    def __init__(
        self, hub: StreamHub, on_ready: Callable[[], None], send_now: Callable[[], None] | None, deep: bool
    ) -> None:
        """Create a stream without watchers. Call `WatchHub.open` instead.

        Args:
            on_ready: called when the queue is no longer empty.
            send_now: called while the queue fills up, to send what the client accepts; None if that is not possible.
            deep: whether the queue may grow to `DEEP_QUEUE_BYTES`, for a stream that cannot send at once.
        """
        self._hub = hub
        self._ids = count()
        self._send_now = send_now
        self.queue = ResponseQueue(hub.memory, on_ready, deep=deep)
        self.watchers: dict[int, Watcher] = {}
        self.unsynced: dict[Watcher, None] = {}
        self.lag: Lag | None = None
        """Set once unsynced watchers have had to wait for the client, until all are synced."""
        self.future: dict[Watcher, None] = {}
        """The watchers whose start revision the store may not have reached."""
        self.notified: dict[Watcher, None] = {}
        """The watchers that have set `progress_notify`."""
        self.progress_requested = False
        self.reported_revision = 0
        """Revision of the latest answer to a progress request."""
        self._progress_due: list[Watcher] = []
        """The watchers that `progress_steps` has yet to visit, in reverse order."""
        self.closed = False
        self.events_sent = 0
        self.on_queued: Callable[[int, bytes], None] | None = None
        """Receives the bytes of queued responses, and for events the key of the watcher that fills `REPORT_BYTES`."""
        self._unreported_bytes = 0
        self.watcher_bytes = 0
        """Memory of this stream's watchers."""
        self.on_watcher_bytes: Callable[[int], None] | None = None
        """Called with each change of `watcher_bytes`."""

    # Requests of the client

    def create(
        self,
        request: rpc_pb2.WatchCreateRequest,
        *,
        bounded: bool = True,
        connection_bytes: int = 0,
        permit: ReadPermit | None = None,
    ) -> Code:
        """Create a watcher and return the status. If it is rejected, queue a response with the reason.

        Args:
            bounded: whether it is rejected if there is no free memory, or if its connection crowds out others.
            connection_bytes: the memory of all watchers of the client's connection.
            permit: the permission that the watcher relies on; None: it needs none.
        """
        code, reason = self._check(request, bounded, connection_bytes)
        if code is not Code.OK:
            self.reject(reason)
            return code
        watch_id = request.watch_id or next(filterfalse(self.watchers.__contains__, self._ids))
        watcher = Watcher(self, watch_id, request)
        watcher.rely_on(permit)
        self.watchers[watcher.id] = watcher
        if watcher.progress_notify:
            self.notified[watcher] = None
        self._count(watcher.held_bytes)
        self.respond(wire.encode_response(self._hub.header(), watcher.id, wire.CREATED))
        self._hub.join(watcher, request.start_revision)
        return Code.OK

    def respond(self, response: bytes) -> None:
        """Queue a response without events."""
        self.queue.add(response)
        if self.on_queued is not None:
            self.on_queued(len(response), b"")

    def reject(self, reason: str) -> None:
        """Tell the client why a watcher was not created."""
        self.respond(wire.encode_canceled(self._hub.header(), wire.NO_ID, created=True, reason=reason))

    def _check(self, request: rpc_pb2.WatchCreateRequest, bounded: bool, connection_bytes: int) -> tuple[Code, str]:
        if request.start_revision < 0:
            return errors.Compacted.CODE, errors.Compacted.TEXT
        first, end = watched_interval(request)
        if end is not None and end <= first:
            return Code.INVALID_ARGUMENT, EMPTY_RANGE
        if request.watch_id in self.watchers and request.watch_id:
            return Code.INVALID_ARGUMENT, DUPLICATE_ID
        if bounded and not self._hub.admit_watcher(connection_bytes):
            return Code.RESOURCE_EXHAUSTED, TOO_MANY
        return Code.OK, ""

    def cancel(self, watch_id: int, reason: str = "", compact_revision: int = 0) -> None:
        """Cancel a watcher, and ignore an unknown ID. `reason` is empty if the client asked for it.

        As in etcd, events that have not entered the queue are dropped.
        """
        watcher = self.watchers.get(watch_id)
        if watcher is not None:
            self._remove(watcher)
            # When history is compacted, etcd omits the revision from the header.
            header = self._hub.header(0 if compact_revision else None)
            self.respond(wire.encode_canceled(header, watch_id, compact_revision=compact_revision, reason=reason))

    def request_progress(self, eager: bool = True) -> None:
        """Report the store's revision as soon as all watchers are synced. If `eager`, report the next ones too."""
        self.progress_requested = True
        self._hub.answer_progress(self)
        if eager and self.notified:
            self._hub.start_eager_progress(self)

    def eager_progress(self, revision: int) -> int:
        """Report the store's `revision` to synced watchers with `progress_notify` that lack it. Return their number."""
        # Notifications must not fill the queue, which would make its watchers unsynced.
        if self._hub.memory.queues_full or self.reported_revision == revision:
            return 0
        sent = 0
        for watcher in list(self.notified):
            if self._lacks_only_progress(watcher, revision) and self.queue.has_room and self.may_receive(watcher):
                watcher.next_revision = revision + 1
                self.respond(wire.encode_response(self._hub.header(), watcher.id))
                sent += 1
        return sent

    def _lacks_only_progress(self, watcher: Watcher, revision: int) -> bool:
        return watcher.next_revision <= revision and self._hub.is_synced(watcher)

    def periodic_progress(self) -> None:
        """Send progress notifications to watchers that asked for them and have received nothing since the last call."""
        if not self._progress_due:
            self._progress_due = list(self.watchers.values())[::-1]
        self._hub.start_chore(self.progress_steps())

    def progress_steps(self) -> Iterator[int]:
        """Continue `periodic_progress` until it is done or postponed. Yield the cost of each step."""
        while self._progress_due and not self._hub.postpones(self):
            watcher = self._progress_due.pop()
            wanted = watcher.progress_notify and watcher.quiet and self.watchers.get(watcher.id) is watcher
            if wanted and not self.queue.full and self._hub.is_synced(watcher):
                self.respond(wire.encode_response(self._hub.header(), watcher.id))
            watcher.quiet = True
            yield OPERATION_COST if wanted else 1

    def awaited_revision(self, revision: int) -> int:
        """Return the start revision of any watcher that starts after the store's `revision`, or 0."""
        while self.future:
            watcher = self.future.popitem()[0]
            if watcher.start_revision > revision:
                self.future[watcher] = None
                return watcher.start_revision
        return 0

    def close(self) -> None:
        """Remove all watchers and drop all responses. Safe to call twice."""
        self.closed = True
        self.queue.close()
        self._send_now = self.on_queued = None
        self._hub.closed(self)
        self._count(-self.watcher_bytes)
        self.watchers, self.future, self.notified, self._progress_due = {}, {}, {}, []

    def _remove(self, watcher: Watcher) -> None:
        del self.watchers[watcher.id]
        self.future.pop(watcher, None)
        self.notified.pop(watcher, None)
        self._count(-watcher.held_bytes)
        self._hub.leave(watcher)

    def _count(self, change: int) -> None:
        self.watcher_bytes += change
        self._hub.memory.count_watchers(change)
        if self.on_watcher_bytes is not None:
            self.on_watcher_bytes(change)

    # Responses

    def may_receive(self, watcher: Watcher) -> bool:
        """Return whether a watcher may still receive events. Cancel it if it has lost its permission."""
        recheck = None if watcher.permit is None else watcher.permit.recheck
        return not self.closed and (recheck is None or recheck(watcher))

    def send(self, watcher: Watcher, batch: EventBatch) -> None:
        """Queue events for a watcher. The queue must not be full."""
        watcher.quiet = False
        self.events_sent += batch.count
        messages = batch.fragments if watcher.fragment else len(batch.responses)
        for buffer in batch.encode(watcher.id, watcher.fragment):
            self.queue.add(buffer, messages)
            self._unreported_bytes += len(buffer)
            messages = 0
        if self._unreported_bytes >= REPORT_BYTES and self.on_queued is not None:
            steps, self._unreported_bytes = divmod(self._unreported_bytes, REPORT_BYTES)
            self.on_queued(steps * REPORT_BYTES, watcher.span[0])

    def make_room(self) -> None:
        """Send what the client accepts if the queue is filling up. Within `take`, this would reorder the data."""
        if self._send_now is not None and not self.queue.has_room:
            self._send_now()

    def take(self, max_bytes: int = 0) -> bytes:
        """Remove and return the next messages to send, as `ResponseQueue.take` does. Unsynced watchers may then
        continue."""
        data = self.queue.take(max_bytes)
        if self.unsynced:
            self._hub.resume(self)
        self._hub.answer_progress(self)
        return data


class StreamHub:
    """A stream's interface to the hub.

    This is a base class instead of a protocol, because mypyc looks up the methods of a protocol by name at each call.
    """

    def __init__(self, memory: WatchMemory) -> None:
        self.memory = memory

    @abstractmethod
    def header(self, revision: int | None = None) -> bytes:
        """Return an encoded response header, by default with the store's revision."""

    @abstractmethod
    def admit_watcher(self, connection_bytes: int = 0) -> bool:
        """Return whether there is memory for another watcher, and count the rejection otherwise."""

    @abstractmethod
    def join(self, watcher: Watcher, start_revision: int) -> None:
        """Start a new watcher at a revision; 0: with the next change."""

    @abstractmethod
    def leave(self, watcher: Watcher) -> None:
        """Stop a watcher."""

    @abstractmethod
    def is_synced(self, watcher: Watcher) -> bool:
        """Return whether the watcher has started and its queue has received all its events."""

    @abstractmethod
    def resume(self, stream: WatchStream) -> None:
        """Record that the client of a stream has read, and let its unsynced watchers continue if there is room."""

    @abstractmethod
    def start_chore(self, steps: Iterator[int]) -> None:
        """Run the first few steps of a chore now, and leave the others to `fan_out`."""

    @abstractmethod
    def answer_progress(self, stream: WatchStream) -> None:
        """Answer the stream's progress request, if it has one and is synced."""

    @abstractmethod
    def start_eager_progress(self, stream: WatchStream) -> None:
        """Send a stream eager progress notifications for a short time."""

    @abstractmethod
    def postpones(self, stream: WatchStream) -> bool:
        """Return whether a stream's periodic progress notifications must wait. `notify` then sends them."""

    @abstractmethod
    def closed(self, stream: WatchStream) -> None:
        """Forget a stream, and stop its watchers."""


def watched_interval(request: rpc_pb2.WatchCreateRequest) -> Interval:
    """Return the interval that a request asks to watch."""
    return interval(request.key or EVERYTHING, request.range_end)
