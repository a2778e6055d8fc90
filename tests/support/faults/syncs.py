"""Syncs of any server that strace delays or fails."""

import contextlib
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Protocol

_SYNCS = "fsync,fdatasync,sync_file_range,msync"


class NotPermitted(Exception):
    """The system lacks a program or a permission."""


class Target(Protocol):
    """The process whose disk is affected."""

    @property
    def pid(self) -> int:
        """Its process ID."""

    def running(self) -> bool:
        """Return whether it runs."""


@contextlib.contextmanager
def syncs(target: Target, does: str) -> Iterator[None]:
    """Let strace modify each sync of a process, for example with `delay_exit=300000` (µs) or `error=EIO`.

    Raises:
        NotPermitted: strace is missing or cannot attach to the process.
    """
    if shutil.which("strace") is None:
        raise NotPermitted("no strace")
    inject = [*("-e", f"trace={_SYNCS}"), *("-e", f"inject={_SYNCS}:{does}")]
    command = ["strace", "-f", "-qq", "-o", "/dev/null", *inject, "-p", str(target.pid)]
    tracer = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
    try:
        while target.running() and not traced(target.pid):
            if tracer.poll() is not None:
                assert tracer.stderr is not None
                raise NotPermitted(f"strace: {tracer.stderr.read().strip()}")
            time.sleep(0.02)
        yield
    finally:
        tracer.terminate()
        try:
            tracer.wait(20)
        except subprocess.TimeoutExpired:
            tracer.kill()
            tracer.wait()
        assert tracer.stderr is not None
        tracer.stderr.close()


def traced(pid: int) -> bool:
    """Return whether all threads of a process are traced."""
    try:
        states = [path.read_text(encoding="ascii") for path in Path(f"/proc/{pid}/task").glob("*/status")]
    except OSError:
        return False
    return bool(states) and all("TracerPid:\t0\n" not in state for state in states)
