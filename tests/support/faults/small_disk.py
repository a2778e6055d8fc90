"""A small file system, and another program's file that fills it."""

import contextlib
import errno
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

DISK_MIB = 256


@contextlib.contextmanager
def mounted(directory: Path, mib: int = DISK_MIB, inodes: int = 100_000) -> Iterator[Path]:
    """Mount a file system at a new directory, or skip the test."""
    directory.mkdir()
    done = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", f"size={mib}m,nr_inodes={inodes}", "none", str(directory)],
        capture_output=True,
        check=False,
    )
    if done.returncode:
        pytest.skip(f"mounting a file system is not permitted here: {done.stderr.decode().strip()}")
    try:
        yield directory
    finally:
        subprocess.run(["umount", "-l", str(directory)], check=True)


def free(disk: Path) -> int:
    found = os.statvfs(disk)
    return found.f_bavail * found.f_frsize


def fill(disk: Path, left: int) -> None:
    """Fill the disk with another file until only `left` bytes are free."""
    with (disk / "ballast").open("ab") as ballast:
        while (size := min(1 << 20, free(disk) - left)) > 0:
            try:
                ballast.write(bytes(size))
                ballast.flush()
            except OSError as error:
                assert error.errno == errno.ENOSPC
                # Otherwise closing the file would try again to write the remaining data.
                with contextlib.suppress(OSError):
                    ballast.close()
                return
