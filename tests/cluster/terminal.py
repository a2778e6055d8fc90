"""Runs raftctl on a pseudo-terminal, where it shows its progress."""

import fcntl
import os
import pty
import struct
import subprocess
import sys
import termios

from tests.support.processes import START_SECONDS


def run_on_terminal(*arguments: str) -> tuple[int, str]:
    """Run raftctl with stderr on a terminal, and return the exit status and what the terminal shows."""
    ours, theirs = pty.openpty()
    fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", 24, 100, 0, 0))
    with subprocess.Popen(
        [sys.executable, "-m", "raftctl", *arguments], stdout=subprocess.DEVNULL, stderr=theirs
    ) as run:
        os.close(theirs)
        shown = b""
        try:
            while data := os.read(ours, 65536):
                shown += data
        except OSError:
            # The other end of the terminal is closed.
            pass
        finally:
            os.close(ours)
        return run.wait(START_SECONDS), shown.decode()
