"""Disk faults: a separate file system for each member."""

import contextlib
import fcntl
import os
import re
import shutil
import struct
import subprocess
import tempfile
import time
from pathlib import Path

from tests.support.faults.syncs import NotPermitted

IMAGE_MIB = 1024
SMALL_MIB = 256
_EXT4_IOC_SHUTDOWN, _NOLOGFLUSH = 0x8004587D, 2


def _run(*command: str) -> None:
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    except OSError as error:
        raise NotPermitted(f"{command[0]}: {error}") from error
    if done.returncode:
        raise NotPermitted(f"{' '.join(command)}: {done.stderr.strip()}")


class Ext4:
    """An ext4 file system in a file, mounted through a loop device, that can lose power.

    Data that was written but not synced is in the page cache and not in the file yet, so a copy of the file lacks it.
    """

    def __init__(self, directory: Path) -> None:
        """Create and mount the file system.

        Raises:
            NotPermitted: a program or a permission is missing.
        """
        self.place = directory / "ext4"
        self.place.mkdir()
        self._directory = directory
        self._image = self._new_image()
        _run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", str(self._image))
        self._mount()

    def _new_image(self) -> Path:
        image = self._directory / f"image-{time.monotonic_ns()}"
        with image.open("wb") as file:
            file.truncate(IMAGE_MIB << 20)
        return image

    def _mount(self) -> None:
        # Only syncs write data to the file, because the regular commits are too far apart.
        _run("mount", "-o", "loop,commit=300", str(self._image), str(self.place))

    def sync(self) -> None:
        """Make all data durable."""
        _run("sync", "--file-system", str(self.place))

    def copy(self) -> Path:
        """Return a copy with the data that would survive a power failure now. All writers must be stopped."""
        copied = self._directory / f"image-{time.monotonic_ns()}"
        _run("cp", "--sparse=always", str(self._image), str(copied))
        return copied

    def replace(self, image: Path) -> None:
        """Replace the file system with a copy. All writers must have exited."""
        _run("umount", str(self.place))
        self._image.unlink()
        self._image = image
        self._mount()

    def shut_down(self) -> None:
        """Stop the file system at once, even in the middle of a sync, without writing its cache or its journal."""
        if not os.path.ismount(self.place):
            raise RuntimeError(f"{self.place} is not mounted, so this would stop the file system that contains it")
        fd = os.open(self.place, os.O_RDONLY)
        try:
            fcntl.ioctl(fd, _EXT4_IOC_SHUTDOWN, struct.pack("I", _NOLOGFLUSH))
        finally:
            os.close(fd)

    def remount(self) -> None:
        """Mount the file system again after `shut_down`. All writers must have exited."""
        # A mount namespace that another test has created meanwhile keeps the stopped file system alive. Mounting the
        # same file again would only attach that one.
        self.replace(self.copy())

    def close(self) -> None:
        """Unmount the file system in any state. This also removes the loop device."""
        subprocess.run(["umount", str(self.place)], capture_output=True, timeout=60, check=False)
        if os.path.ismount(self.place):
            subprocess.run(["umount", "-l", str(self.place)], capture_output=True, timeout=60, check=True)


class Small:
    """A file system in memory that can be filled to the last byte."""

    def __init__(self, directory: Path) -> None:
        """Mount the file system.

        Raises:
            NotPermitted: a program or a permission is missing.
        """
        self.place = directory / "small"
        self.place.mkdir()
        _run("mount", "-t", "tmpfs", "-o", f"size={SMALL_MIB}m", "none", str(self.place))

    @property
    def _ballast(self) -> Path:
        return self.place / "ballast"

    def fill(self, left_bytes: int) -> None:
        """Use all space except `left_bytes`."""
        found = os.statvfs(self.place)
        size = found.f_bavail * found.f_frsize - left_bytes
        with contextlib.suppress(OSError), self._ballast.open("ab") as ballast:
            os.posix_fallocate(ballast.fileno(), ballast.tell(), max(1, size))

    def empty(self) -> None:
        """Free the space again."""
        self._ballast.unlink(missing_ok=True)

    def close(self) -> None:
        """Unmount the file system."""
        subprocess.run(["umount", "-l", str(self.place)], capture_output=True, timeout=60, check=False)


PREFIX = "raftkv-partition-"
"""Prefix of all directories of this suite, followed by the process ID."""


def remove_leftovers() -> None:
    """Unmount and remove the directories of runs whose process no longer exists."""
    mounts = Path("/proc/mounts").read_text(encoding="utf-8")
    for place, pid in re.findall(rf" (\S+/{PREFIX}(\d+)-\S+) ", mounts):
        if not Path(f"/proc/{pid}").exists():
            subprocess.run(["umount", "-l", place], capture_output=True, timeout=60, check=False)
    for left in Path(tempfile.gettempdir()).glob(f"{PREFIX}*"):
        pid = left.name.removeprefix(PREFIX).partition("-")[0]
        if pid.isdecimal() and not Path(f"/proc/{pid}").exists():
            shutil.rmtree(left, ignore_errors=True)
