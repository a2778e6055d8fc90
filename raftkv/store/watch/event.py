"""Watch responses. Each event is encoded once and shared by all watchers that want the same form.

A response is a head followed by encoded events (`mvcc.Events.encode`), in a length-prefixed gRPC message.
"""

import struct
from collections.abc import Callable, Sequence
from typing import Final

from raftkv.load.tasks import BATCH_ITEMS, BYTES_PER_UNIT, Task
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.protocol.wire import bytes_field, field_tag, int_field, true_field
from raftkv.store.mvcc import Events, responses

PREV_KV: Final = 1
NO_PUT: Final = 2
NO_DELETE: Final = 4
"""Options of a watcher, as bits: send previous values, filter out puts, filter out deletions."""

NO_ID: Final = -1
"""Watch ID of responses that concern no watcher, or all watchers of a stream."""
MAX_HEAD_BYTES: Final = 128
MERGE_BYTES = 256 << 10
"""Size above which no further revision is added to a merged response. A revision is never split."""
SERIES_BYTES = 64 << 10
"""Size above which no further response is added to a batch."""
COPIED_BYTES = 1 << 10
"""Size below which the events of a message are copied for each watch ID. That is cheaper than queueing them apart."""
ENCODE_BYTES: Final = 1 << 20
"""Size of the events that are encoded in one step."""
_EVENT_BYTES: Final = 32
"""Upper bound of an event's size without its keys and values."""
_HEAD_BYTES: Final = 40
"""Typical size of a message without its events."""

CREATED: Final = true_field(rpc_pb2.WatchResponse, "created")
_CANCELED: Final = true_field(rpc_pb2.WatchResponse, "canceled")
_FRAGMENT: Final = true_field(rpc_pb2.WatchResponse, "fragment")
_WATCH_ID: Final = field_tag(rpc_pb2.WatchResponse, "watch_id")
_WATCH_COMPACT_REVISION: Final = field_tag(rpc_pb2.WatchResponse, "compact_revision")
_WATCH_CANCEL_REASON: Final = field_tag(rpc_pb2.WatchResponse, "cancel_reason")
_PREFIX: Final = struct.Struct(">BI")


class Response:
    """The events of one response: whole revisions from `first` to `last`."""

    __slots__ = ("chunks", "count", "first", "header", "last", "size")

    def __init__(self, revision: int) -> None:
        self.first = self.last = revision
        self.count = 0
        """Number of events."""
        self.chunks: list[bytes] = []
        """The events, joined into chunks that each fit into a fragment, or are a single larger event."""
        self.size = _HEAD_BYTES
        """Approximate size of the message (bytes)."""
        self.header = b""
        """Encoded response header."""

    def add(self, events: list[bytes]) -> None:
        """Append encoded events as one chunk."""
        # `join` does not copy a single event.
        self.chunks.append(b"".join(events))
        self.size += len(self.chunks[-1])


class EventBatch:
    """Consecutive responses, which enter a queue together and are shared by all watchers that receive them.

    The messages of two watchers differ only in the watch ID and in their lengths. They are therefore laid out once for
    each length of an encoded ID, and a watcher costs one `join`, however many small responses the batch has.
    """

    __slots__ = (
        "_encoded",
        "_encoded_for",
        "_layouts",
        "cost",
        "count",
        "first",
        "fragments",
        "last",
        "responses",
        "size",
        "used",
    )

    def __init__(self, responses: list[Response], used: int = 0) -> None:
        self.responses = responses
        """The responses; empty if the options have filtered out all changes."""
        self.used = used
        """Index of the first change that is left for the next batch."""
        self.first = responses[0].first if responses else 0
        self.last = responses[-1].last if responses else 0
        self.count = 0
        """Number of events."""
        self.size = 0
        """Approximate size of all messages (bytes)."""
        self.fragments = 0
        """Number of messages for a watcher that asks for fragments."""
        for response in responses:
            self.fragments += len(response.chunks)
            self.count += response.count
            self.size += response.size
        self.cost = 1 + min(len(responses) - 1, self.size // COPIED_BYTES)
        """Cost of queueing the batch for one watcher."""
        self._layouts: dict[int, list[list[bytes]]] = {}
        self._encoded: list[bytes] = []
        """The latest result of `encode`. Watchers of different streams mostly have the same ID."""
        self._encoded_for = 0

    def encode(self, watch_id: int, fragment: bool) -> list[bytes]:
        """Return the length-prefixed messages for a watcher, in buffers that may end within a message."""
        if not self._encoded or self._encoded_for != 2 * watch_id + int(fragment):
            id_field = int_field(_WATCH_ID, watch_id)
            form = 2 * len(id_field) + int(fragment)
            layout = self._layouts.get(form)
            if layout is None:
                layout = self._layouts[form] = self._lay_out(len(id_field), fragment)
            self._encoded = [id_field.join(parts) for parts in layout]
            self._encoded_for = 2 * watch_id + int(fragment)
        return self._encoded

    def _lay_out(self, id_bytes: int, fragment: bool) -> list[list[bytes]]:
        """Return the parts of each buffer, between which the watch ID belongs. A large chunk is a buffer by itself."""
        buffers: list[list[bytes]] = []
        parts: list[bytes] = []
        rest = b""
        for response in self.responses:
            header, chunks = response.header, response.chunks
            for at, chunk in enumerate(chunks):
                if fragment or not at:
                    more = _FRAGMENT if fragment and at < len(chunks) - 1 else b""
                    size = len(chunk) if fragment else response.size - _HEAD_BYTES
                    parts.append(rest + _PREFIX.pack(0, len(header) + id_bytes + len(more) + size) + header)
                    rest = more
                if len(chunk) < COPIED_BYTES:
                    rest += chunk
                else:
                    if parts or rest:
                        parts.append(rest)
                        buffers.append(parts)
                    buffers.append([chunk])
                    parts, rest = [], b""
        if parts or rest:
            parts.append(rest)
            buffers.append(parts)
        return buffers


def next_batch(
    events: Events,
    changes: Sequence[int],
    start: int,
    options: int,
    fragment_bytes: int,
    header: Callable[[int], bytes],
    merge_until: int = 0,
) -> Task[EventBatch]:
    """Encode a watcher's next responses: one for each revision, or a single one that merges several.

    Args:
        events: the open reader of the history.
        changes: the record numbers of the changes to the watched keys, in order.
        start: index in `changes` at which the watcher continues.
        options: the watcher's bits of `PREV_KV`, `NO_PUT` and `NO_DELETE`.
        fragment_bytes: maximum size of a response fragment. A single event may exceed it.
        header: encodes the header of a response that ends with a revision.
        merge_until: the last revision that may share a response with others.

    Raises:
        StatusError: RESOURCE_EXHAUSTED if the events of a revision fit into no message, or exceed `Events.max_bytes`.
            Nothing was read then.
        StoreDamaged: a version cannot be read, or fails its checksum.
    """
    with_previous = bool(options & PREV_KV)
    found: list[Response] = []
    groups: list[list[int]] = [[]]
    at, size, grouped, last = start, 0, 0, 0
    while at < len(changes):
        revision, deleted, event_bytes = events.describe(changes[at], with_previous)
        if not options & (NO_DELETE if deleted else NO_PUT):
            if revision != last:
                if 0 < last <= merge_until:
                    if size >= MERGE_BYTES or revision > merge_until:
                        break
                elif size >= SERIES_BYTES:
                    break
                else:
                    found.append(Response(revision))
                last = found[-1].last = revision
            if len(groups[-1]) == BATCH_ITEMS or size - grouped >= ENCODE_BYTES:
                groups.append([])
                grouped = size
            groups[-1].append(changes[at])
            found[-1].count += 1
            size += event_bytes + _EVENT_BYTES
        at += 1
        if not (at - start) % BATCH_ITEMS:
            yield BATCH_ITEMS
    if size + MAX_HEAD_BYTES > min(responses.MAX_RESPONSE_BYTES, events.max_bytes):
        limit = "this member's memory limit allows" if size > events.max_bytes else "a gRPC message can hold"
        raise StatusError(
            Code.RESOURCE_EXHAUSTED,
            f"raftkv: the events of revision {last} have about {size} bytes, more than {limit}: "
            "read the keys again, and watch from there",
        )
    chunk: list[bytes] = []
    filled = missing = size = 0
    for numbers in groups:
        encoded = yield from events.encode(numbers, with_previous)
        encoded_bytes = 0
        for event in encoded:
            response = found[filled]
            if chunk and size + len(event) + MAX_HEAD_BYTES > fragment_bytes:
                response.add(chunk)
                chunk, size = [], 0
            chunk.append(event)
            size += len(event)
            encoded_bytes += len(event)
            missing = (missing or response.count) - 1
            if not missing:
                response.add(chunk)
                response.header = header(response.last)
                chunk, size, filled = [], 0, filled + 1
        yield 1 + 2 * len(encoded) + encoded_bytes // BYTES_PER_UNIT
    return EventBatch(found, at)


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
