"""Runs raftctl with its output or its input on a pseudo-terminal."""

import contextlib
import os
import pty
import subprocess
from collections.abc import Callable, Iterator

from tests.support.programs import stand_in
from tests.support.programs.raftctl import BOUND_SECONDS, environment
from tests.support.terminal import Shown, run_on_terminal


def on_terminal(*arguments: str, with_stdout: bool = False) -> Shown:
    """Run raftctl with its errors on a terminal, and `with_stdout` its output too."""
    return run_on_terminal(*arguments, python=("-IS", stand_in.raftctl()), with_stdout=with_stdout)


@contextlib.contextmanager
def asking(arguments: list[str]) -> Iterator[Callable[[str], tuple[int, str]]]:
    """Run raftctl until it asks. Yield a function that answers, and returns the exit status and the rest of stderr."""
    ours, theirs = pty.openpty()
    command = [stand_in.raftctl(), *arguments]
    with (
        open(ours, "wb", buffering=0) as keyboard,
        open(theirs, "rb") as terminal,
        subprocess.Popen(
            command, stdin=terminal, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, env=environment()
        ) as process,
    ):

        def answer(text: str) -> tuple[int, str]:
            assert process.stderr is not None
            keyboard.write(f"{text}\n".encode())
            return process.wait(BOUND_SECONDS), process.stderr.read().decode()

        try:
            assert process.stderr is not None
            shown = b""
            while not shown.endswith(b"? [y/N] "):
                data = os.read(process.stderr.fileno(), 4096)
                assert data, shown
                shown += data
            yield answer
        finally:
            process.kill()
