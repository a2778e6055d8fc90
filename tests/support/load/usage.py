"""The memory that a member uses, and the space of its files on disk and in the page cache."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

_ANONYMOUS = ("RssAnon:", "RssShmem:")
_BLOCK_BYTES = 512
"""The unit of `st_blocks`."""


def anonymous_bytes(process: int) -> int:
    """Return RssAnon plus RssShmem of a process and its descendants, or 0 if it has exited.

    Unlike VmRSS, this excludes mapped files, whose pages the kernel can reclaim.
    """
    children: dict[int, list[int]] = {}
    for entry in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            # The name of the program, in parentheses, may contain any bytes.
            parent = Path("/proc", entry, "stat").read_bytes().rpartition(b")")[2].split()[1]
            children.setdefault(int(parent), []).append(int(entry))
    kibibytes, pending = 0, [process]
    while pending:
        one = pending.pop()
        pending += children.get(one, ())
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            lines = Path(f"/proc/{one}/status").read_text().splitlines()
            kibibytes += sum(int(line.split()[1]) for line in lines if line.startswith(_ANONYMOUS))
    return kibibytes * 1024


def disk_bytes(directory: Path) -> int:
    """Return the space allocated to the files in a directory. Hard links count once, and holes do not count."""
    blocks = {}
    for file in _files(directory):
        with contextlib.suppress(FileNotFoundError):
            status = file.stat()
            blocks[status.st_ino] = status.st_blocks
    return sum(blocks.values()) * _BLOCK_BYTES


def evict(directory: Path) -> None:
    """Remove the files in a directory from the page cache. Pages that a process has mapped stay there."""
    for file in _files(directory):
        with contextlib.suppress(FileNotFoundError), file.open("rb") as opened:
            # The kernel drops only clean pages.
            os.fdatasync(opened)
            os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _files(directory: Path) -> Iterator[Path]:
    return (Path(parent, name) for parent, _, names in os.walk(directory) for name in names)
