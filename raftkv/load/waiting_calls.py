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
        self._bytes: dict[Queue, int] = {}
        self._overflowed: set[Queue] = set()

    def is_next(self, queue: Queue, refuse: Refuse) -> bool:
        """Return whether a call is the oldest of a queue that has lost no call since it was last empty."""
        return queue not in self._overflowed and next(iter(self._sizes.get(queue, ())), None) is refuse

    def add(self, queue: Queue, refuse: Refuse, size: int) -> bool:
        """Add a call that holds `size` bytes, or return False. `refuse` is called if another call takes its place."""
        is_preferred = queue.is_short and len(self._sizes.get(queue, ())) < FEW_CALLS
        divisor = 1 if is_preferred else 2
        weight = self._weight(queue, size)
        while self.calls >= MAX_CALLS // divisor or self.size_bytes + size > self._max_bytes // divisor:
            if not is_preferred or not self._refuse_one(weight):
                if queue in self._sizes:
                    self._overflowed.add(queue)
                return False
        self._sizes.setdefault(queue, {})[refuse] = size
        self._bytes[queue] = self._bytes.get(queue, 0) + size
        self.calls += 1
        self.size_bytes += size
        return True

    def _weight(self, queue: Queue, more_bytes: int = 0) -> int:
        """Return the length of a queue. A few urgent calls weigh less than any other call, unless they are a flood."""
        size = self._bytes.get(queue, 0) + more_bytes
        return size if queue.is_urgent and queue not in self._overflowed else size * (FEW_CALLS + 1)

    def _refuse_one(self, weight: int) -> bool:
        """Refuse the newest call of the longest queue, unless that weighs at most `weight`."""
        longest = max(self._bytes, key=self._weight, default=None)
        if longest is None or self._weight(longest) <= weight:
            return False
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
            self._bytes[queue] -= size
            if not sizes:
                del self._sizes[queue], self._bytes[queue]
                self._overflowed.discard(queue)
