"""A rate limit that allows bursts."""


class TokenBucket:
    """Holds up to `burst` tokens, and regains `per_second` of them.

    >>> bucket = TokenBucket(burst=2, per_second=0.5)
    >>> [bucket.take(now) for now in (0, 0, 0, 1, 2, 100, 100, 100)]
    [True, True, False, False, True, True, True, False]
    """

    def __init__(self, burst: float, per_second: float) -> None:
        self._burst = self._tokens = burst
        self._per_second = per_second
        self._filled_at = 0.0

    def take(self, now: float, tokens: float = 1.0) -> bool:
        """Take tokens at a time (seconds). Return False, and take none, if there are too few."""
        regained = max(0.0, now - self._filled_at) * self._per_second
        self._tokens, self._filled_at = min(self._burst, self._tokens + regained), now
        if self._tokens < tokens:
            return False
        self._tokens -= tokens
        return True
