"""Restarts a server process after it has ended."""

import signal
import time
from collections.abc import Callable

from raftkv.supervision.process import ServerProcess
from raftkv.system.backoff import Backoff


class Supervisor:
    """Starts one process, and restarts it when `check` finds that it has ended."""

    def __init__(
        self,
        process: ServerProcess,
        backoff: Backoff,
        report: Callable[[str], None],
        *,
        on_error: Callable[[], None] | None = None,
    ) -> None:
        """Supervise a process that has not started yet.

        Args:
            backoff: the delays before restarts. They begin again after a run that outlasts the longest delay.
            report: receives a line about each exit and restart.
            on_error: is called when the process has exited with an error, before that is reported. Without it, such a
                process is not restarted.
        """
        self._process = process
        self._backoff = backoff
        self._report = report
        self._on_error = on_error
        self._started_at = 0.0
        self._restart_at: float | None = None
        self.failed = False
        """Whether the process has exited with an error, and is not restarted."""

    def start(self) -> None:
        """Start the process."""
        self._started_at, self._restart_at = time.monotonic(), None
        self._process.start()

    def skip_delay(self) -> None:
        """If a restart is pending, let the next `check` carry it out."""
        if self._restart_at is not None:
            self._restart_at = time.monotonic()

    def check(self) -> None:
        """Report an exit, and restart the process when that is due."""
        status = self._process.exit_status
        if status is None or self.failed:
            return
        if self._restart_at is None:
            self._ended(status)
        elif time.monotonic() >= self._restart_at:
            self.start()
            self._report(f"restarted with PID {self._process.pid}")

    def _ended(self, status: int) -> None:
        if status > 0:
            cause = f"exited with status {status}"
            if self._on_error is None:
                self.failed = True
                self._report(f"{cause}; it is not restarted")
                return
            self._on_error()
        else:
            cause = f"ended by signal {-status} ({signal.strsignal(-status)})" if status else "stopped"
        now = time.monotonic()
        if now - self._started_at > self._backoff.max_seconds:
            self._backoff.reset()
        delay = self._backoff.next_delay()
        self._restart_at = now + delay
        self._report(f"{cause}; restarting in {delay:g} s")
