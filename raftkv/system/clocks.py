"""A clock for timeouts that keeps running while a test freezes time."""

import sys
import time


def real_monotonic() -> float:
    """Return the seconds of a monotonic clock that freezegun and time-machine do not replace, except on Windows."""
    if sys.platform == "win32":
        return time.monotonic()
    else:
        return time.clock_gettime(time.CLOCK_MONOTONIC)
