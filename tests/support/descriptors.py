"""The open files of this process, without /proc, which macOS lacks."""

import contextlib
import os
import stat

_SEARCHED = 4096
"""Number of descriptors to try. The limit may be a million, but each new descriptor gets the lowest free number."""


def open_files() -> list[os.stat_result]:
    """Return the status of each open descriptor, including sockets and pipes."""
    found = []
    for descriptor in range(_SEARCHED):
        with contextlib.suppress(OSError):
            found.append(os.fstat(descriptor))
    assert len(found) < _SEARCHED // 2, "too many files are open to find them all"
    return found


def removed_but_open() -> set[tuple[int, int]]:
    """Return the device and inode of each open file that has no name. pytest captures output in such files."""
    return {(one.st_dev, one.st_ino) for one in open_files() if stat.S_ISREG(one.st_mode) and not one.st_nlink}
