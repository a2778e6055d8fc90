"""What the test and the processes of the application share: the wall clock, and the settings of both recipes."""

import importlib
import os
from collections.abc import Callable
from pathlib import Path

NAME = "billing"
"""The name of both the schedule and the queue."""
ZONE = "Europe/Berlin"
MAX_ATTEMPTS = 3
BACKOFF_SECONDS = 1000
"""The first delay of a retry. It outlasts the test, which ends each delay by revoking its lease."""


class Clock:
    """The wall clock of schedules, in a file. One process can have a wrong clock of its own."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def install(self, patch: Callable[[object, str, object], None]) -> None:
        """Let the schedules of this process read this clock, and often."""
        for side in ("_sync", "_async"):
            module = importlib.import_module(f"raftkv.client.{side}.recipes.schedule")
            patch(module, "time", self)
            patch(module, "CLOCK_CHECK_SECONDS", 0.05)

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
