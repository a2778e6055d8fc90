"""Runs a member that, after SIGUSR2, prints each new record for the CPU time of an event loop iteration.

A timer on the process's CPU time asks the loop for a callback, so an idle member does no additional work. The CPU time
of the loop's thread between two callbacks includes garbage collections, but no waiting for a CPU.
"""

import asyncio
import signal
import sys
import time

from raftkv.main import main
from raftkv.replica.persistence import flush

RESOLUTION_SECONDS = 0.004
"""Interval of the timer. A result may be too high by this much."""
LABEL = "longest iteration in seconds: "


def _begin_timing() -> None:
    previous, longest = time.thread_time(), 0.0

    def sample() -> None:
        nonlocal previous, longest
        now = time.thread_time()
        if now - previous > longest:
            longest = now - previous
            print(f"{LABEL}{longest:.6f}", flush=True)
        previous = now

    asyncio.get_running_loop().add_signal_handler(signal.SIGPROF, sample)
    signal.setitimer(signal.ITIMER_PROF, RESOLUTION_SECONDS, RESOLUTION_SECONDS)


if __name__ == "__main__":
    # Otherwise a deferred flush would fall into a later measurement, or into none.
    flush.DEFER_SECONDS = 0.0
    signal.signal(signal.SIGUSR2, lambda *_: asyncio.get_running_loop().call_soon_threadsafe(_begin_timing))
    sys.exit(main())
