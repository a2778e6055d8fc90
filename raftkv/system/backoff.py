"""Exponential back-off for retries."""


class Backoff:
    """The delays between attempts: each is twice the previous one, up to a maximum.

    It neither sleeps nor adds jitter, so callers keep control of the clock and of randomness.

    >>> backoff = Backoff(1.0, 5.0)
    >>> [backoff.next_delay() for _ in range(5)]
    [1.0, 2.0, 4.0, 5.0, 5.0]
    >>> backoff.reset()
    >>> backoff.next_delay()
    1.0
    """

    def __init__(self, first_seconds: float, max_seconds: float) -> None:
        self.first_seconds = first_seconds
        self.max_seconds = max_seconds
        self._seconds = first_seconds

    def next_delay(self) -> float:
        """Return the delay before the next attempt (seconds), and double the one after it."""
        seconds = self._seconds
        self._seconds = min(2 * seconds, self.max_seconds)
        return seconds

    def reset(self) -> None:
        """Start again from the first delay, usually after a success."""
        self._seconds = self.first_seconds
