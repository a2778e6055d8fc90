"""The limit on calls that wait for memory, which connections share fairly.

When no place is left, a new call can take one from the longest queue (longest queue drop). A flood then loses its own
calls, whatever their method, and not those of a connection that has few.
"""

from collections.abc import Callable, Hashable
from typing import NamedTuple

MAX_CALLS = 1024
"""Number of calls that may wait."""
FEW_CALLS = 4
"""Number of short calls in each queue that may use the second half of the limits."""


class Queue(NamedTuple):
    """Identifies the urgent calls of a connection, its other short calls, or its remaining calls."""

    connection: Hashable
    is_short: bool
    """Whether the calls are small and end soon. Only such a call can take the place of another."""
    is_urgent: bool

    def weight(self, size: int) -> int:
        """Return what `size` bytes add to the queue's length. A few urgent calls weigh less than any other call."""
        return size if self.is_urgent else size * (FEW_CALLS + 1)


Refuse = Callable[[], None]
"""Ends the wait of a call, and identifies it."""


class WaitingCalls:
    """Counts the waiting calls of all connections."""

    def __init__(self, max_bytes: int) -> None:
        """`max_bytes` limits the memory that the calls hold while they wait."""
        self._max_bytes = max_bytes
        self.calls = 0
        self.size_bytes = 0
        self._sizes: dict[Queue, dict[Refuse, int]] = {}
        self._weights: dict[Queue, int] = {}
        self._overflowed: set[Queue] = set()

    def is_next(self, queue: Queue, refuse: Refuse) -> bool:
        """Return whether a call is the oldest of a queue that has lost no call since it was last empty."""
        return queue not in self._overflowed and next(iter(self._sizes.get(queue, ())), None) is refuse

    def add(self, queue: Queue, refuse: Refuse, size: int) -> bool:
        """Add a call that holds `size` bytes, or return False. `refuse` is called if another call takes its place."""
        is_preferred = queue.is_short and len(self._sizes.get(queue, ())) < FEW_CALLS
        divisor = 1 if is_preferred else 2
        weight = self._weights.get(queue, 0) + queue.weight(size)
        while self.calls >= MAX_CALLS // divisor or self.size_bytes + size > self._max_bytes // divisor:
            if not is_preferred or not self._refuse_one(weight):
                if queue in self._sizes:
                    self._overflowed.add(queue)
                return False
        self._sizes.setdefault(queue, {})[refuse] = size
        self._weights[queue] = weight
        self.calls += 1
        self.size_bytes += size
        return True

    def _refuse_one(self, weight: int) -> bool:
        """Refuse the newest call of the longest queue, unless that weighs at most `weight`."""
        if max(self._weights.values(), default=0) <= weight:
            return False
        longest = max(self._weights, key=self._weights.__getitem__)
        refuse = next(reversed(self._sizes[longest]))
        self._overflowed.add(longest)
        self.remove(longest, refuse)
        refuse()
        return True

    def remove(self, queue: Queue, refuse: Refuse) -> None:
        """Remove a call, if it has a place."""
        sizes = self._sizes.get(queue, {})
        if (size := sizes.pop(refuse, None)) is not None:
            self.calls -= 1
            self.size_bytes -= size
            self._weights[queue] -= queue.weight(size)
            if not sizes:
                del self._sizes[queue], self._weights[queue]
                self._overflowed.discard(queue)
