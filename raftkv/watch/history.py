"""Slices of history, for watchers that have not caught up with the store."""

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Callable, Sequence
from contextlib import closing

from raftkv.mvcc import Event, Store
from raftkv.mvcc.interval import Interval
from raftkv.watch.event import EventBatch, first_batch

SLICE_BYTES = 32 << 10
SLICE_REVISIONS = 1000
"""Limits of one slice on a member without writes. Reading and sending it takes a few milliseconds."""
SLICE_SECONDS = 0.1
"""Time after which a slice ends early. The cost of a previous value varies a hundredfold, so sizes cannot bound it."""
EVENT_BYTES = 2 << 10
"""Fixed cost of an event. Work is measured in bytes: those of keys and values, plus this for each event."""
SHARE_FACTOR = 3
"""Work that a slice may do for each unit of work in puts. It also covers the deletion that may follow each put."""
SAVED_BYTES = 2 << 20
"""Share above which no more is saved up while all unsynced watchers wait for their clients."""
_OVERHEAD_BYTES = 256
"""Memory that `PreviousValues` counts for each value, besides its bytes."""


class CatchUpShare:
    """The work that catching up has earned. It grows with the writes, so that history is read faster than it grows.

    Deletions earn nothing: one request may delete a million keys, and the next slice must not be as large.
    """

    def __init__(self, store: Store) -> None:
        self._written = _written(store)
        self._earned = 0

    def update(self, store: Store, *, wanted: bool) -> None:
        """Account for the puts since the last call. Unless a share is `wanted`, nothing is kept."""
        before, self._written = self._written, _written(store)
        if not wanted:
            self._earned = 0
        elif self._earned < SAVED_BYTES:
            self._earned += SHARE_FACTOR * max(0, self._written - before)

    def take(self) -> int:
        """Return the work (bytes) earned since the last call."""
        earned, self._earned = self._earned, 0
        return earned


def _written(store: Store) -> int:
    return store.counts.puts * EVENT_BYTES + store.counts.put_bytes


class PreviousValues:
    """The values that the latest revisions replaced, kept while a watcher with `prev_kv` is unsynced.

    In the store they are scattered, so reading one costs more than the write did, above all if it is not in the page
    cache.
    """

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._by_revision: OrderedDict[int, tuple[bytes | None, ...]] = OrderedDict()
        self.size = 0
        """Bytes held, at most `max_bytes`."""

    def add(self, events: Sequence[Event]) -> None:
        """Keep the previous values of a new revision, and drop the oldest ones if necessary."""
        values = tuple([event.previous() if callable(event.previous) else event.previous for event in events])
        self._by_revision[events[0].revision] = values
        self.size += _size(values)
        while self.size > self._max_bytes:
            self.size -= _size(self._by_revision.popitem(last=False)[1])

    def fill_in(self, events: Sequence[Event]) -> None:
        """Set the previous values that are known. `events` are whole revisions from the store, in order."""
        revision = sub = 0
        for event in events if self.size else ():
            revision, sub = event.revision, sub + 1 if event.revision == revision else 0
            if (values := self._by_revision.get(revision)) is not None:
                event.previous = values[sub]

    def clear(self) -> None:
        self._by_revision.clear()
        self.size = 0


def _size(values: tuple[bytes | None, ...]) -> int:
    return sum([_OVERHEAD_BYTES + len(value or b"") for value in values])


class HistorySlice:
    """All events of the revisions from `first` to `last`."""

    def __init__(
        self, store: Store, first: int, header: Callable[[int], bytes], share: int, clock: Callable[[], float]
    ) -> None:
        """Read whole revisions until a limit is reached and the work of `share` (bytes) is done. `first` must not be
        below the compacted revision. `clock` returns seconds."""
        self.first, self.last = first, store.revision
        self._header = header
        self._revision = store.revision
        self._clock = clock
        # Most of the time is left for encoding, which reads the previous values.
        self._deadline = clock() + SLICE_SECONDS / 4
        self.events: list[Event] = []
        size = 0
        with closing(store.changes_from(first)) as events:
            for event in events:
                if self.events and event.revision != self.events[-1].revision:
                    full = size >= SLICE_BYTES or event.revision - first >= SLICE_REVISIONS
                    if (full and size + len(self.events) * EVENT_BYTES >= share) or self.overdue():
                        self.last = self.events[-1].revision
                        break
                self.events.append(event)
                size += len(event.encoded_kv)
        self._deadline = max(self._deadline, clock()) + SLICE_SECONDS * 3 / 4
        self._by_key: list[tuple[bytes, int]] | None = None
        self._selected: dict[Interval, list[Event]] = {}
        self._batches: dict[tuple[Interval, int, int], EventBatch | None] = {}

    def overdue(self) -> bool:
        """Return whether the slice has used up its time."""
        return self._clock() > self._deadline

    def batch(self, span: Interval, options: int, min_revision: int) -> EventBatch | None:
        """Return the next response for a watcher, or None if it wants no more events of this slice. Watchers that want
        the same share the result.

        Responses are encoded on demand, because a slow client takes only the first ones.
        """
        wanted = (span, options, min_revision)
        if wanted not in self._batches:
            if span not in self._selected:
                self._selected[span] = self._select(span)
            found = first_batch(self._selected[span], options, min_revision, self._header, self.overdue)
            if found is not None and not found.following and self.last >= self._revision:
                # As in etcd, the header of the response that completes the history has the store's current revision.
                found.header = self._header(self._revision)
            self._batches[wanted] = found
        return self._batches[wanted]

    def _select(self, span: Interval) -> list[Event]:
        """Return the events of an interval, in order of revision, without examining all others."""
        if self._by_key is None:
            self._by_key = sorted((event.key, position) for position, event in enumerate(self.events))
        first, end = span
        low = bisect_left(self._by_key, (first, 0))
        high = len(self._by_key) if end is None else bisect_left(self._by_key, (end, 0))
        if high - low == len(self.events):
            return self.events
        return [self.events[position] for position in sorted(position for _, position in self._by_key[low:high])]
