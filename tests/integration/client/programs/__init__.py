"""Programs that need a process of their own, because they fork, handle signals, patch Python or count threads.

Each is a function whose first arguments are an endpoint and a prefix. It fails by raising an exception.
"""

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator

from tests.support.paths import PYTHONPATH

WAIT_SECONDS = 60.0
"""Seconds within which everything that must happen does."""


@contextlib.contextmanager
def started(*arguments: str, seconds: float = 5 * WAIT_SECONDS, quiet: bool = True) -> Iterator[subprocess.Popen[str]]:
    """Run Python during the block. Check that it then exits with 0, and if `quiet`, without writing to stderr."""
    # A fork warns if the process has threads. Those of the client are idle then.
    command = [sys.executable, "-X", "faulthandler", "-W", "ignore:This process:DeprecationWarning", *arguments]
    environment = {**os.environ, "PYTHONPATH": PYTHONPATH}
    with (
        tempfile.TemporaryFile("w+") as errors,
        subprocess.Popen(
            command, env=environment, stdout=subprocess.PIPE, stderr=errors, text=True, start_new_session=True
        ) as process,
    ):
        try:
            yield process
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(seconds)
            status = process.poll()
        finally:
            with contextlib.suppress(ProcessLookupError):
                # Each process prints the stacks of its threads.
                os.killpg(process.pid, signal.SIGABRT)
                time.sleep(0.2)
                os.killpg(process.pid, signal.SIGKILL)
            errors.seek(0)
            text = errors.read()
            sys.stderr.write(text)
        assert status == 0, f"status {status}\n{text}"
        assert not (quiet and text), text


def run(
    program: Callable[..., object], *arguments: object, first: str = "", quiet: bool = True, seconds: float = 300
) -> str:
    """Call a function in a new process, after the code in `first`. Return what it has printed."""
    code = f"{first}\nimport {program.__module__} as program\nprogram.{program.__name__}(*{arguments!r})"
    with started("-c", code, quiet=quiet, seconds=seconds) as process, contextlib.suppress(subprocess.TimeoutExpired):
        return process.communicate(timeout=seconds)[0]
    raise AssertionError(f"{program.__name__} took more than {seconds} s")


def eventually(condition: Callable[[], object], what: Callable[[], object]) -> None:
    """Wait for a condition. `what` describes the state if it does not come true."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, what()
        time.sleep(0.02)


@contextlib.contextmanager
def raises(kind: type[BaseException], words: str = "") -> Iterator[None]:
    """Check that the block raises an exception. Importing pytest for that would make each program slower."""
    try:
        yield
    except kind as error:
        if words not in str(error):
            raise
    else:
        raise AssertionError(f"{kind.__name__} was not raised")
