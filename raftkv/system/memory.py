"""The memory that a process may use before Linux kills it, and the choice of the victim. macOS swaps instead.

The files are described in proc(5), and in the kernel's admin-guide/cgroup-v2 and admin-guide/cgroup-v1/memory.
"""

import contextlib
import functools
import mmap
import re
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path, PurePosixPath
from typing import NamedTuple
lazy import ctypes

_NO_LIMIT = 1 << 62
"""Version 1 of control groups reports a missing limit as a number above this one."""
TRIM_SECONDS = 0.1
"""Minimum pause between two attempts to return freed memory to the kernel."""


class ControlGroup(NamedTuple):
    """A control group that may have the memory controller."""

    directory: Path
    version: int

    def limit_bytes(self) -> int | None:
        """Return the memory above which its processes are killed or throttled; None if it has no limit."""
        limits = []
        for name in ("memory.max", "memory.high") if self.version == 2 else ("memory.limit_in_bytes",):
            # A group without a limit has the word "max", or no such file.
            with contextlib.suppress(OSError, ValueError):
                limits.append(int((self.directory / name).read_bytes()))
        return min((limit for limit in limits if limit < _NO_LIMIT), default=None)


def control_groups(root: Path = Path("/")) -> list[ControlGroup]:
    """Return the visible control groups of this process, each before its parent.

    `root` is the parent of /proc and /sys. A container sees only its own group and those below it.
    """
    groups: list[ControlGroup] = []
    if sys.platform == "linux":
        with contextlib.suppress(OSError, ValueError):
            groups += _control_groups(root)
    return groups


def limit_bytes(root: Path = Path("/")) -> int | None:
    """Return the lowest memory limit of the control groups of this process; None if there is none."""
    limits = []
    for group in control_groups(root):
        limits.append(group.limit_bytes() or _NO_LIMIT)
        if group.version == 1:
            # This includes the limits of the ancestors that a container cannot see. Version 2 has no equivalent.
            with contextlib.suppress(OSError, ValueError, KeyError):
                limits.append(_fields(group.directory / "memory.stat")["hierarchical_memory_limit"])
    return min((limit for limit in limits if limit < _NO_LIMIT), default=None)


def available_bytes(root: Path = Path("/")) -> int | None:
    """Return the memory that the machine and all control groups of this process can still provide; None: unknown.

    Cached files count as available, because the kernel evicts them first. `root` is the parent of /proc and /sys.
    """
    found: list[int] = []
    if sys.platform == "linux":
        with contextlib.suppress(OSError, ValueError, KeyError):
            found.append(_fields(root / "proc/meminfo")["MemAvailable:"] << 10)
    for group in control_groups(root):
        usage, prefix = ("memory.current", "") if group.version == 2 else ("memory.usage_in_bytes", "total_")
        if (limit := group.limit_bytes()) is not None:
            with contextlib.suppress(OSError, ValueError, KeyError):
                left = limit - int((group.directory / usage).read_bytes())
                stat = _fields(group.directory / "memory.stat")
                found.append(max(0, left + stat[f"{prefix}active_file"] + stat[f"{prefix}inactive_file"]))
    return min(found, default=None)


def anonymous_bytes() -> int:
    """Return the memory of this process that the kernel cannot evict; 0 if it is unknown."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError), open("/proc/self/statm", "rb", buffering=0) as file:
            _, resident, of_files, *_ = file.read(256).split()
            return (int(resident) - int(of_files)) * mmap.PAGESIZE
    return 0


def release_free_memory() -> None:
    """Return the freed memory that glibc keeps to the kernel, which takes milliseconds. Other C libraries need no call.

    glibc has a heap for each thread, and does not reuse the free memory of one heap for another (malloc_trim(3)).
    """
    if (trim := _malloc_trim()) is not None:
        trim(0)


class Ceiling:
    """A bound on the anonymous memory of this process, which is measured on demand."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._trimmed_at = float("-inf")

    def fits(self, size: int) -> bool:
        """Return whether the process can allocate `size` more bytes, after returning freed memory if necessary."""
        if anonymous_bytes() + size > self._max_bytes and time.monotonic() - self._trimmed_at >= TRIM_SECONDS:
            release_free_memory()
            self._trimmed_at = time.monotonic()
        return anonymous_bytes() + size <= self._max_bytes


@functools.cache
def _malloc_trim() -> Callable[[int], int] | None:
    trim = None
    if sys.platform == "linux":
        with contextlib.suppress(ImportError, OSError, AttributeError):
            trim = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_size_t)(("malloc_trim", ctypes.CDLL(None)))
    return trim


def prefer_as_oom_victim(pid: int) -> None:
    """Ask the kernel to kill a process before any other when memory runs out. A refusal is ignored."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            Path(f"/proc/{pid}/oom_score_adj").write_bytes(b"1000")


def _control_groups(root: Path) -> Iterator[ControlGroup]:
    own: dict[int, PurePosixPath] = {}
    for line in _lines(root / "proc/self/cgroup"):
        _, controllers, path = line.split(":", 2)
        if not controllers or "memory" in controllers.split(","):
            own[1 if controllers else 2] = PurePosixPath(path)
    for line in _lines(root / "proc/self/mountinfo"):
        mount, _, file_system = line.partition(" - ")
        kind, _, options = file_system.split(" ")[:3]
        version = 2 if kind == "cgroup2" else 1 if kind == "cgroup" and "memory" in options.split(",") else 0
        if version in own:
            # A container without a cgroup namespace has its own group mounted in place of the topmost one.
            top, place = map(_unescape, mount.split(" ")[3:5])
            # In a namespace, ".." begins the path of a group outside it.
            if own[version].is_relative_to(top) and ".." not in (below := own[version].relative_to(top)).parts:
                for group in (below, *below.parents):
                    yield ControlGroup(root / place.lstrip("/") / group, version)


def _unescape(path: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), path)


def _lines(path: Path) -> list[str]:
    return path.read_text(encoding="utf-8", errors="surrogateescape").splitlines()


def _fields(path: Path) -> dict[str, int]:
    return {name: int(value) for name, value, *_ in map(str.split, _lines(path))}
