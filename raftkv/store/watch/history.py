"""Batches of history, for watchers that have not caught up with the store.

There are two ways to find the changes of an interval. A *lookup* follows the versions of its keys, and costs nothing
for the history of other keys. A *scan* visits a stretch of all changes, and sorts them by key once if further
intervals need them. It is the fallback for intervals that have a large part of the changes.
"""

from array import array
from bisect import bisect_left
from collections.abc import Callable
from typing import Final

from raftkv.load.tasks import SORT_COST, Task
from raftkv.store.mvcc import Events, Store
from raftkv.store.mvcc.interval import Interval, contains
from raftkv.store.watch.event import EventBatch, next_batch

BATCH_BYTES = 32 << 10
BATCH_REVISIONS = 1000
"""Limits of one batch on a member without writes. Reading and sending it takes a few milliseconds."""
BATCH_SECONDS: Final = 0.1
"""Time after which a batch ends early. The cost of a previous value varies a hundredfold, so sizes cannot bound it."""
EVENT_BYTES = 2 << 10
"""Fixed cost of an event. Work is measured in bytes: those of keys and values, plus this for each event."""
SHARE_FACTOR: Final = 3
"""Catch-up work earned for each unit of work in puts. It also covers the deletion that may follow each put."""
SAVED_BYTES = 2 << 20
"""Earned work at which `CatchUpShare` stops growing, as when all unsynced watchers wait for slow clients."""
LOOKUP_SHARE = 0.5
"""Maximum cost of a lookup, for each change that a scan would visit instead."""
SCANNED_PER_LOOKUP_COST: Final = 8
"""Number of changes to scan after a lookup, for each unit of its cost. Repeated lookups thus add little to a scan."""


class CatchUpShare:
    """The budget of work (the share) for sending history to unsynced watchers.

    Each put adds to the budget, so that watchers read history faster than it grows. Deletions add nothing: one request
    may delete a million keys, and the next batch must not be as large.
    """

    def __init__(self, store: Store) -> None:
        self._written = _written(store)
        self._earned = 0

    def update(self, store: Store, *, wanted: bool) -> None:
        """Add the work earned by the puts since the last call, or reset the budget to 0 if it is not `wanted`."""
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


class HistoryBatch:
    """All changes of the revisions from `first` to `last`. It must be closed.

    Before `events_for`, call either `scan` once, or `look_up` for each interval.
    """

    def __init__(
        self,
        store: Store,
        first: int,
        header: Callable[[int], bytes],
        fragment_bytes: int,
        clock: Callable[[], float],
        max_event_bytes: int,
    ) -> None:
        """Open the history at a revision. The batch ends at the store's revision, unless `scan` shortens it.

        Args:
            first: the first revision, which must not be below the compacted revision.
            header: encodes the response header of a revision.
            fragment_bytes: maximum size of a response fragment.
            clock: returns seconds, for the limit of `BATCH_SECONDS`.
            max_event_bytes: maximum size of the events of one `EventBatch`.
        """
        self.first, self.last = first, store.revision
        self._store = store
        self._header = header
        self._fragment_bytes = fragment_bytes
        self._clock = clock
        self._deadline = clock() + BATCH_SECONDS
        self._start = min(store.history.first_at(first), store.position)
        self._events = Events(store, self._start, max_event_bytes)
        self._runs: list[tuple[list[bytes], array[int]]] = []
        """Keys and numbers of consecutive changes, each run sorted by key."""
        self._sorted_end = self._scanned_end = self._start
        """The positions after the changes in `_runs`, and after those that `scan` has chosen."""
        self._selected: dict[Interval, list[int]] = {}
        self._next_lookups: dict[Interval, int] = {}
        self._responses: dict[tuple[Interval, int, int, int], EventBatch] = {}

    def close(self) -> None:
        """Release the history, so that compaction can remove it."""
        self._events.close()

    def look_up(self, span: Interval, revision: int) -> Task[tuple[bool, int]]:
        """Try to find the changes of an interval from a revision on, which must not be below that of an earlier call.

        Return whether they were found, and the revision from which another lookup is worth its cost.
        """
        if span not in self._next_lookups:
            events, start = self._events, self._store.history.first_at(revision)
            changes, cost = yield from events.look_up(span, start, int((events.end - start) * LOOKUP_SHARE))
            if changes is not None:
                self._selected[span] = changes
            retry = start + SCANNED_PER_LOOKUP_COST * cost
            if retry < events.end:
                revision, _is_deletion, _size = events.describe(retry, False)
            else:
                revision = self.last
            self._next_lookups[span] = 1 + revision
        return span in self._selected, self._next_lookups[span]

    def scan(self, span: Interval, share: int) -> Task[None]:
        """Choose the last revision of the batch, and find the changes of an interval. No value is read.

        The batch takes whole revisions until it has reached `BATCH_BYTES` or `BATCH_REVISIONS`, and also amounts to
        `share` bytes of work (`CatchUpShare`). Only the values in `span` count towards `BATCH_BYTES`.
        """
        events = self._events
        end, size, work, last = self._start, 0, 0, 0
        changes: list[int] = []
        ended = False
        while end < events.end and not ended:
            keys, revisions, sizes = events.describe_some(end, events.end)
            start = end
            for at, key in enumerate(keys):
                revision, event_bytes = revisions[at], sizes[at] or len(key)
                full = size >= BATCH_BYTES or revision - self.first >= BATCH_REVISIONS
                if last and revision != last and full and work >= share:
                    self.last, ended = last, True
                    break
                if contains(span, key):
                    changes.append(end)
                    size += event_bytes
                else:
                    size += len(key)
                end, work, last = end + 1, work + event_bytes + EVENT_BYTES, revision
            yield end - start
        self._selected[span], self._scanned_end = changes, end

    def overdue(self) -> bool:
        """Return whether the batch has used up its time."""
        return self._clock() > self._deadline

    def events_for(
        self, span: Interval, options: int, min_revision: int, merge_until: int
    ) -> Task[tuple[EventBatch, bool]]:
        """Return the next responses for a watcher, and whether more may follow in this batch.

        Calls with equal arguments share the result. Responses are encoded on demand, because a slow client takes only
        the first ones. Errors are those of `next_batch`.

        Args:
            options: the watcher's bits of `PREV_KV`, `NO_PUT` and `NO_DELETE`.
            min_revision: the revision at which the watcher continues.
            merge_until: the last revision that may share a response with others.
        """
        if span not in self._selected:
            selected = yield from self._select(span)
            self._selected[span] = selected
        merge_until = min(merge_until, self.last) if merge_until >= min_revision else 0
        changes, wanted = self._selected[span], (span, options, min_revision, merge_until)
        batch = self._responses.get(wanted)
        if batch is None:
            start = bisect_left(changes, self._store.history.first_at(min_revision))
            batch = yield from next_batch(
                self._events, changes, start, options, self._fragment_bytes, self._header, merge_until
            )
            # As in etcd, the header of the response that completes the history has the store's current revision.
            if 0 < batch.last <= merge_until and batch.used == len(changes) and self.last >= self._store.revision:
                batch.responses[0].header = self._header(self._store.revision)
            self._responses[wanted] = batch
        return batch, batch.used < len(changes)

    def _select(self, span: Interval) -> Task[list[int]]:
        """Return the changes of an interval, in order of revision, without examining all others."""
        while self._sorted_end < self._scanned_end:
            start = self._sorted_end
            keys = self._events.keys(start, self._scanned_end)
            order = sorted(range(len(keys)), key=keys.__getitem__)
            self._runs.append(([keys[at] for at in order], array("q", [start + at for at in order])))
            self._sorted_end += len(keys)
            yield SORT_COST * len(keys) // 4
        first, end = span
        changes: list[int] = []
        for keys, numbers in self._runs:
            found = numbers[bisect_left(keys, first) : len(keys) if end is None else bisect_left(keys, end)]
            changes += sorted(found)
            yield 2 + len(found) // 4
        return changes
