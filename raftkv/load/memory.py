"""The one count of a member's memory, and the reserve from which essential calls borrow.

Everything that can grow is counted, and no part of the budget is set aside for one use. Counting never fails. Calls ask
first (`allocations`). Raft, applying and the index do not ask: what the member keeps for them is a `Holding`. Buffers
cannot ask, so only the `evictor` bounds them. Caches are dropped before any call waits.

The budget belongs to the thread of the event loop.
"""

import logging
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any, Final

from raftkv.load.policy import IDLE_BYTES, Limits, Priority
from raftkv.protocol.overload import Overloaded
from raftkv.system.resources import UNLIMITED

logger = logging.getLogger(__name__)

MEASURED_BYTES: Final = 1 << 20
"""Growth after which the process is measured again."""
FRAGMENTED: Final = (
    "the process holds much more memory than the member counts, probably because deleted keys have fragmented it: "
    "restart the members one at a time"
)


class Holder:
    """A connection or a watch stream, as the evictor sees it."""

    def __init__(self) -> None:
        self.stalled_since = 0.0
        """Loop time at which a shortage found its buffers in use; 0 after the client has read something."""
        self.swept_at = float("-inf")
        """Loop time at which its own calls have last started the evictor."""
        self.streams: Collection[Any] = ()
        """The open streams of an HTTP/2 connection, each an `evictor.HeldStream`."""

    def buffered(self) -> int:
        """Return the bytes that wait because the client reads too little or sends too much."""
        raise NotImplementedError

    def lasting(self) -> int:
        """Return the bytes that stay for as long as the client likes."""
        raise NotImplementedError

    def holds_back(self) -> bool:
        """Return whether it is up to the client to empty the buffers."""
        return self.buffered() >= IDLE_BYTES

    def is_idle(self) -> bool:
        """Return whether an eviction would end no call."""
        return False


@dataclass(eq=False, repr=False)
class Loan:
    """The memory of an allocation that comes from the reserve."""

    holder: Holder
    priority: Priority
    lasts: bool
    bytes: int = 0


class Loans:
    """What is lent of the reserve. It does not count against the budget."""

    def __init__(self) -> None:
        self.current: dict[Loan, None] = {}
        self.total_bytes = 0
        self.part_bytes: dict[Priority, int] = {}
        self.holder_bytes: dict[tuple[Holder, Priority], int] = {}

    def resize(self, loan: Loan, size: int) -> bool:
        """Change a current loan to `size` bytes; 0 ends it. Return whether it is still current."""
        if loan not in self.current:
            return False
        change, loan.bytes, key = size - loan.bytes, size, (loan.holder, loan.priority)
        self.total_bytes += change
        self.part_bytes[loan.priority] = self.part_bytes.get(loan.priority, 0) + change
        if held := self.holder_bytes.pop(key, 0) + change:
            self.holder_bytes[key] = held
        if not size:
            del self.current[loan]
        return size > 0


class MemoryBudget:
    """Counts bytes of memory, and decides whether there is room for more."""

    def __init__(self, limits: Limits, fits: Callable[[int], bool] | None = None) -> None:
        """Create an unused budget.

        `fits` measures whether the process can allocate a number of bytes. This covers what nobody counts, such as the
        freed memory that the allocator keeps.
        """
        self.limits = limits
        self.own_bytes = 0
        """Size of all holdings."""
        self.index_bytes = 0
        """The part of `own_bytes` for keys, versions and leases, which no waiting frees."""
        self.generation = 0
        """Number of calls of `release_holdings`."""
        self.shortages = 0
        """Number of times that `max_bytes` has not been enough."""
        self._fits = fits
        self._lowest_bytes = 0
        """Lowest `used_bytes` seen since the last successful measurement."""
        self.used_bytes = 0
        """Only `reserve` and `release` change it."""
        self.buffered_bytes = 0
        """Size of the buffers of all authenticated clients."""
        self.unauthenticated_bytes = 0
        self.unauthenticated_fixed_bytes = 0
        """The sums of `Account.total_bytes` and `Account.fixed_bytes` over the unauthenticated connections."""
        self._unmeasured_bytes = 0
        self.refused_calls = 0
        self._denied_bytes = 0
        """Largest request that fit the budget but not the process, since the budget was last short."""
        self._has_blamed_fragmentation = False
        self.loans = Loans()
        self.overdraft: object = None
        """The one overdue response that exceeds the limits, until it is sent."""
        self.growing: set[object] = set()
        """The responses that hold memory, and wait for more."""
        self.queues: dict[Priority, Any] = {}
        """Filled by `waiting.queue_of`, because the stores, which use this class, must not depend on asyncio."""
        self._waiters: dict[Callable[[], None], None] = {}
        self.reclaimers: list[Callable[[int], None]] = []
        """Functions that drop caches, given the missing bytes. They run inside `has_room`, so they must be cheap."""
        self.holders: dict[Holder, tuple[str, Callable[[], None]]] = {}
        """What can be evicted, each with its client's address, and a function that schedules its end."""
        self.on_shortage: Callable[[int], None] = _ignore
        self.on_crowding: Callable[[Holder], None] = _ignore
        self.on_overflow: Callable[[Holder | None], None] = _ignore
        """The entry points of the `Evictor`."""

    @property
    def free_bytes(self) -> int:
        """Unused part of the budget; negative after memory has grown without asking."""
        return self.limits.max_bytes - self.used_bytes + self.loans.total_bytes

    @property
    def client_bytes(self) -> int:
        """The part of `used_bytes` that no `Holding` accounts for."""
        return self.used_bytes - self._counted(self.own_bytes)

    @property
    def max_response_bytes(self) -> int:
        """Size above which waiting cannot help."""
        return self.limits.max_response_bytes(self.index_bytes)

    def has_room(self, size: int = 1, *, essential: bool = False) -> bool:
        """Return whether `size` more bytes fit into the budget, after dropping caches if necessary.

        `essential` work ignores the measurement of the process, and starts the evictor beyond the ceiling.
        """
        is_free = size <= self.free_bytes or self._reclaim(size)
        # Measure for essential work too, because that returns freed memory to the kernel.
        fits = (is_free or essential) and self._process_has_room(size)
        if not (is_free and fits):
            self.shortages += 1
            self._denied_bytes = max(size, self._denied_bytes) if is_free else 0
            if self.used_bytes > self.limits.ceiling_bytes and essential:
                self.on_shortage(0)
            return is_free and essential
        if self.loans.total_bytes and self.used_bytes + size + self.limits.others_bytes <= self.limits.max_bytes:
            # The shortage is over, so the streams that began during it now count against the budget.
            for loan in list(self.loans.current):
                self.loans.resize(loan, 0)
        return True

    def refusal(self, what: str) -> Overloaded:
        """Return the error for a call that has found no memory. It names fragmentation if that is the likely cause.

        `what` is the argument of `Overloaded`.
        """
        if not self._denied_bytes or self._fits is None or self._fits(self._denied_bytes) or not self._holds_more():
            return Overloaded(what)
        if not self._has_blamed_fragmentation:
            self._has_blamed_fragmentation = True
            logger.warning("calls are refused, because %s", FRAGMENTED)
        return Overloaded(f"{what}; {FRAGMENTED}")

    def is_fragmented(self) -> bool:
        """Return whether fragmentation has caused a refusal, and the process still holds that memory."""
        return self._has_blamed_fragmentation and self._holds_more()

    def _holds_more(self) -> bool:
        return self._fits is not None and not self._fits(self.free_bytes - self.limits.uncounted_bytes)

    def crowds_out(self, held_bytes: int, size: int) -> bool:
        """Return whether a connection that has `held_bytes` must leave `size` more to others."""
        limits = self.limits
        return limits.dominates(held_bytes, self.index_bytes) and not self._reclaim(limits.others_bytes + size)

    def unauthenticated_cap(self) -> int:
        """Return the bytes that all unauthenticated connections together may hold now.

        The connections themselves have room of their own. After a restart, every Go client connects and may then stay
        idle. It would answer each eviction with a new connection.
        """
        limits = self.limits
        allowed = limits.all_unauthenticated_bytes + self.unauthenticated_fixed_bytes
        available = self.unauthenticated_bytes + self.free_bytes
        return max(limits.min_unauthenticated_bytes, min(allowed, available, limits.max_unauthenticated_bytes))

    def overflows(self, buffered_bytes: int, growth: int) -> bool:
        """Return whether buffers that have grown by `growth` to `buffered_bytes` take memory beyond the ceiling."""
        if buffered_bytes <= self.limits.buffers_bytes:
            return False
        if self.used_bytes > self.limits.ceiling_bytes:
            return True
        # A partly sent message keeps all of its memory, so the count can be too low.
        self._unmeasured_bytes += growth
        if self._unmeasured_bytes >= MEASURED_BYTES and (self._fits is None or self._fits(-self.limits.reserve_bytes)):
            self._unmeasured_bytes = 0
        return self._unmeasured_bytes >= MEASURED_BYTES

    def check_events(self, queued_bytes: int, growth: int) -> None:
        """Evict if the queues of watch streams overflow. Only one revision's worth of them may exceed the budget."""
        if (queued_bytes > self.limits.max_event_bytes and not self.has_room()) or self.overflows(queued_bytes, growth):
            self.on_overflow(None)

    def _process_has_room(self, size: int) -> bool:
        if self.used_bytes < self._lowest_bytes:
            self._lowest_bytes = self.used_bytes
        if self._fits is None or self.used_bytes + size < self._lowest_bytes + MEASURED_BYTES:
            return True
        if not self._fits(size):
            # The count does not show how much is missing, so reclaim everything.
            self._reclaim(self.limits.max_bytes)
            return False
        self._lowest_bytes = self.used_bytes
        return True

    def _reclaim(self, size: int) -> bool:
        for reclaim in self.reclaimers:
            if size > self.free_bytes:
                reclaim(size - self.free_bytes)
        return size <= self.free_bytes

    def count(self, change: int) -> None:
        """Reserve `change` bytes, or release them if it is negative."""
        if change < 0:
            self.release(-change)
        else:
            self.reserve(change)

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
        """Count a change in the size of a `Holding`. If it grows beyond the ceiling, clients give way."""
        more = self._counted(self.own_bytes + change) - self._counted(self.own_bytes)
        self.own_bytes += change
        self.count(more)
        if more > 0:
            self.has_room(0, essential=True)

    def release_holdings(self) -> None:
        """End all existing holdings, because the replica that they belong to has closed."""
        self.generation += 1
        self.index_bytes = 0
        self.add_own(-self.own_bytes)

    def _counted(self, own_bytes: int) -> int:
        # Holdings never take the reserve: the deletions that would shrink them need it.
        return min(own_bytes, self.limits.max_bytes) if self.limits.limited else 0


def unlimited_budget() -> MemoryBudget:
    """Return a budget that counts, but always has room. Its caller must say what else bounds that memory."""
    return MemoryBudget(Limits(UNLIMITED))


class Holding:
    """Memory that the member keeps for itself, such as its index or its log. It never waits, and is never refused."""

    def __init__(self, budget: MemoryBudget) -> None:
        self._budget = budget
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


def _ignore(_: object) -> None:
    pass
