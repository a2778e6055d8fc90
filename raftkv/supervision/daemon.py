"""The process that supervises an embedded member: `python -m raftkv.supervision.daemon RUN_DIRECTORY`.

It belongs to no process of the application, so it outlives the one that started it. The member is its child, and dies
with it. It restarts the member until no process has been attached for the grace period.
"""

import contextlib
import logging
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

from raftkv.supervision.process import ServerProcess, read_lines
from raftkv.supervision.program import Program
from raftkv.supervision.run_directory import Launch, RunDirectory, open_file, replace_text
from raftkv.supervision.supervisor import Supervisor
from raftkv.system import files, logs, processes, signals
from raftkv.system.backoff import Backoff
from raftkv.system.timeouts import STOP_SECONDS

logger = logging.getLogger(__name__)

_POLL_SECONDS = 0.1
_FIRST_RESTART_SECONDS, _MAX_RESTART_SECONDS = 0.1, 10.0
_CAUSE_BYTES = 16 << 10
"""Size of the end of the log in which the cause of a failure is looked for."""


def start(directory: RunDirectory) -> None:
    """Start a supervisor, and return once it holds its lock.

    Raises:
        OSError: the process cannot be started, or has failed.
    """
    command = [*Program.python("raftkv.supervision.daemon").command, str(directory.path)]
    # Otherwise the member would tell systemd that the application is ready.
    environment = {name: value for name, value in os.environ.items() if name != "NOTIFY_SOCKET"}
    with directory.log.open("ab") as log:
        # In a session of its own, it gets none of the signals for the application's process group or terminal.
        status = subprocess.call(
            command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment, start_new_session=True
        )
    if status:
        raise OSError(f"`{' '.join(command)}` exited with status {status}: {_last_words(directory.log)}")


def _last_words(log: Path) -> str:
    """Return the last line of a log that is not JSON: that of a fatal error, or the end of a traceback."""
    lines, _ = read_lines(log, max(0, log.stat().st_size - _CAUSE_BYTES))
    return next((line.removeprefix("raftkv: ") for line in reversed(lines) if line[:1] != "{"), f"see {log}")


class _Daemon:
    def __init__(self, directory: RunDirectory, launch: Launch, lock: int) -> None:
        self._directory = directory
        self._grace = launch.grace
        self._lock = lock
        self._member = ServerProcess("member", launch.arguments, directory.log)
        backoff = Backoff(_FIRST_RESTART_SECONDS, _MAX_RESTART_SECONDS)
        self._supervisor = Supervisor(self._member, backoff, self._report, on_error=self._record_failure)
        self._terminated = False
        self._used_at = time.monotonic()
        self._last_attachment = directory.attached.stat().st_mtime_ns

    def run(self) -> None:
        """Supervise the member until it is no longer needed, or until SIGTERM."""
        signal.signal(signal.SIGTERM, self._terminate)
        self._supervisor.start()
        logger.info("supervisor %d started the member with PID %d", os.getpid(), self._member.pid)
        while not self._terminated:
            time.sleep(_POLL_SECONDS)
            if not os.fstat(self._lock).st_nlink:
                # The directory was deleted. A member that stopped in order could write into its replacement.
                self._member.kill()
                return
            self._notice_attachments()
            with self._directory.gate() as held:
                if not held or self._directory.is_used():
                    self._used_at = time.monotonic()
                elif self._is_done():
                    self._stop("no process is attached")
                    return
            self._supervisor.check()
        self._stop("SIGTERM")

    def _notice_attachments(self) -> None:
        attachment = self._directory.attached.stat().st_mtime_ns
        if attachment != self._last_attachment:
            # The process may have come and gone between two polls. If it is still there, it waits for a result.
            self._last_attachment, self._used_at = attachment, time.monotonic()
            self._supervisor.skip_delay()

    def _is_done(self) -> bool:
        """Return whether an unused member should end. A process with other settings removes the launch to say so."""
        expired = time.monotonic() - self._used_at >= self._grace
        return expired or not self._member.running() or not self._directory.launch.exists()

    def _stop(self, reason: str) -> None:
        if self._member.running():
            logger.info("%s: stopping the member", reason)
            self._member.signal(signal.SIGTERM)
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._member.wait(STOP_SECONDS)
        self._member.kill()
        # Release the lock before the gate, so that the next process finds no supervisor.
        files.unlock(self._lock)

    def _terminate(self, *_: object) -> None:
        self._terminated = True

    def _report(self, text: str) -> None:
        logger.warning("member %s", text)

    def _record_failure(self) -> None:
        # A full disk must not end the supervision.
        with contextlib.suppress(OSError):
            replace_text(self._directory.failure, _last_words(self._directory.log))


def _take_lock(directory: RunDirectory) -> int | None:
    """Return a descriptor that holds the supervisor's lock, or None if another supervisor has it."""
    lock = open_file(directory.supervisor)
    while not directory.is_supervised():
        # Each call of `is_supervised`, in any process, holds a shared lock for a moment.
        with contextlib.suppress(BlockingIOError):
            files.lock(lock)
            return lock
        time.sleep(0.005)
    return None


def _main(path: str) -> None:
    directory = RunDirectory(Path(path))
    # Otherwise the application's choices could hide SIGTERM from the member, and its exit status from this process.
    processes.reset_signals()
    # `systemctl kill` sends the signal with which an application reloads to every process of its unit.
    signals.ignore_hang_up()
    logs.set_up("info", "json")
    # Read the launch only with the lock, because until then a process may replace it.
    if (lock := _take_lock(directory)) is None or (launch := directory.read_launch()) is None:
        return
    daemon = _Daemon(directory, launch, lock)
    processes.continue_in_background()
    with contextlib.suppress(OSError):
        directory.supervisor.write_text(f"{os.getpid()}\n")
    daemon.run()


if __name__ == "__main__":
    _main(sys.argv[1])
