"""A limit on bytes per second, for scrubs, verifications and snapshots."""

from collections.abc import Callable


class ByteRate:
    """Computes the pauses that keep work below a rate. The caller sleeps, in a task or in a thread."""

    def __init__(self, bytes_per_second: float, clock: Callable[[], float], *, burst_seconds: float = 0) -> None:
        """Start now. Work that falls behind its rate may catch up by at most `burst_seconds`."""
        self._bytes_per_second = bytes_per_second
        self._clock = clock
        self._burst_seconds = burst_seconds
        self._resume_at = clock()

    def pause_after(self, size_bytes: int) -> float:
        """Count work that was done, and return the seconds to wait before the next."""
        now = self._clock()
        self._resume_at = max(self._resume_at, now - self._burst_seconds) + size_bytes / self._bytes_per_second
        return max(0.0, self._resume_at - now)

    def overdue_bytes(self) -> int:
        """Return the bytes that may be processed now without a pause; negative during a pause."""
        return int(min(self._clock() - self._resume_at, self._burst_seconds) * self._bytes_per_second)
