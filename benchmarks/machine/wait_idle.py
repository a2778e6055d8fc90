"""Delays runs while other processes use the machine, and repeats runs that they disturbed (`--wait-idle`).

A run is only discarded because of the CPU time of other processes, never because of its results.
"""

import time
from collections.abc import Callable

from tests.support.load.cpu_time import Processors

OTHERS_SHARE_MAX = 0.1
"""Maximum part of the CPUs that other processes may use during a valid run."""

WINDOW_SECONDS = 0.5


class IdleWaiter:
    """Waits up to `seconds` for an idle machine. `servers_seconds` returns the CPU time of all servers."""

    def __init__(self, seconds: float, servers_seconds: Callable[[], float]) -> None:
        self._deadline = time.monotonic() + seconds
        self._servers_seconds = servers_seconds
        self._begin()

    def _begin(self) -> None:
        self._processors, self._used = Processors(), self._servers_seconds()

    def _others(self) -> float:
        return self._processors.share_of_others(self._servers_seconds() - self._used)

    def _is_over(self) -> bool:
        return time.monotonic() >= self._deadline

    def wait(self) -> None:
        """Wait until other processes are idle, or until a timeout. Then start to observe the run."""
        while not self._is_over():
            self._begin()
            time.sleep(WINDOW_SECONDS)
            if self._others() <= OTHERS_SHARE_MAX:
                break
        self._begin()

    def judge(self) -> tuple[float, bool]:
        """Return the part of the CPUs that other processes have used since `wait` (0 to 1), and whether the run is
        valid."""
        share = self._others()
        return share, share <= OTHERS_SHARE_MAX or self._is_over()
