"""Spreads work that thousands of clients cause at the same moment over many event-loop iterations."""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from typing import Final

MIN_SLICE_SECONDS: Final = 0.004
MAX_SLICE_SECONDS: Final = 0.01
"""Bounds of the time that a pacer's jobs may use in one iteration."""
SHARE: Final = 1 / 4
"""Fraction of the previous iteration's CPU time that the jobs may use, within these bounds (docs/decisions/0003).

The shares of a port's three pacers of connections and streams must add up to less than one, or their own jobs would
keep the iterations long. A write needs about ten iterations. For the same reason, the time for which the process
waits for a CPU does not count.
"""
STREAM_SECONDS: Final = 0.0005
"""Estimated cost of starting or ending a streaming call. It cannot be measured, because the call's tasks run later."""

Job = Callable[[], float]
"""Does some work and returns its cost in seconds."""


class Pacer:
    """Runs jobs in order, for a limited time in each iteration. Work that does not use the pacer overtakes them."""

    def __init__(self, max_seconds: float = MAX_SLICE_SECONDS) -> None:
        """`max_seconds` is the time up to which a slice grows in long iterations."""
        self._max_seconds = max_seconds
        self._jobs: deque[Job] = deque()
        self._left = MIN_SLICE_SECONDS
        self._used = False
        """Whether anything was spent of the current slice."""
        self._began: float | None = None
        """CPU time of the thread when the current slice began; None while the pacer is idle."""

    def has_room(self) -> bool:
        """Return whether a job would run immediately."""
        return self._left > 0 and not self._jobs

    def has_jobs(self) -> bool:
        """Return whether any job waits for a later iteration."""
        return bool(self._jobs)

    def run(self, job: Job) -> None:
        """Run a job now if there is room, and otherwise in a later iteration."""
        if self.has_room():
            self.spend(job())
        else:
            self._jobs.append(job)

    def spend(self, seconds: float) -> None:
        """Count work that the caller has done itself."""
        self._left -= seconds
        self._used = True
        if self._began is None:
            self._began = time.thread_time()
            asyncio.get_running_loop().call_soon(self._renew)

    def _renew(self) -> None:
        began, now = self._began, time.thread_time()
        if began is None or not (self._used or self._jobs):
            self._began, self._left = None, MIN_SLICE_SECONDS
            return
        self._began, self._used = now, False
        self._left = min(max((now - began) * SHARE, MIN_SLICE_SECONDS), self._max_seconds)
        # Schedule first, so that a job that raises an exception does not strand the others.
        asyncio.get_running_loop().call_soon(self._renew)
        while self._jobs and self._left > 0:
            self.spend(self._jobs.popleft()())
