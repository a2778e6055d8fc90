"""The changes of the history as watch events. A change is known by the number of its record."""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

from raftkv.load.tasks import BATCH_ITEMS, Task
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.protocol.wire import field_tag, varint
from raftkv.store.mvcc import encoding as enc
from raftkv.store.mvcc.interval import Interval
from raftkv.store.mvcc.keyspace import HOP_COST, Keyspace
from raftkv.store.mvcc.view import ReadView

_WATCH_EVENTS: Final = field_tag(rpc_pb2.WatchResponse, "events")
_EVENT_DELETE: Final = field_tag(kv_pb2.Event, "type") + varint(kv_pb2.Event.DELETE)
_EVENT_PREV_KV: Final = field_tag(kv_pb2.Event, "prev_kv")

SHARED_BYTES: Final = 4 << 20
"""Maximum size of the encoded events that are kept for other watchers."""
MAX_LOOKED_UP: Final = 4096
"""Maximum number of changes that `Events.look_up` collects. They are sorted in one step."""


class Events:
    """Reads the changes from a position up to the current revision. It must be closed.

    Reads raise `StoreReplacedError` once a snapshot has replaced the store.
    """

    def __init__(self, keyspace: Keyspace, first: int, max_bytes: int) -> None:
        """Open the changes from position `first` on, which compaction must not have visited yet."""
        self.max_bytes = max_bytes
        """Maximum size of the events that are encoded together."""
        self._view = ReadView(keyspace, first)
        self.end = self._view.now
        """The position after the last change."""
        self._encoded: dict[int, bytes] = {}
        """Cache of encoded events by record number. The number is negated for an event with `prev_kv`."""
        self._encoded_bytes = 0

    def close(self) -> None:
        """Release the history, so that compaction can remove it."""
        self._view.close()

    def keys(self, first: int, end: int) -> list[bytes]:
        """Return the keys of one batch of the changes from `first` to `end`: at least one."""
        segment, low, high = self._view.history.run(first, min(end, first + 4 * BATCH_ITEMS))
        return segment.keys[low:high]

    def describe_some(self, first: int, end: int) -> tuple[list[bytes], list[int], list[int]]:
        """Return the keys, revisions and value sizes (bytes) of one batch of the changes from `first` to `end`."""
        segment, low, high = self._view.history.run(first, min(end, first + BATCH_ITEMS))
        return segment.keys[low:high], list(segment.mod_revision[low:high]), segment.size[low:high].tolist()

    def look_up(self, span: Interval, first: int, max_cost: int) -> Task[tuple[list[int] | None, int]]:
        """Find the changes of an interval from position `first` on through its keys, without visiting other changes.

        Return them in order, and the cost. They are None if they exceed `MAX_LOOKED_UP`, or would exceed `max_cost`.
        """
        changes: list[int] = []
        # The next change to visit of each key. Every record links to the previous one of its key.
        pending: list[int] = []
        rest: Interval | None = span
        spent = 0
        while spent < max_cost and len(changes) <= MAX_LOOKED_UP:
            if pending:
                changes += [number for number in pending if number < self.end]
                cost = HOP_COST * len(pending)
                links = self._view.history.column("previous", pending)
                pending = [abs(link) for link in links if abs(link) >= first]
            elif rest is not None:
                pending, rest, cost = self._view.keyspace.index.changed(rest, first)
            else:
                return sorted(changes), spent
            spent += cost
            yield cost
        return None, spent

    def describe(self, number: int, with_previous: bool) -> tuple[int, bool, int]:
        """Return the revision of a change, whether it is a deletion, and about the size of its event (bytes)."""
        history = self._view.history
        segment, row = history.find(number)
        revision: int = segment.mod_revision[row]
        value_bytes: int = segment.size[row]
        size = value_bytes or len(segment.keys[row])
        if with_previous and (previous := self._view.keyspace.replaced_by(number, segment.previous_of(row))):
            segment, row = history.find(previous)
            size += segment.size[row]
        return revision, not value_bytes, size

    def encode(self, numbers: Sequence[int], with_previous: bool) -> Task[list[bytes]]:
        """Return a batch of changes as elements of `WatchResponse.events`.

        Raises:
            StoreDamaged: a version cannot be read, or fails its checksum.
        """
        if self._encoded_bytes > SHARED_BYTES:
            self._encoded, self._encoded_bytes = {}, 0
        known, sign, keyspace = self._encoded, -1 if with_previous else 1, self._view.keyspace
        # For each uncached event: its record number, its body if it is a deletion, and the number of its `prev_kv`.
        missing: list[tuple[int, bytes, int]] = []
        puts: list[int] = []
        replaced: list[int] = []
        for number in numbers:
            if sign * number not in known:
                segment, row = keyspace.history.find(number)
                deletion = b""
                if segment.size[row]:
                    puts.append(number)
                else:
                    deletion = _EVENT_DELETE + enc.encode_tombstone(segment.keys[row], segment.mod_revision[row])
                previous = keyspace.replaced_by(number, segment.previous_of(row)) if with_previous else 0
                if previous > 0:
                    replaced.append(previous)
                missing.append((number, deletion, previous))
        # Ascending neighbours share a system call. The puts ascend already, so nothing may come between them.
        replaced.sort()
        versions = yield from self._view.read(puts + replaced)
        next_put = 0
        encoded: list[bytes] = []
        for number, deletion, previous in missing:
            body = deletion
            if not body:
                body = versions[next_put]
                next_put += 1
            if previous > 0:
                before = versions[len(puts) + bisect_left(replaced, previous)]
                event = b"%b%b%b%b%b" % (
                    _WATCH_EVENTS,
                    varint(len(body) + len(before)),
                    body,
                    _EVENT_PREV_KV,
                    before[1:],
                )
            else:
                event = b"%b%b%b" % (_WATCH_EVENTS, varint(len(body)), body)
            known[sign * number] = event
            self._encoded_bytes += len(event) + 100
            encoded.append(event)
        return encoded if len(encoded) == len(numbers) else [known[sign * number] for number in numbers]
