"""The recent events of a large group of watchers, which each watcher receives when its turn comes."""

from bisect import bisect_left

from raftkv.store.watch.event import EventBatch, Response
from raftkv.store.watch.queue import WatchMemory


class Backlog[T]:
    """Responses that some watchers of one interval, with the same options, have not received.

    Adding a response costs the same for any number of watchers. They are visited in rounds, and each one receives all
    that it lacks as one batch. The longer a round takes, the more responses share a write.

    Invariants:
    1. A watcher that is not in `_round` has received the first `_round_responses` responses, or has joined after them.
    """

    def __init__(self, watchers: dict[T, None], memory: WatchMemory) -> None:
        """`watchers` is the group itself, which changes as they come and go. The responses count towards `memory`."""
        self.watchers = watchers
        self.size = 0
        """Bytes of all responses."""
        self._memory = memory
        self._responses: list[Response] = []
        self._revisions: list[int] = []
        """Revision of each response."""
        self._batch: EventBatch | None = None
        """The latest result of `since`. Neighbours in a round mostly lack the same responses."""
        self._round: list[T] = []
        """The watchers that the current round has yet to visit, in reverse order."""
        self._round_responses = 0

    def add(self, batch: EventBatch) -> None:
        """Append the next responses."""
        self._responses += batch.responses
        self._revisions += [response.last for response in batch.responses]
        self._batch = None
        self.size += batch.size
        self._memory.count_queued(batch.size)

    def since(self, revision: int) -> EventBatch | None:
        """Return the responses from a revision on, or None if there are none."""
        start = bisect_left(self._revisions, revision)
        if start == len(self._responses):
            return None
        batch = self._batch
        if batch is None or batch.first != self._revisions[start]:
            batch = self._batch = EventBatch(self._responses[start:])
        return batch

    def next_watcher(self) -> T | None:
        """Return the watcher whose turn it is, which may have left the group, or None once all have everything."""
        if not self._round:
            self._drop(self._round_responses)
            self._round_responses = len(self._responses)
            if self._responses:
                self._round = list(self.watchers)
                self._round.reverse()
        return self._round.pop() if self._round else None

    def close(self) -> None:
        """Drop all responses."""
        self._drop(len(self._responses))

    def _drop(self, count: int) -> None:
        size = sum(response.size for response in self._responses[:count])
        del self._responses[:count]
        del self._revisions[:count]
        self.size -= size
        self._memory.count_queued(-size)
