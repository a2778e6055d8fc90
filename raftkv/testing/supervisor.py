"""Follows the log of a member of `raftkv cluster`, and restarts the member after it was killed."""

import signal
import time
from collections.abc import Callable

from raftkv.testing.process import MemberProcess


class Supervisor:
    """Prints the log of one member, and restarts the member `restart_seconds` after it was killed.

    Create it before the member starts. `say` receives lines that begin with the member's name.
    """

    def __init__(self, member: MemberProcess, restart_seconds: float, say: Callable[[str], None]) -> None:
        self._member = member
        self._restart_seconds = restart_seconds
        self._say = say
        self._printed_bytes = member.log_file.stat().st_size if member.log_file.exists() else 0
        self._restart_at: float | None = None
        self.failed = False
        """Whether the member has exited with an error. It is not restarted then, because it would fail again."""

    def print_log(self) -> None:
        """Print the complete lines that the member has logged since the last call."""
        try:
            with self._member.log_file.open("rb") as log:
                log.seek(self._printed_bytes)
                lines, newline, _ = log.read().rpartition(b"\n")
        except FileNotFoundError:
            return
        self._printed_bytes += len(lines) + len(newline)
        for line in lines.decode(errors="replace").splitlines():
            self._report(line)

    def check(self) -> None:
        """Print the log, report an exit, and restart the member when that is due."""
        status = self._member.exit_status
        self.print_log()
        if status is None or self.failed:
            return
        if status > 0:
            self.failed = True
            self._report(f"exited with status {status}; it is not restarted")
        elif self._restart_at is None:
            self._restart_at = time.monotonic() + self._restart_seconds
            cause = f"ended by signal {-status} ({signal.strsignal(-status)})" if status else "stopped"
            self._report(f"{cause}; restarting in {self._restart_seconds:g} s")
        elif time.monotonic() >= self._restart_at:
            self._restart_at = None
            self._member.start()
            self._report(f"restarted with PID {self._member.pid}")

    def _report(self, text: str) -> None:
        self._say(f"{self._member.name} | {text}")
