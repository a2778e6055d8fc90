"""What the test and the processes of the application share: the wall clock, and the settings of both recipes."""

import importlib
import os
from collections.abc import Callable
from pathlib import Path

from raftkv.client._core import jobs

NAME = "billing"
"""The name of both the schedule and the queue."""
ZONE = "Europe/Berlin"
MAX_ATTEMPTS = 3
BACKOFF_SECONDS = 100
"""The first delay of a retry. The test ends each delay by setting the clock."""


class Clock:
    """The wall clock of queues and schedules, in a file. One process can have a wrong clock of its own."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def install(self, patch: Callable[[object, str, object], None]) -> None:
        """Let the queues and schedules of this process read this clock, and often."""
        patch(jobs, "time", self)
        for side in ("_sync", "_async"):
            patch(importlib.import_module(f"raftkv.client.{side}.recipes.worker"), "CLOCK_CHECK_SECONDS", 0.05)

    def time(self) -> float:
        try:
            return float((self._directory / f"clock{os.getpid()}").read_text())
        except FileNotFoundError:
            return float((self._directory / "clock").read_text())

    def set(self, time: float, pid: int | None = None) -> None:
        """Set the clock of all processes, or that of one."""
        (self._directory / "new").write_text(str(time))
        (self._directory / "new").replace(self._directory / f"clock{pid or ''}")

    def correct(self, pid: int) -> None:
        (self._directory / f"clock{pid}").unlink()
