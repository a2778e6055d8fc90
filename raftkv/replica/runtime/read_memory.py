"""The memory of responses that are being assembled (docs/decisions/0042).

The index has the size of every value, so a read reserves its memory before it reads the first one.
"""

import asyncio
from collections.abc import Callable

from raftkv.system.resources import UNLIMITED
from raftkv.transport.grpc.inflight import has_room, inflight_bytes_exceeded, response_too_large
from raftkv.transport.http import ServerLoad

WAIT_SECONDS = 10.0
"""Longest wait for memory. A read then fails with UNAVAILABLE, so that its client can try another member. A required
reservation then exceeds the limits."""
GATHER_SECONDS = 0.005
"""Delay from a release until the waiting reads are examined. Releases share a pass, because thousands may wait."""
MEASURED_BYTES = 1 << 20
"""Size from which a reservation must also fit into the measured memory of the process."""


class Reservation:
    """The memory of one read."""

    __slots__ = ("bytes", "deadline", "required", "then", "wanted")

    def __init__(self, then: Callable[[Exception | None], None], *, required: bool = False) -> None:
        """Create an empty reservation.

        Args:
            then: called at the end of each wait, with the error if the memory was refused.
            required: whether it must not be refused, because its call has already changed data.
        """
        self.then = then
        self.required = required
        self.bytes = 0
        self.wanted = 0
        self.deadline = 0.0


class ReadMemory:
    """Counts reservations as bytes in flight, and lets them wait until there is room.

    Invariants:
    1. `_reserved` is the size of all reservations, and is part of the bytes in flight.
    2. Two waiting reservations that hold memory could wait for each other. So the second is refused, or is overdue
       at once if it is required.
    3. A pass is scheduled while `_finished` is not zero. While a reservation waits, the next release schedules one.
    """

    def __init__(self, load: ServerLoad, fits: Callable[[int], bool] = lambda size: True) -> None:
        """Reserve from `load`. `fits` returns whether the process can allocate that many more bytes."""
        self._loop = asyncio.get_running_loop()
        self._load = load
        self._fits = fits
        self._reserved = 0
        self._finished = [0, 0]
        """Size of the reads that ended after the last pass, and before it. The transport counts a response only one
        or two event loop iterations later, and no other read may take its memory meanwhile."""
        self._waiting: dict[Reservation, None] = {}
        self._exempt: Reservation | None = None
        """The one required reservation that may exceed the limits, from when it is overdue until it is released."""
        self._timer: asyncio.TimerHandle | None = None

    @property
    def max_response_bytes(self) -> int:
        """Size of the largest reservation."""
        return self._load.max_response_bytes

    def reserve(self, reservation: Reservation, size: int) -> bool:
        """Add `size` bytes to a reservation. Return False if it waits; `Reservation.then` is then called later.

        Raises:
            StatusError: RESOURCE_EXHAUSTED if the response can never fit, or `Overloaded` if it cannot wait. Neither
                applies to a required reservation.
        """
        if reservation.bytes + size > self._load.max_response_bytes and not reservation.required:
            raise response_too_large(self._load, reservation.bytes + size)
        reservation.wanted = size
        if self._try_grant(reservation):
            return True
        may_deadlock = reservation.bytes > 0 and any(other.bytes for other in self._waiting)
        if may_deadlock and not reservation.required:
            raise self._refusal()
        reservation.deadline = self._loop.time() + (0 if may_deadlock else WAIT_SECONDS)
        self._waiting[reservation] = None
        self._loop.call_at(reservation.deadline, self._schedule)
        self._load.memory.wake_on_release(self._schedule)
        return False

    def release(self, reservation: Reservation) -> None:
        """End a reservation and its wait. Safe to call twice."""
        self._waiting.pop(reservation, None)
        if reservation is self._exempt:
            self._exempt = None
        size, reservation.bytes = reservation.bytes, 0
        self._reserved -= size
        self._load.memory.release(size)
        self._finished[0] += size
        self._schedule()

    def _refusal(self) -> Exception:
        self._load.refused_calls += 1
        return inflight_bytes_exceeded()

    def _try_grant(self, reservation: Reservation) -> bool:
        if reservation is not self._exempt and not self._has_room(reservation):
            return False
        reservation.bytes += reservation.wanted
        self._reserved += reservation.wanted
        self._load.memory.reserve(reservation.wanted)
        return True

    def _has_room(self, reservation: Reservation) -> bool:
        size, own = reservation.wanted, reservation.bytes
        if not has_room(self._load, own + size, self._others(reservation)):
            return False
        # The other reservations may not be allocated yet.
        if own + size < MEASURED_BYTES or self._fits(size + self._reserved - own):
            return True
        # The kernel does not announce that the process has shrunk, so measure again.
        self._schedule()
        return False

    def _others(self, reservation: Reservation) -> int:
        """Return the bytes in flight besides those of a reservation."""
        return self._load.memory.used_bytes + sum(self._finished) - reservation.bytes

    def _try_exempt(self, reservation: Reservation) -> bool:
        """Grant an overdue reservation, unless the response of an earlier one still exceeds the limit."""
        if self._exempt is None and self._others(reservation) <= self._load.memory.max_bytes:
            self._exempt = reservation
        return reservation is self._exempt and self._try_grant(reservation)

    def _schedule(self) -> None:
        if self._timer is None:
            self._timer = self._loop.call_later(GATHER_SECONDS, self._grant_waiting)

    def _grant_waiting(self) -> None:
        self._timer, self._finished = None, [0, self._finished[0]]
        now, refused = self._loop.time(), UNLIMITED
        for reservation in list(self._waiting):
            # After one refusal, skip the larger ones: thousands may wait, and `_fits` is a system call.
            granted = (reservation.bytes > 0 or reservation.wanted < refused) and self._try_grant(reservation)
            overdue = now >= reservation.deadline
            if granted or (overdue and reservation.required and self._try_exempt(reservation)):
                del self._waiting[reservation]
                reservation.then(None)
            elif overdue and not reservation.required:
                del self._waiting[reservation]
                reservation.then(self._refusal())
            else:
                refused = min(refused, reservation.wanted)
        if self._waiting:
            self._load.memory.wake_on_release(self._schedule)
        if any(self._finished):
            self._schedule()
