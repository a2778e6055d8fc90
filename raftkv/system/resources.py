"""The limits of this process on open files, memory and cores, and its open file descriptors."""

import contextlib
import os
import sys
from typing import Final

if sys.platform != "win32":
    import resource

UNLIMITED: Final = (1 << 62) - 1
"""A limit on bytes or a count that is never reached. Compiled code would keep a larger number on the heap."""
_OPEN_MAX = 10_240
"""A limit on open files that every version of macOS grants (setrlimit(2))."""
_FD_SETSIZE = 512
"""Maximum sockets in Python's `select` on Windows. One more would end the event loop with a ValueError."""
MORE_CONNECTIONS = (
    f"use WSL or Docker, because a member on Windows is limited to {_FD_SETSIZE} sockets"
    if sys.platform == "win32"
    else "raise the memory limit or the limit on open files"
)
"""Advice for a member that has to close connections."""


def raise_file_limit() -> None:
    """Raise the soft limit on open files as far as possible, as Go does for etcd.

    The usual 1,024, or 256 on macOS, only exists for programs that use select(2).
    """
    if sys.platform != "win32":
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        # macOS may refuse its own hard limit, which is infinite.
        for wanted in (hard, max(soft, _OPEN_MAX)):
            with contextlib.suppress(ValueError, OSError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                return


def file_limit() -> int:
    """Return the maximum number of open files, or on Windows of sockets; `sys.maxsize` if there is no limit."""
    if sys.platform == "win32":
        return _FD_SETSIZE
    else:
        soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        return sys.maxsize if soft == resource.RLIM_INFINITY else soft


def address_space_limit() -> int | None:
    """Return the maximum size of the virtual memory (bytes), or None if there is no limit."""
    if sys.platform == "win32":
        return None
    else:
        soft, _ = resource.getrlimit(resource.RLIMIT_AS)
        return None if soft == resource.RLIM_INFINITY else soft


def usable_cores() -> int:
    """Return the number of cores on which this process may run."""
    return os.process_cpu_count() or 1


def descriptors() -> list[int]:
    """Return the open file descriptors. One of them, which was used to list the others, is closed again."""
    return [int(name) for name in os.listdir("/proc/self/fd" if sys.platform == "linux" else "/dev/fd")]
