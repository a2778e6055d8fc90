"""Watch responses. Each event is encoded once and shared by all watchers that want the same form.

A response is a head followed by encoded events (`mvcc.Events.encode`), in a length-prefixed gRPC message.
"""

import struct
from collections.abc import Sequence
from typing import Final

from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.protocol.wire import bytes_field, field_tag, int_field, true_field
from raftkv.store.cooperative import BATCH_ITEMS, BYTES_PER_UNIT, Task
from raftkv.store.mvcc import Events, responses

PREV_KV: Final = 1
NO_PUT: Final = 2
NO_DELETE: Final = 4
"""Options of a watcher, as bits: send previous values, filter out puts, filter out deletions."""

NO_ID: Final = -1
"""Watch ID of responses that concern no watcher, or all watchers of a stream."""
MAX_HEAD_BYTES: Final = 128
MERGE_BYTES = 256 << 10
"""Size above which no further revision is added to a response. The events of one revision always share a response."""
ENCODE_BYTES: Final = 1 << 20
"""Size of the events that are encoded in one step."""
_EVENT_BYTES: Final = 32
"""Upper bound of an event's size without its keys and values."""

CREATED: Final = true_field(rpc_pb2.WatchResponse, "created")
_CANCELED: Final = true_field(rpc_pb2.WatchResponse, "canceled")
_FRAGMENT: Final = true_field(rpc_pb2.WatchResponse, "fragment")
_WATCH_ID: Final = field_tag(rpc_pb2.WatchResponse, "watch_id")
_WATCH_COMPACT_REVISION: Final = field_tag(rpc_pb2.WatchResponse, "compact_revision")
_WATCH_CANCEL_REASON: Final = field_tag(rpc_pb2.WatchResponse, "cancel_reason")
_PREFIX: Final = struct.Struct(">BI")


class EventBatch:
    """The events of one response: whole revisions from `first` to `last`, shared by all watchers that receive them."""

    __slots__ = ("_heads", "chunks", "count", "first", "header", "last", "size", "used")

    def __init__(self) -> None:
        self.first = self.last = 0
        self.count = 0
        """Number of events. It is 0 if the options have filtered out all changes."""
        self.used = 0
        """Index of the first change that is left for the next response."""
        self.chunks: list[bytes] = []
        """The events, joined into chunks that each fit into a fragment, or are a single larger event."""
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

    def fragment_head(self, watch_id: int, chunk: int) -> bytes:
        """Return the head of a response with only one of the chunks."""
        more = _FRAGMENT if chunk < len(self.chunks) - 1 else b""
        fields = self.header + int_field(_WATCH_ID, watch_id) + more
        return _PREFIX.pack(0, len(fields) + len(self.chunks[chunk])) + fields


def merge(batches: list[EventBatch]) -> EventBatch:
    """Return consecutive batches as one. Together, they must fit into a fragment."""
    if len(batches) == 1:
        return batches[0]
    merged = EventBatch()
    merged.first, merged.last, merged.header = batches[0].first, batches[-1].last, batches[-1].header
    merged.count = sum(batch.count for batch in batches)
    merged.chunks.append(b"".join([batch.chunks[0] for batch in batches]))
    merged.size = len(merged.chunks[0])
    return merged


def next_batch(
    events: Events, changes: Sequence[int], start: int, options: int, fragment_bytes: int
) -> Task[EventBatch]:
    """Encode the events of a watcher's next response. The caller sets the header.

    Args:
        events: the open reader of the history.
        changes: the record numbers of the changes to the watched keys, in order.
        start: index in `changes` at which the watcher continues.
        options: the watcher's bits of `PREV_KV`, `NO_PUT` and `NO_DELETE`.
        fragment_bytes: maximum size of a response fragment. A single event may exceed it.

    Raises:
        StatusError: RESOURCE_EXHAUSTED if the events of a revision fit into no message, or exceed `Events.max_bytes`.
            Nothing was read then.
        StoreDamaged: a version cannot be read, or fails its checksum.
    """
    batch, with_previous = EventBatch(), bool(options & PREV_KV)
    groups: list[list[int]] = [[]]
    at, size, grouped = start, 0, 0
    while at < len(changes):
        revision, deleted, event_bytes = events.describe(changes[at], with_previous)
        if not options & (NO_DELETE if deleted else NO_PUT):
            if revision != batch.last and size >= MERGE_BYTES:
                break
            if len(groups[-1]) == BATCH_ITEMS or size - grouped >= ENCODE_BYTES:
                groups.append([])
                grouped = size
            groups[-1].append(changes[at])
            batch.first, batch.last = batch.first or revision, revision
            batch.count += 1
            size += event_bytes + _EVENT_BYTES
        at += 1
        if not (at - start) % BATCH_ITEMS:
            yield BATCH_ITEMS
    batch.used = at
    if size + MAX_HEAD_BYTES > min(responses.MAX_RESPONSE_BYTES, events.max_bytes):
        limit = "this member's memory limit allows" if size > events.max_bytes else "a gRPC message can hold"
        raise StatusError(
            Code.RESOURCE_EXHAUSTED,
            f"raftkv: the events of revision {batch.last} have about {size} bytes, more than {limit}: "
            "read the keys again, and watch from there",
        )
    chunk: list[bytes] = []
    size = 0
    for numbers in groups:
        encoded = yield from events.encode(numbers, with_previous)
        before = batch.size
        for event in encoded:
            if chunk and size + len(event) + MAX_HEAD_BYTES > fragment_bytes:
                batch.chunks.append(b"".join(chunk))
                chunk, size = [], 0
            chunk.append(event)
            size += len(event)
            batch.size += len(event)
        yield 1 + 2 * len(encoded) + (batch.size - before) // BYTES_PER_UNIT
    # `join` does not copy a single event.
    batch.chunks.append(b"".join(chunk))
    return batch


def encode_response(header: bytes, watch_id: int, fields: bytes = b"") -> bytes:
    """Encode a WatchResponse. Without further fields, it reports progress."""
    message = header + int_field(_WATCH_ID, watch_id) + fields
    return _PREFIX.pack(0, len(message)) + message


def encode_canceled(
    header: bytes, watch_id: int, *, created: bool = False, compact_revision: int = 0, reason: str = ""
) -> bytes:
    """Encode the response that cancels a watcher or rejects its creation.

    Args:
        header: the encoded response header.
        watch_id: the watcher's ID, or `NO_ID` for a rejected creation.
        created: whether this answers a create request.
        compact_revision: the compacted revision if the watcher needs history below it, otherwise 0.
        reason: the `cancel_reason` for the client, if any.
    """
    fields = (CREATED if created else b"") + _CANCELED + int_field(_WATCH_COMPACT_REVISION, compact_revision)
    if reason:
        fields += bytes_field(_WATCH_CANCEL_REASON, reason.encode())
    return encode_response(header, watch_id, fields)
