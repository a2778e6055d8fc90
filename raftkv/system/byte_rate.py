"""A limit on bytes per second, for scrubs, verifications and snapshots."""

from collections.abc import Callable


class ByteRate:
    """Computes the pauses that keep work below a rate. The caller sleeps, in a task or in a thread."""

    def __init__(self, bytes_per_second: float, clock: Callable[[], float], *, catches_up: bool = False) -> None:
        """Start now. If the work `catches_up`, only its average is limited, so a burst may follow a delay."""
        self._bytes_per_second = bytes_per_second
        self._clock = clock
        self._catches_up = catches_up
        self._resume_at = clock()

    def pause_after(self, size_bytes: int) -> float:
        """Count work that was done, and return the seconds to wait before the next."""
        now = self._clock()
        self._resume_at = (self._resume_at if self._catches_up else now) + size_bytes / self._bytes_per_second
        return max(0.0, self._resume_at - now)

    def overdue_bytes(self) -> int:
        """Return the bytes by which the work is behind its rate; negative during a pause."""
        return int((self._clock() - self._resume_at) * self._bytes_per_second)
