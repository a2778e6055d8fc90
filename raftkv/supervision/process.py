"""A server as a child process that can be started again and again."""

import contextlib
import http.client
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from signal import Signals
from typing import IO

from raftkv.supervision.program import RAFTKV, Program, spawn
from raftkv.system.signals import SIGCONT, SIGSTOP


class ServerProcess:
    """A server process whose output goes to a file. It cannot outlive this process."""

    def __init__(
        self,
        name: str,
        arguments: Sequence[str],
        log_file: Path,
        *,
        program: Program = RAFTKV,
        environment: Mapping[str, str] | None = None,
        prefix: Sequence[str] = (),
    ) -> None:
        """Configure a process without starting it.

        Args:
            name: its name in messages.
            log_file: the file to which its output is appended.
            environment: additional environment variables.
            prefix: a command that executes the program, such as `ip netns exec NAME`.
        """
        self.name = name
        self.arguments = list(arguments)
        self.log_file = log_file
        """The file with the output of all starts."""
        self._program = program
        self._environment = dict(environment or {})
        self._prefix = prefix
        self._paused = False
        self._process: subprocess.Popen[bytes] | None = None

    def __repr__(self) -> str:
        return self.name

    def log(self) -> str:
        """Return the output of all starts so far. A running member writes each line shortly after its event."""
        return self.log_file.read_text(errors="replace") if self.log_file.exists() else ""

    @property
    def pid(self) -> int:
        """The process ID, or 0 before the first start."""
        return self._process.pid if self._process is not None else 0

    @property
    def exit_status(self) -> int | None:
        """The exit status, or minus the number of the signal that ended the process. None: it has not ended."""
        return self._process.poll() if self._process is not None else None

    def running(self) -> bool:
        """Return whether the process runs."""
        return self._process is not None and self._process.poll() is None

    def serving(self) -> bool:
        """Return whether the process runs and is not paused."""
        return self.running() and not self._paused

    def start(self, program: Program | None = None) -> None:
        """Start the process without waiting for it. Another `program` applies to this start only."""
        program = program or self._program
        self._paused = False
        if self._process is not None:
            # Collect the exit status, or the previous process remains as a zombie.
            self._process.poll()
        command = [*self._prefix, *program.command, *self.arguments]
        with self.log_file.open("ab") as log:
            self._process = self._spawn(command, {**program.environment, **self._environment}, log)

    def _spawn(self, command: list[str], variables: dict[str, str], log: IO[bytes]) -> subprocess.Popen[bytes]:
        """Create the process. Subclasses may do that in another way."""
        return spawn(command, variables, log)

    def signal(self, number: Signals) -> None:
        """Send a signal, unless the process has exited."""
        assert self._process is not None, "call start() first"
        self._process.send_signal(number)
        if number in (SIGSTOP, SIGCONT):
            self._paused = number == SIGSTOP

    def wait(self, seconds: float = 120.0) -> int:
        """Wait until the process exits, and return its status.

        Raises:
            subprocess.TimeoutExpired: the process still runs after `seconds`.
        """
        assert self._process is not None, "call start() first"
        return self._process.wait(seconds)

    def kill(self) -> None:
        """Kill the process, like a crash, and wait until it has exited."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()


def read_lines(log_file: Path, offset: int) -> tuple[list[str], int]:
    """Return the complete lines of a log from byte `offset` on, and the offset after them."""
    try:
        with log_file.open("rb") as log:
            log.seek(offset)
            lines, newline, _ = log.read().rpartition(b"\n")
    except FileNotFoundError:
        return [], offset
    return [line.decode(errors="replace") for line in lines.splitlines()], offset + len(lines) + len(newline)


def responds(connection: http.client.HTTPConnection, path: str) -> bool:
    """Return whether a page such as `/readyz` has the status 200, and close the connection."""
    with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(connection):
        connection.request("GET", path)
        with connection.getresponse() as response:
            response.read()
            return response.status == http.HTTPStatus.OK
    return False
