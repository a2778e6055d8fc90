"""The memory that is left before Linux kills a process, and the choice of its victim. macOS swaps instead.

The files are described in proc(5), and in the kernel's admin-guide/cgroup-v2 and admin-guide/cgroup-v1/memory.
"""

import contextlib
import sys
from collections.abc import Iterator
from pathlib import Path


def available_bytes(root: Path = Path("/")) -> int | None:
    """Return the memory that the machine and all control groups of this process can still provide; None: unknown.

    Cached files count as available, because the kernel evicts them first. `root` is the parent of /proc and /sys.
    """
    found: list[int] = []
    if sys.platform == "linux":
        with contextlib.suppress(OSError, ValueError, KeyError):
            found.append(_fields(root / "proc/meminfo")["MemAvailable:"] << 10)
        with contextlib.suppress(OSError, ValueError):
            found += _left_in_control_groups(root)
    return min(found, default=None)


def prefer_as_oom_victim(pid: int) -> None:
    """Ask the kernel to kill a process before any other when memory runs out. A refusal is ignored."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            Path(f"/proc/{pid}/oom_score_adj").write_bytes(b"1000")


def _left_in_control_groups(root: Path) -> Iterator[int]:
    for line in (root / "proc/self/cgroup").read_text(encoding="utf-8").splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers:
            limits, usage, prefix = ["memory.max", "memory.high"], "memory.current", ""
        elif "memory" in controllers.split(","):
            limits, usage, prefix = ["memory.limit_in_bytes"], "memory.usage_in_bytes", "total_"
        else:
            continue
        # The limits of ancestors apply too. In a container, the own group may be mounted in place of the topmost one.
        own = Path(path.lstrip("/"))
        for group in (root / "sys/fs/cgroup" / controllers / one for one in (own, *own.parents)):
            for limit in limits:
                # A group without a limit has the word "max", or no such file.
                with contextlib.suppress(OSError, ValueError, KeyError):
                    left = int((group / limit).read_bytes()) - int((group / usage).read_bytes())
                    stat = _fields(group / "memory.stat")
                    yield max(0, left + stat[f"{prefix}active_file"] + stat[f"{prefix}inactive_file"])


def _fields(path: Path) -> dict[str, int]:
    return {name: int(value) for name, value, *_ in map(str.split, path.read_text(encoding="ascii").splitlines())}
