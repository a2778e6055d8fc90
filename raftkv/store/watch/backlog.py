"""The recent events of a large group of watchers, which each watcher receives when its turn comes."""

from bisect import bisect_left
from typing import Generic, TypeVar

from raftkv.store.watch.event import EventBatch, merge
from raftkv.store.watch.queue import WatchMemory

T = TypeVar("T")


class Backlog(Generic[T]):
    """Batches of events that some watchers of one interval, with the same options, have not received.

    Adding a batch costs the same for any number of watchers. They are visited in rounds, and each one receives all that
    it lacks as one response. The longer a round takes, the more events share a response.

    Invariants:
    1. A watcher that is not in `_round` has received the first `_round_batches` batches, or has joined after them.
    """

    def __init__(self, watchers: dict[T, None], memory: WatchMemory) -> None:
        """`watchers` is the group itself, which changes as they come and go. The batches count towards `memory`."""
        self.watchers = watchers
        self.size = 0
        """Bytes of all batches."""
        self._memory = memory
        self._batches: list[EventBatch] = []
        self._lasts: list[int] = []
        """Last revision of each batch."""
        self._merged: EventBatch | None = None
        """The latest result of `since`. Neighbours in a round mostly lack the same batches."""
        self._round: list[T] = []
        """The watchers that the current round has yet to visit, in reverse order."""
        self._round_batches = 0

    def add(self, batch: EventBatch) -> None:
        """Append the next batch, which must have one chunk."""
        self._batches.append(batch)
        self._lasts.append(batch.last)
        self._merged = None
        self.size += batch.size
        self._memory.add_queued(batch.size)

    def since(self, revision: int) -> EventBatch | None:
        """Return the batches that end at or after a revision as one batch, or None if there are none."""
        start = bisect_left(self._lasts, revision)
        if start == len(self._batches):
            return None
        merged = self._merged
        if merged is None or merged.first != self._batches[start].first:
            merged = self._merged = merge(self._batches[start:])
        return merged

    def next_watcher(self) -> T | None:
        """Return the watcher whose turn it is, which may have left the group, or None once all have everything."""
        if not self._round:
            self._drop(self._round_batches)
            self._round_batches = len(self._batches)
            if self._batches:
                self._round = list(self.watchers)
                self._round.reverse()
        return self._round.pop() if self._round else None

    def close(self) -> None:
        """Drop all batches."""
        self._drop(len(self._batches))

    def _drop(self, count: int) -> None:
        size = sum(batch.size for batch in self._batches[:count])
        del self._batches[:count]
        del self._lasts[:count]
        self.size -= size
        self._memory.remove_queued(size)
