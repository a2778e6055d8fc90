"""The one account of a member's memory (docs/decisions/0042).

Everything that can grow is counted with `reserve` and `release`, and no part of `max_bytes` is set aside for one use.
Counting never fails. Users differ in the question that they ask first:

- Large calls, streams and watchers ask `has_room(size)`. They can use all of `max_bytes`.
- Small calls, a page of a list, and the connections that carry them must work on a full member. They ask
  `has_room(size, essential=True)`, and can also use `reserve_bytes`.
- Raft, applying and lease renewals do not ask. What the member keeps for them is a `Holding`, including the queues
  of its peers. `window_bytes` bounds what is on its way.

A shortage is met in this order:

1. Reclaimers free what no client misses, such as caches.
2. The caller waits (`waiting`), and refuses its call if that takes too long.
3. If waiting does not help, or even the reserve is used up, evictors take memory back from clients that do not read,
   and from those that fill the reserve with watchers, connections and open requests.

The budget belongs to the thread of the event loop. It has no clock, so it is deterministic in a simulation.
"""

from collections.abc import Callable
from typing import Final

from raftkv.load.policy import Limits
from raftkv.system.resources import UNLIMITED

MEASURED_BYTES: Final = 1 << 20
"""Growth after which the process is measured again."""

Relief = Callable[[int], None]
"""A function that tries to release a number of bytes. It runs inside `has_room`, so it must be cheap if it has nothing
to release, and must schedule any work that could disturb the caller, such as closing a connection."""


class MemoryBudget:
    """Counts bytes of memory, and decides whether there is room for more."""

    def __init__(self, limits: Limits | None = None, fits: Callable[[int], bool] | None = None) -> None:
        """Create an unused budget, by default an unlimited one.

        `fits` measures whether the process can allocate a number of bytes. This covers what nobody counts, such as the
        freed memory that the allocator keeps.
        """
        self.limits = limits or Limits()
        self.own_bytes = 0
        """Size of all holdings."""
        self.index_bytes = 0
        """The part of `own_bytes` for keys, versions and leases, which no waiting frees."""
        self.watcher_bytes = 0
        """The part of `client_bytes` for watchers."""
        self.generation = 0
        """Number of calls of `release_holdings`."""
        self.shortages = 0
        """Number of times that `max_bytes` has not been enough."""
        self._fits = fits
        self._lowest_bytes = 0
        """Lowest `used_bytes` seen since the last successful measurement."""
        self.used_bytes = 0
        """Only `reserve` and `release` change it."""
        self.reclaimers: list[Relief] = []
        """Called in order while memory is short. An owner that ends before the budget removes its entry."""
        self.evictors: list[Relief] = []
        """Called in order by `evict`."""
        self._waiters: dict[Callable[[], None], None] = {}

    @property
    def free_bytes(self) -> int:
        """Unused part of `max_bytes`; negative while the reserve is in use."""
        return self.limits.max_bytes - self.used_bytes

    @property
    def client_bytes(self) -> int:
        """The part of `used_bytes` that no `Holding` accounts for."""
        return self.used_bytes - self._counted(self.own_bytes)

    def lasting_excess(self, size: int) -> int:
        """Return the bytes of the reserve that the holdings and `size` more bytes take; negative if they leave room."""
        return self._counted(self.own_bytes) + size - self.limits.max_bytes

    def admits_page(self, size: int, held_bytes: int = 0) -> bool:
        """Return whether a response is a page, and may be added to the most that calls of any priority can hold.

        `held_bytes` are taken as free.
        """
        return size <= self.limits.page_bytes and self.free_bytes + held_bytes >= -self.limits.overdue_page_depth

    def admits_response(self, size: int, scheduled: bool) -> bool:
        """Return whether a response may be sent. It exists already, so waiting would save nothing.

        It may have any size while clients hold little else. A page is never refused if it was `scheduled`: its read has
        then waited for the memory.
        """
        limits = self.limits
        if size <= limits.page_bytes and (scheduled or self.free_bytes >= -limits.ready_page_depth):
            return True
        return size - limits.ready_response_depth <= self.free_bytes or self.client_bytes <= limits.quiet_bytes

    def has_room(self, size: int = 1, *, essential: bool = False) -> bool:
        """Return whether `size` more bytes fit, after trying to free them if necessary."""
        is_free = size <= self.free_bytes or self._relieve(self.reclaimers, self.limits.max_bytes - size)
        # Measure for essential work too, because that returns freed memory to the kernel.
        fits = (is_free or essential) and self._process_has_room(size)
        if is_free and fits:
            return True
        self.shortages += 1
        return essential and self.evict(size - self.limits.reserve_bytes)

    def crowds_out(self, held_bytes: int, size: int) -> bool:
        """Return whether a connection with `held_bytes` of watchers or responses must leave `size` more to others."""
        is_large = held_bytes > 0 and self.limits.dominates(held_bytes + size, self.index_bytes)
        return is_large and not self._relieve(self.reclaimers, self.limits.max_bytes - self.limits.others_bytes - size)

    def evict(self, free_bytes: int) -> bool:
        """Take memory back from clients until `free_bytes` are free. Return whether they are already."""
        if 0 < free_bytes <= self.free_bytes and not self._process_has_room(free_bytes):
            # The count is too low by an unknown amount, so proceed in steps.
            free_bytes = self.free_bytes + self.limits.reserve_bytes
        return self._relieve(self.evictors, self.limits.max_bytes - free_bytes)

    def process_exceeds_reserve(self) -> bool:
        """Measure whether the process has used up even the reserve, whatever the count says."""
        return self._fits is not None and not self._fits(-self.limits.reserve_bytes)

    def _process_has_room(self, size: int) -> bool:
        self._lowest_bytes = min(self._lowest_bytes, self.used_bytes)
        if self._fits is None or self.used_bytes + size < self._lowest_bytes + MEASURED_BYTES:
            return True
        if not self._fits(size):
            # The count does not show how much is missing, so reclaim everything.
            self._relieve(self.reclaimers, 0)
            return False
        self._lowest_bytes = self.used_bytes
        return True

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

    def add_own(self, change: int) -> None:
        """Count a change in the size of a `Holding`. If it grows beyond the reserve, clients give way."""
        more = self._counted(self.own_bytes + change) - self._counted(self.own_bytes)
        self.own_bytes += change
        if more < 0:
            self.release(-more)
        elif more > 0:
            self.reserve(more)
            self.has_room(0, essential=True)

    def release_holdings(self) -> None:
        """End all existing holdings, because the replica that they belong to has closed."""
        self.generation += 1
        self.index_bytes = 0
        self.add_own(-self.own_bytes)

    def _counted(self, own_bytes: int) -> int:
        # Holdings never take the reserve: the deletions that would shrink them need it.
        return min(own_bytes, self.limits.max_bytes) if self.limits.limited else 0


class Holding:
    """Memory that the member keeps for itself, such as its index or its log. It never waits, and is never refused."""

    def __init__(self, budget: MemoryBudget | None = None) -> None:
        self._budget = budget or MemoryBudget()
        self._shortages = self._budget.shortages
        self._generation = self._budget.generation
        self.size_bytes = 0

    def resize(self, size: int) -> None:
        """Set the size (bytes); 0 releases it."""
        change, self.size_bytes = size - self.size_bytes, size
        if self._generation == self._budget.generation:
            self._budget.add_own(change)

    def was_short(self) -> bool:
        """Return whether others have lacked memory since the last call, so that shrinking would help them."""
        before, self._shortages = self._shortages, self._budget.shortages
        return self._budget.limits.limited and before != self._shortages

    def allowance(self) -> int:
        """Return the bytes to which a holding that can shrink should keep: half of what others leave free.

        It is never less than `Limits.min_holding_bytes`, and not more if memory `was_short`.
        """
        budget = self._budget
        if not budget.limits.limited:
            return UNLIMITED
        return max(
            budget.limits.min_holding_bytes, 0 if self.was_short() else (budget.free_bytes + self.size_bytes) // 2
        )
