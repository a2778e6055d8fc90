"""The memory of responses that are being assembled (docs/decisions/0042).

The index has the size of every value, so a read reserves its memory before it reads the first one.
"""

import asyncio
from collections.abc import Callable

from raftkv.load.accounts import Account
from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import EVICT_SECONDS, WAIT_SECONDS
from raftkv.protocol.overload import Overloaded
from raftkv.protocol.status import Code, StatusError
from raftkv.system.resources import UNLIMITED

GATHER_SECONDS = 0.005
"""Delay from a release until the waiting reads are examined. Releases share a pass, because thousands may wait."""


class Reservation:
    """The memory of one read."""

    __slots__ = ("account", "bytes", "deadline", "passed", "required", "then", "wanted")

    def __init__(
        self, then: Callable[[Exception | None], None], account: Account | None = None, *, required: bool = False
    ) -> None:
        """Create an empty reservation.

        Args:
            then: called at the end of each wait, with the error if the memory was refused.
            account: the account of the caller's connection; None: the read does not count against its cap.
            required: whether it must not be refused, because its call has already changed data.
        """
        self.then = then
        self.account = account
        self.required = required
        self.bytes = 0
        self.wanted = 0
        self.deadline = 0.0
        self.passed = False
        """Whether it is a page that no longer waits for small calls."""


class ReadMemory:
    """The queue of the reads that wait for the budget. Smaller ones may pass larger ones.

    After `WAIT_SECONDS`, a read is refused, a required reservation exceeds the budget, and a page keeps waiting. After
    `EVICT_SECONDS` without a grant, one page stops waiting for small calls, because new ones may arrive forever. A read
    also waits while the other responses of its connection crowd out other clients.

    Invariants:
    1. Two waiting reservations that hold memory could wait for each other. So the second is refused, or is overdue
       at once if it is required. A page waits, because `_may_pass` ignores what the others hold.
    2. A pass is scheduled while `_finished` is not zero. While a reservation waits, the next release schedules one.
    """

    def __init__(self, budget: MemoryBudget) -> None:
        self.budget = budget
        self.refused = 0
        """Number of reads that were refused."""
        self._finished = [0, 0]
        """Size of the reads that ended after the last pass, and before it. The transport counts a response only one
        or two event loop iterations later, and no other read may take its memory meanwhile."""
        self._waiting: dict[Reservation, None] = {}
        self._stuck = False
        """Whether the next pass follows `EVICT_SECONDS` without a grant."""
        self._pass: asyncio.TimerHandle | None = None
        self._eviction: asyncio.TimerHandle | None = None

    @property
    def max_response_bytes(self) -> int:
        """Size above which waiting cannot help."""
        return self.budget.limits.max_response_bytes(self.budget.index_bytes)

    def reserve(self, reservation: Reservation, size: int) -> bool:
        """Add `size` bytes to a reservation. Return False if it waits; `Reservation.then` is then called later.

        Raises:
            StatusError: RESOURCE_EXHAUSTED if the response can never fit, or `Overloaded` if it cannot wait. Neither
                applies to a required reservation.
        """
        if reservation.bytes + size > self.max_response_bytes and not reservation.required:
            raise self._too_large(reservation.bytes + size)
        reservation.wanted = size
        if not self._is_capped(reservation) and self._has_room(reservation):
            self._grant(reservation)
            return True
        may_deadlock = reservation.bytes > 0 and any(other.bytes for other in self._waiting)
        if may_deadlock and not self._keeps_waiting(reservation):
            raise self._refusal()
        # A response that has been overdue once does not wait again.
        if may_deadlock or not reservation.deadline:
            reservation.deadline = asyncio.get_running_loop().time() + (0 if may_deadlock else WAIT_SECONDS)
        self._waiting[reservation] = None
        self._schedule()
        return False

    def release(self, reservation: Reservation) -> None:
        """End a reservation and its wait. Safe to call twice."""
        self._waiting.pop(reservation, None)
        size, reservation.bytes = reservation.bytes, 0
        self.budget.release(size)
        if reservation.account is not None:
            reservation.account.response_bytes -= size
        self._finished[0] += size
        self._schedule()

    def _refusal(self) -> StatusError:
        self.refused += 1
        return Overloaded("bytes of requests and responses are in flight")

    def _too_large(self, size: int) -> StatusError:
        self.refused += 1
        return StatusError(
            Code.RESOURCE_EXHAUSTED,
            f"raftkv: the response needs at least {size} bytes of memory, but this member allows "
            f"{self.max_response_bytes}: read the keys in pages with a limit, delete smaller ranges with prev_kv, or "
            "raise the member's memory limit. The request has had no effect",
        )

    def _is_page(self, reservation: Reservation) -> bool:
        return reservation.bytes + reservation.wanted <= self.budget.limits.page_bytes

    def _needed(self, reservation: Reservation) -> int:
        """Return the `free_bytes` of the budget from which a reservation fits."""
        needed = reservation.wanted
        if self._is_page(reservation):
            limits = self.budget.limits
            needed = min(needed - limits.page_bytes, -reservation.bytes - limits.page_start_depth)
        return needed + sum(self._finished)

    def _is_capped(self, reservation: Reservation) -> bool:
        # A read that holds memory is never capped, because the other responses may be waiting for it to end.
        if reservation.account is None or reservation.bytes:
            return False
        return self.budget.crowds_out(reservation.account.response_bytes, reservation.wanted + sum(self._finished))

    def _has_room(self, reservation: Reservation) -> bool:
        if self.budget.has_room(reservation.wanted + sum(self._finished)):
            return True
        # A page reserves in steps, and waits for its turn only once.
        if reservation.passed and self.budget.admits_page(reservation.bytes + reservation.wanted, reservation.bytes):
            return True
        return self._is_page(reservation) and self._needed(reservation) <= self.budget.free_bytes

    def _may_exceed(self) -> bool:
        """Return whether an overdue response may exceed the budget, because no earlier one still does."""
        held = sum(other.bytes for other in self._waiting)
        return sum(self._finished) - held - self.budget.limits.reserve_bytes <= self.budget.free_bytes

    def _may_pass(self, reservation: Reservation, held_bytes: int) -> bool:
        """Return whether this is the page that gets a stuck queue moving, whose reads hold `held_bytes`."""
        return self._stuck and self.budget.admits_page(reservation.bytes + reservation.wanted, held_bytes)

    def _grant(self, reservation: Reservation) -> None:
        reservation.bytes += reservation.wanted
        self.budget.reserve(reservation.wanted)
        if reservation.account is not None:
            reservation.account.response_bytes += reservation.wanted

    def _schedule(self) -> None:
        if self._pass is None:
            self._pass = asyncio.get_running_loop().call_later(GATHER_SECONDS, self._grant_waiting)

    def _grant_waiting(self) -> None:
        self._pass, self._finished = None, [0, self._finished[0]]
        loop = asyncio.get_running_loop()
        now, refused, may_exceed = loop.time(), UNLIMITED, True
        held = sum(other.bytes for other in self._waiting)
        for reservation in list(self._waiting):
            overdue = now >= reservation.deadline
            if self._is_capped(reservation):
                if overdue and not self._keeps_waiting(reservation):
                    self._end_wait(reservation, self._refusal())
                continue
            # After one refusal, skip the larger ones: thousands may wait, and each check may measure the process.
            granted = (reservation.bytes > 0 or reservation.wanted < refused) and self._has_room(reservation)
            if not granted and overdue and reservation.required and may_exceed:
                granted, may_exceed = self._may_exceed(), False
            if granted or self._may_pass(reservation, held):
                self._stuck, reservation.passed = False, reservation.passed or not granted
                self._grant(reservation)
                self._end_wait(reservation, None)
            elif overdue and not self._keeps_waiting(reservation):
                self._end_wait(reservation, self._refusal())
            elif not reservation.bytes:
                refused = min(refused, reservation.wanted)
        self._stuck = False
        if self._waiting:
            self.budget.wake_on_release(self._schedule)
            self._eviction = self._eviction or loop.call_later(EVICT_SECONDS, self._evict)
        if any(self._finished):
            self._schedule()

    def _keeps_waiting(self, reservation: Reservation) -> bool:
        return reservation.required or self._is_page(reservation)

    def _end_wait(self, reservation: Reservation, error: Exception | None) -> None:
        del self._waiting[reservation]
        if error is None and self._eviction is not None:
            self._eviction.cancel()
            self._eviction = None
        reservation.then(error)

    def _evict(self) -> None:
        """Free the reserve, and make room for the smallest waiting read. The next pass also ends the overdue ones."""
        self._eviction = None
        if self._waiting:
            needs = (self._needed(reservation) for reservation in self._waiting if not self._is_capped(reservation))
            self.budget.evict(max(0, min(needs, default=0)))
            self._stuck = True
            self._schedule()
