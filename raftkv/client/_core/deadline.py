"""The time limit of an operation that takes several requests or waits."""

import math
import time

MIN_REQUEST_SECONDS = 1.0
"""Minimum timeout of a request that a deadline shortens. A write that is cut off has an unknown outcome."""


class Deadline:
    """The moment `timeout` seconds from now, or from the time `start` on the monotonic clock; None: never.

    Raises:
        TypeError: the timeout is not a number.
        ValueError: the timeout is negative.
    """

    def __init__(self, timeout: float | None, start: float | None = None) -> None:
        if not isinstance(timeout, int | float | None):
            raise TypeError(f"timeout must be None or a number of seconds, not {timeout!r}")
        if timeout is not None and not timeout >= 0:
            raise ValueError(f"timeout must be None or at least 0 seconds, not {timeout}")
        self._timeout = timeout
        self.at = math.inf if timeout is None else (start or time.monotonic()) + timeout
        """The time on the monotonic clock."""

    @property
    def remaining(self) -> float:
        """Seconds until the deadline; 0 after it."""
        return max(0.0, self.at - time.monotonic())

    def request_seconds(self, default: float) -> float:
        """Return the timeout of the next request, at most `default`. Requests get time even if `timeout` is 0."""
        return min(default, max(self.remaining, MIN_REQUEST_SECONDS)) if self._timeout else default

    def error(self, what: str) -> TimeoutError:
        """Return the error for a wait that ran out of time. `what` says what did not happen."""
        return TimeoutError(f"{what} within {self._timeout:g} s")
