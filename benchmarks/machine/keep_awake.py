"""Keeps the CPUs awake during measurements.

Idle CPUs sleep. Waking a virtual CPU takes its host anything up to 50 µs, depending on the host's state. Requests that
are sent one at a time wake a process at every step, so their rate would measure the host: on an otherwise idle machine,
the rate of one engine varied threefold. Therefore a process on each CPU runs an endless loop at the lowest priority
(`SCHED_IDLE`), which yields to every other process.
"""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator

_SPIN = """
import os, sys
os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
os.sched_setaffinity(0, {int(sys.argv[1])})
print(flush=True)
parent = os.getppid()
while os.getppid() == parent:
    for _ in range(1_000_000):
        pass
"""


@contextlib.contextmanager
def processors() -> Iterator[list[int]]:
    """Keep all CPUs available to this process awake, or none if the system has no `SCHED_IDLE`.

    Yield the process IDs of the loops, which end with the context.
    """
    with contextlib.ExitStack() as stack:
        loops = []
        for processor in os.sched_getaffinity(0) if hasattr(os, "SCHED_IDLE") else ():
            command = [sys.executable, "-c", _SPIN, str(processor)]
            loop = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
            stack.callback(loop.kill)
            assert loop.stdout is not None
            loop.stdout.readline()
            loops.append(loop.pid)
        yield loops
