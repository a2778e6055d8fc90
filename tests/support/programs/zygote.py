"""Starts Python programs by forking a process that has already imported their modules: a zygote.

The tests start thousands of members and commands, whose imports would take more processor time than their work. A
forked program is still a process of its own, with its own files, environment, signals and exit status. The tests of
`raftkv.testing` and of installations start new interpreters, as do some tests of the commands.
"""

import atexit
import contextlib
import functools
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from typing import IO

from raftctl.main import PLACES
from tests.support import secrets
from tests.support.programs.raftctl import BOUND_SECONDS, Result, environment

RAFTCTL_MODULES = (
    "prometheus_client.parser",
    "raftkv.admin.salvage",
    "raftkv.backup.archive",
    "raftkv.server.restore.new_data_dir",
    "raftctl.main",
    "raftctl.printers.formats",
    "raftctl.printers.simple",
    *(f"raftctl.commands.{place.module}" for place in PLACES.values()),
)


@functools.cache
def _zygote(preload: tuple[str, ...]) -> socket.socket:
    """Start a zygote that ends with this process, and return the socket for requests."""
    ours, theirs = socket.socketpair()
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", "tests.support.programs.zygote_server", *preload],
            stdin=theirs.fileno(),
            stdout=subprocess.DEVNULL,
            env=environment(GRPC_VERBOSITY="NONE"),
            process_group=0,
        )
    atexit.register(process.wait)
    atexit.register(ours.close)
    return ours


class Forked:
    """A running program, with the methods of `subprocess.Popen` that tests need."""

    def __init__(
        self, command: Sequence[str], variables: Mapping[str, str], streams: Sequence[IO[bytes]], preload: Sequence[str]
    ) -> None:
        """Start a program.

        Args:
            command: what would follow `python -m`.
            variables: its whole environment. Variables that Python reads at its start have no effect.
            streams: its standard input, output and error.
            preload: the modules that the zygote imports. Each list has a zygote of its own.
        """
        self._command = [os.fspath(word) for word in command]
        self._status: int | None = None
        ours, theirs = socket.socketpair()
        with ours:
            with theirs:
                socket.send_fds(_zygote(tuple(preload)), [b"f"], [theirs.fileno(), *(one.fileno() for one in streams)])
            ours.sendall(json.dumps([self._command, dict(variables), os.getcwd()]).encode() + b"\n")
            self._replies = ours.makefile("rb")
        self.pid = int(self._replies.readline())
        self._waiter = threading.Thread(target=self._read_status, name="forked", daemon=True)
        self._waiter.start()

    def _read_status(self) -> None:
        with self._replies:
            self._status = int(self._replies.readline() or -signal.SIGKILL)

    def poll(self) -> int | None:
        return self._status

    def wait(self, seconds: float | None = None) -> int:
        self._waiter.join(seconds)
        if self._status is None:
            raise subprocess.TimeoutExpired(self._command, seconds or 0)
        return self._status

    def send_signal(self, number: int) -> None:
        if self._status is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def run(
    command: Sequence[str],
    variables: Mapping[str, str],
    *,
    preload: Sequence[str],
    stdin: bytes = b"",
    seconds: float = 2 * BOUND_SECONDS,
) -> Result:
    """Run a `Forked` program to its end, for at most `seconds`."""
    with tempfile.TemporaryFile() as source, tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as err:
        source.write(stdin)
        source.seek(0)
        process = Forked(command, variables, (source, out, err), preload)
        try:
            status = process.wait(seconds)
        finally:
            process.kill()
        out.seek(0)
        err.seek(0)
        return Result(status, out.read(), err.read().decode())


def raftctl(*arguments: str, stdin: bytes = b"", **variables: str) -> Result:
    """Run a command of raftctl, and search its errors for secrets."""
    secrets.check_markers(arguments)
    result = run(("raftctl", *arguments), environment(**variables), preload=RAFTCTL_MODULES, stdin=stdin)
    secrets.search("raftctl", result.stderr)
    return result
