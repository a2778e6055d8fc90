"""Waiting for conditions instead of sleeping."""

import threading
from collections.abc import Callable

from raftkv.client import ClientError
from raftkv.system.clocks import real_monotonic

WAIT_TIMEOUT_SECONDS = 120.0
"""Timeout for events that must happen eventually. It is generous, so that a busy machine does not fail a test."""


def until[T](
    condition: Callable[[], T | None],
    what: str = "the condition",
    seconds: float = WAIT_TIMEOUT_SECONDS,
    pause: float = 0.05,
) -> T:
    """Call `condition` every `pause` seconds until its result is true, and return that result.

    A `ClientError` counts as false, so `until(lambda: client.put("k", "v"))` repeats a call until it succeeds.

    Args:
        condition: the function to poll.
        what: a description of the condition, for the error message.
        seconds: the timeout.
        pause: the time between two calls (seconds).

    Raises:
        TimeoutError: `seconds` have passed.
    """
    deadline = real_monotonic() + seconds
    while True:
        cause = None
        try:
            if result := condition():
                return result
        except ClientError as error:
            cause = error
        if real_monotonic() >= deadline:
            raise TimeoutError(f"still not true after {seconds:g} s: {what}") from cause
        # Avoid `time.sleep`, which tests often replace.
        threading.Event().wait(pause)
