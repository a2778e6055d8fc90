"""The one account of a member's memory (docs/decisions/0042).

Everything that can grow is counted with `reserve` and `release`, and nothing has a share of its own. Counting never
fails. What differs is the question that a user asks first:

- Whatever is large, or stays for as long as a client likes, asks `has_room(size)`. It can use all of `max_bytes`.
- Whatever must work on a full member asks `has_room(size, essential=True)`, and can also use `reserve_bytes`: small
  calls, a page of a list, and the connections that carry them.
- Raft, applying and lease renewals do not ask. They have their own flow control.

A shortage is met in this order:

1. Reclaimers free what no client misses, such as caches.
2. The caller waits (`wake_on_release`), and refuses its call if that takes too long.
3. If even the reserve is used up, evictors take memory back from clients, for example from those that do not read.

The budget belongs to the thread of the event loop. It has no clock, so it is deterministic in a simulation.
"""

from collections.abc import Callable

from raftkv.system.resources import UNLIMITED

Relief = Callable[[int], None]
"""Is asked to release a number of bytes. It runs inside `has_room`, so it must be cheap if it has nothing to release,
and must schedule any work that could disturb the caller, such as closing a connection."""


class MemoryBudget:
    """Counts bytes of memory, and decides whether there is room for more."""

    def __init__(self, max_bytes: int = UNLIMITED, reserve_bytes: int = 0) -> None:
        """Create a budget of `max_bytes` for any use, and of another `reserve_bytes` for essential work."""
        self.max_bytes = max_bytes
        self.reserve_bytes = reserve_bytes
        self.used_bytes = 0
        """Only `reserve` and `release` change it."""
        self.reclaimers: list[Relief] = []
        """Called in order while memory is short. An owner that ends before the budget removes its entry."""
        self.evictors: list[Relief] = []
        """Called in order while essential work has no room."""
        self._waiters: dict[Callable[[], None], None] = {}

    def has_room(self, size: int = 1, *, essential: bool = False) -> bool:
        """Return whether `size` more bytes fit, after trying to free them if necessary."""
        if self.used_bytes + size <= self.max_bytes or self._relieve(self.reclaimers, self.max_bytes - size):
            return True
        return essential and self._relieve(self.evictors, self.max_bytes + self.reserve_bytes - size)

    def _relieve(self, reliefs: list[Relief], target_bytes: int) -> bool:
        for relief in reliefs:
            if self.used_bytes > target_bytes:
                relief(self.used_bytes - target_bytes)
        return self.used_bytes <= target_bytes

    def reserve(self, size: int) -> None:
        """Count `size` more bytes, whether or not they fit."""
        self.used_bytes += size

    def release(self, size: int) -> None:
        """Stop counting `size` bytes, and wake the waiters."""
        self.used_bytes -= size
        if self._waiters:
            waiters, self._waiters = self._waiters, {}
            for wake in waiters:
                wake()

    def wake_on_release(self, wake: Callable[[], None]) -> None:
        """Call `wake` once, within the next `release`. It may only schedule work."""
        self._waiters[wake] = None
