"""Runs a command with stderr on a pseudo-terminal, where it shows its progress."""

import contextlib
import os
import pty
import re
import subprocess
import sys
import tempfile
from typing import NamedTuple

from tests.support.programs.processes import START_SECONDS
from tests.support.programs.raftctl import environment

TERMINAL = {"TERM": "xterm", "COLUMNS": "100", "NO_COLOR": "1", "PYTHONIOENCODING": "utf-8"}
"""Variables that make the output independent of the terminal in which the tests run."""
FULL_BAR = "━" * 20 + " 100%"
CURSOR_UP = "\x1b[1A"
ERASE_LINE = "\x1b[2K"


class Shown(NamedTuple):
    """The exit status of a command, what it wrote to the terminal without text styles, and its stdout."""

    status: int
    terminal: str
    stdout: str


def run_on_terminal(
    *arguments: str, python: tuple[str, ...] = ("-m", "raftctl"), with_stdout: bool = False, **variables: str
) -> Shown:
    """Run raftctl, or the program that the arguments `python` of the interpreter name.

    `with_stdout` connects standard output to the terminal too. `variables` override those of `TERMINAL`.
    """
    ours, theirs = pty.openpty()
    command, shown = [sys.executable, *python, *arguments], b""
    with tempfile.TemporaryFile("w+") as stdout:
        output = theirs if with_stdout else stdout
        with subprocess.Popen(command, stdout=output, stderr=theirs, env=environment(**TERMINAL | variables)) as run:
            os.close(theirs)
            # Reading from a terminal whose other end is closed is an error.
            with contextlib.suppress(OSError):
                while data := os.read(ours, 65536):
                    shown += data
            os.close(ours)
            status = run.wait(START_SECONDS)
        stdout.seek(0)
        return Shown(status, re.sub("\x1b\\[[0-9;]*m", "", shown.decode()), stdout.read())
