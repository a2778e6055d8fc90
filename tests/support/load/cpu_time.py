"""The CPU time of single processes and of the whole machine."""

import contextlib
import os
import resource
import time
from pathlib import Path

TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


def process_cpu_seconds(process: int) -> float:
    """Return the CPU time of the process with this ID, in seconds."""
    # This is the clock of clock_getcpuclockid(3), which Python lacks. /proc only counts in steps of 10 ms.
    return time.clock_gettime(~process << 3 | 2)


def is_working(process: int) -> bool:
    """Return whether a thread of the process with this ID runs, or waits for a CPU or a disk."""
    for thread in Path(f"/proc/{process}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if (thread / "stat").read_text().rpartition(")")[2].split()[0] in "RD":
                return True
    return False


class Processors:
    """CPU time since the creation of this object: of the machine, and of this process with its finished children."""

    def __init__(self) -> None:
        self._begin = self._read()

    @staticmethod
    def _read() -> tuple[float, float, float]:
        ticks = [int(field) for field in Path("/proc/stat").read_text().partition("\n")[0].split()[1:9]]
        own = sum(
            used.ru_utime + used.ru_stime
            for used in map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
        )
        idle = ticks[3] + ticks[4]
        return sum(ticks) / TICKS_PER_SECOND, (sum(ticks) - idle) / TICKS_PER_SECOND, own

    def share_of_others(self, servers_seconds: float) -> float:
        """Return the part of all CPU time (0 to 1) used by processes other than the benchmark and its servers."""
        whole, busy, own = (now - then for now, then in zip(self._read(), self._begin, strict=True))
        return max(0.0, busy - own - servers_seconds) / whole if whole else 0.0
