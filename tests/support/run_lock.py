"""File locks that let a test run while no other worker runs one."""

import contextlib
import fcntl
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def locked(path: Path, kind: int) -> Iterator[None]:
    """Hold a file lock that other processes respect. It is released when this process ends, at the latest."""
    with path.open() as file:
        fcntl.flock(file, kind)
        try:
            yield
        finally:
            # Closing the file is not enough, because a child process forked in the meantime shares it.
            fcntl.flock(file, fcntl.LOCK_UN)


@contextlib.contextmanager
def run_lock(entry: Path, shared: Path, *, alone: bool) -> Iterator[None]:
    """Hold `shared`, exclusively if `alone`. A waiting worker holds `entry`, so that later ones cannot overtake it."""
    with contextlib.ExitStack() as stack:
        with locked(entry, fcntl.LOCK_EX):
            stack.enter_context(locked(shared, fcntl.LOCK_EX if alone else fcntl.LOCK_SH))
        yield
