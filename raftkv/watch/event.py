"""Watch responses. Each event is encoded once and shared by all watchers that want the same form.

A response is a head followed by encoded events (`mvcc.Event.encoded`), in a length-prefixed gRPC message.
"""

import struct
from bisect import bisect_left
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Final

from raftkv.mvcc import Event
from raftkv.pb import rpc_pb2
from raftkv.wire import bytes_field, field_tag, int_field, true_field

PREV_KV = 1
NO_PUT = 2
NO_DELETE = 4
"""Options of a watcher, as bits: send previous values, filter out puts, filter out deletions."""

NO_ID = -1
"""Watch ID of responses that concern no watcher, or all watchers of a stream."""
MAX_HEAD_BYTES = 128
MERGE_BYTES = 256 << 10
"""Size above which no further revision is added to a response. The events of one revision always share a response."""

CREATED: Final = true_field(rpc_pb2.WatchResponse, "created")
_CANCELED: Final = true_field(rpc_pb2.WatchResponse, "canceled")
_FRAGMENT: Final = true_field(rpc_pb2.WatchResponse, "fragment")
_WATCH_ID: Final = field_tag(rpc_pb2.WatchResponse, "watch_id")
_WATCH_COMPACT_REVISION: Final = field_tag(rpc_pb2.WatchResponse, "compact_revision")
_WATCH_CANCEL_REASON: Final = field_tag(rpc_pb2.WatchResponse, "cancel_reason")
_PREFIX = struct.Struct(">BI")
_REVISION = attrgetter("revision")


class EventBatch:
    """The events of one response: whole revisions from `first` to `last`, shared by all watchers that receive them."""

    __slots__ = ("_heads", "data", "events", "first", "following", "header", "last", "size")

    def __init__(self, first: int) -> None:
        self.first = self.last = first
        self.following = 0
        """First revision of the next response for the same events; 0: this is the last one."""
        self.events: list[bytes] = []
        self.data = b""
        """All events, joined."""
        self.size = 0
        self.header = b""
        """Encoded response header."""
        self._heads: dict[int, bytes] = {}
        """Heads by watch ID. Watchers of different streams mostly have the same few IDs."""

    def head(self, watch_id: int) -> bytes:
        """Return the part of the response before the events, of at most `MAX_HEAD_BYTES`."""
        head = self._heads.get(watch_id)
        if head is None:
            fields = self.header + int_field(_WATCH_ID, watch_id)
            head = self._heads[watch_id] = _PREFIX.pack(0, len(fields) + self.size) + fields
        return head

    def fragments(self, watch_id: int, max_bytes: int) -> list[bytes]:
        """Split the response between events into responses below `max_bytes`. A larger event gets its own response."""
        base = len(self.header) + len(int_field(_WATCH_ID, watch_id)) + len(_FRAGMENT)
        groups: list[list[bytes]] = []
        size = max_bytes
        for event in self.events:
            if size + len(event) >= max_bytes:
                groups.append([])
                size = base
            groups[-1].append(event)
            size += len(event)
        last = groups.pop()
        fragments = [encode_response(self.header, watch_id, _FRAGMENT + b"".join(group)) for group in groups]
        return [*fragments, encode_response(self.header, watch_id, b"".join(last))]


def batch_events(
    events: Sequence[Event], options: int, min_revision: int, header: Callable[[int], bytes]
) -> list[EventBatch]:
    """Group the events that a watcher with these options wants, starting at `min_revision`, into responses. Events are
    in order."""
    batches: list[EventBatch] = []
    while (batch := first_batch(events, options, min_revision, header)) is not None:
        batches.append(batch)
        if not batch.following:
            break
        min_revision = batch.following
    return batches


def first_batch(
    events: Sequence[Event],
    options: int,
    min_revision: int,
    header: Callable[[int], bytes],
    overdue: Callable[[], bool] | None = None,
) -> EventBatch | None:
    """Return the first response of `batch_events`, or None if there is none. It ends early once `overdue` is true."""
    batch: EventBatch | None = None
    start = bisect_left(events, min_revision, key=_REVISION) if events and events[0].revision < min_revision else 0
    for position in range(start, len(events)):
        event = events[position]
        if options & (NO_DELETE if event.deleted else NO_PUT):
            continue
        if batch is None:
            batch = EventBatch(event.revision)
        elif event.revision != batch.last and (batch.size >= MERGE_BYTES or (overdue is not None and overdue())):
            batch.following = event.revision
            break
        encoded = event.encoded(bool(options & PREV_KV))
        batch.last = event.revision
        batch.events.append(encoded)
        batch.size += len(encoded)
    if batch is not None:
        batch.header = header(batch.last)
        # `join` does not copy a single event.
        batch.data = b"".join(batch.events)
    return batch


def encode_response(header: bytes, watch_id: int, fields: bytes = b"") -> bytes:
    """Encode a WatchResponse. Without further fields, it reports progress."""
    message = header + int_field(_WATCH_ID, watch_id) + fields
    return _PREFIX.pack(0, len(message)) + message


def encode_canceled(
    header: bytes, watch_id: int, *, created: bool = False, compact_revision: int = 0, reason: str = ""
) -> bytes:
    """Encode the last response of a watcher, or with `created`, the response to a rejected creation.

    `compact_revision` is set if the watcher needs history that was compacted.
    """
    fields = (CREATED if created else b"") + _CANCELED + int_field(_WATCH_COMPACT_REVISION, compact_revision)
    if reason:
        fields += bytes_field(_WATCH_CANCEL_REASON, reason.encode())
    return encode_response(header, watch_id, fields)
