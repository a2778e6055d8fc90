"""The memory of responses that are being assembled (docs/decisions/0042).

The index has the size of every value, so a read reserves its memory before it reads the first one.
"""

import asyncio
from collections.abc import Callable

from raftkv.transport.grpc.inflight import has_room, no_room, response_too_large
from raftkv.transport.http import ServerLoad

WAIT_SECONDS = 10.0
"""Longest wait for memory. The call then fails with UNAVAILABLE, so that its client can try another member."""
POLL_SECONDS = 0.005
"""Interval at which waiting reads look for memory. Polling keeps the code that sends responses free of callbacks."""
MEASURED_BYTES = 1 << 20
"""Size from which a reservation must also fit into the measured memory of the process."""


class Reservation:
    """The memory of one read."""

    __slots__ = ("bytes", "deadline", "then", "wanted")

    def __init__(self, then: Callable[[Exception | None], None]) -> None:
        """`then` is called at the end of each wait, with the error if the memory was refused."""
        self.then = then
        self.bytes = 0
        self.wanted = 0
        self.deadline = 0.0


class ReadMemory:
    """Counts reservations as bytes in flight, and lets them wait until there is room.

    Invariants:
    1. `_reserved` is the size of all reservations, and is part of the bytes in flight.
    2. At most one waiting reservation holds memory. Two could wait for each other.
    3. The timer runs while a reservation waits, or `_finished` is not zero.
    """

    def __init__(self, load: ServerLoad, fits: Callable[[int], bool] = lambda size: True) -> None:
        """Reserve from `load`. `fits` returns whether the process can allocate that many more bytes."""
        self._loop = asyncio.get_running_loop()
        self._load = load
        self._fits = fits
        self._reserved = 0
        self._finished = [0, 0]
        """Size of the reads that ended after the last poll, and before it. The transport counts a response only one
        or two event loop iterations later, and no other read may take its memory meanwhile."""
        self._waiting: dict[Reservation, None] = {}
        self._timer: asyncio.TimerHandle | None = None

    @property
    def max_response_bytes(self) -> int:
        """Size of the largest reservation."""
        return self._load.max_response_bytes

    def reserve(self, reservation: Reservation, size: int) -> bool:
        """Add `size` bytes to a reservation. Return False if it waits; `Reservation.then` is then called later.

        Raises:
            StatusError: RESOURCE_EXHAUSTED if the response can never fit, or UNAVAILABLE if it cannot wait.
        """
        if reservation.bytes + size > self._load.max_response_bytes:
            raise response_too_large(self._load, reservation.bytes + size)
        reservation.wanted = size
        if self._try_grant(reservation):
            return True
        if reservation.bytes and any(other.bytes for other in self._waiting):
            raise no_room(self._load)
        reservation.deadline = self._loop.time() + WAIT_SECONDS
        self._waiting[reservation] = None
        self._schedule()
        return False

    def release(self, reservation: Reservation) -> None:
        """End a reservation and its wait. Safe to call twice."""
        self._waiting.pop(reservation, None)
        size, reservation.bytes = reservation.bytes, 0
        if size:
            self._reserved -= size
            self._load.bytes -= size
            self._finished[0] += size
            self._schedule()

    def _try_grant(self, reservation: Reservation) -> bool:
        load, size, own = self._load, reservation.wanted, reservation.bytes
        if not has_room(load, own + size, load.bytes + sum(self._finished) - own):
            return False
        # The other reservations may not be allocated yet.
        if own + size >= MEASURED_BYTES and not self._fits(size + self._reserved - own):
            return False
        reservation.bytes += size
        self._reserved += size
        load.bytes += size
        return True

    def _schedule(self) -> None:
        if self._timer is None:
            self._timer = self._loop.call_later(POLL_SECONDS, self._poll)

    def _poll(self) -> None:
        self._timer, self._finished = None, [0, self._finished[0]]
        now, refused = self._loop.time(), 1 << 62
        for reservation in list(self._waiting):
            # After one refusal, skip the larger ones: thousands may wait, and `_fits` is a system call.
            if (reservation.bytes or reservation.wanted < refused) and self._try_grant(reservation):
                del self._waiting[reservation]
                reservation.then(None)
            elif now >= reservation.deadline:
                del self._waiting[reservation]
                reservation.then(no_room(self._load))
            else:
                refused = min(refused, reservation.wanted)
        if self._waiting or any(self._finished):
            self._schedule()
