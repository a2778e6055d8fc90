"""Measures the time and the peak memory of a command."""

import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

# A child inherits the peak memory of the process that starts it, so a small interpreter does that.
_LAUNCHER = """
import os, sys, time
output, *command = sys.argv[1:]
actions = [(os.POSIX_SPAWN_OPEN, 1, output, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)]
begin = time.perf_counter()
_, status, usage = os.wait4(os.posix_spawnp(command[0], command, os.environ, file_actions=actions), 0)
print(time.perf_counter() - begin, usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)
sys.exit(os.waitstatus_to_exitcode(status))
"""
BOUND_SECONDS = 900


class Cost(NamedTuple):
    """What a command took, from the start of its process to its exit."""

    seconds: float
    cpu_seconds: float
    peak_mib: float


def measure(command: Sequence[str], output: Path, environment: Mapping[str, str]) -> Cost:
    """Run a command on Linux, with its standard output in a file.

    Raises:
        subprocess.CalledProcessError: it has failed.
    """
    launcher = [sys.executable, "-I", "-S", "-c", _LAUNCHER, str(output), *command]
    done = subprocess.run(launcher, env=environment, stdout=subprocess.PIPE, timeout=BOUND_SECONDS, check=True)
    return Cost(*map(float, done.stdout.split()))
