"""Properties of the machine that affect the results: hardware, disk and versions."""

import os
import platform
import statistics
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path

from tests.support.paths import ROOT

RECORD_BYTES = 320
SYNCS = 200


def describe(directory: Path, versions: Mapping[str, str]) -> dict[str, str]:
    """Return the properties by name, including the `versions` of the servers, whose data will be in `directory`."""
    processors = f"{os.cpu_count()} × {_field('/proc/cpuinfo', 'model name')}"
    return {
        "machine": f"{processors}, {_memory()}, Linux {platform.release()}",
        "disk": f"{_filesystem(directory)}, fdatasync of {RECORD_BYTES} B {_sync_us(directory):.0f} µs (median)",
        "load average before": f"{os.getloadavg()[0]:.2f}",
        "date": time.strftime("%Y-%m-%d"),
        **versions,
        "commit": _commit(),
        "Python": platform.python_version(),
        "h2load": _first_line("h2load", "--version").removeprefix("h2load "),
    }


def _commit() -> str:
    """Return the commit of the code. Tables and plots that an earlier benchmark has written do not make it dirty."""
    changed = _first_line("git", "status", "--porcelain", "--untracked-files=no", "--", ":!*.md", ":!*.svg")
    return (_first_line("git", "rev-parse", "--short", "HEAD") or "unknown") + ("-dirty" if changed else "")


def _memory() -> str:
    kibibytes = int(_field("/proc/meminfo", "MemTotal").split()[0])
    return f"{kibibytes / 2**20:.1f} GiB"


def _field(file: str, name: str) -> str:
    lines = (line.partition(":") for line in Path(file).read_text().splitlines())
    return next((value.strip() for key, _, value in lines if key.strip() == name), "unknown")


def _filesystem(directory: Path) -> str:
    """Return the type of the file system that contains a directory. On tmpfs, for example, a sync takes no time."""
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    holding = [(fields[1], fields[2]) for fields in mounts if directory.resolve().is_relative_to(fields[1])]
    return max(holding, key=lambda mount: len(mount[0]))[1] if holding else "unknown"


def _sync_us(directory: Path) -> float:
    """Return the median time (µs) of a fdatasync after writing a small record to allocated space."""
    path = directory / "sync"
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT)
    try:
        os.write(descriptor, bytes(RECORD_BYTES * SYNCS))
        os.fsync(descriptor)
        times = []
        for number in range(SYNCS):
            os.pwrite(descriptor, b"x" * RECORD_BYTES, number * RECORD_BYTES)
            begin = time.perf_counter()
            os.fdatasync(descriptor)
            times.append(time.perf_counter() - begin)
        return statistics.median(times) * 1e6
    finally:
        os.close(descriptor)
        path.unlink()


def _first_line(*command: str) -> str:
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return done.stdout.partition("\n")[0].strip()
