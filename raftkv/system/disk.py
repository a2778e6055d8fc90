"""File access of the log and the store, behind an interface that the simulation replaces with a simulated disk.

No method here caches, retries or hides an error.
"""

import contextlib
import errno
import os
import shutil
import time
from collections.abc import Callable
from typing import Protocol

from raftkv.system import failpoints, files
from raftkv.system.histogram import Histogram

FULL_ERRNOS = (errno.ENOSPC, errno.EDQUOT)
"""The errors of a file system that is out of bytes or inodes, or whose quota is used up."""
MORE_FILES = "raise the limit on open files (`ulimit -n`, or LimitNOFILE in a systemd unit)"
"""Advice for error messages when the limit on open files is reached (EMFILE, ENFILE)."""
RETRY_SECONDS = (0.1, 0.3, 0.9)
"""Pauses between the attempts of a read that fails while a member is starting."""
_PAGE_BYTES = 4096


class File(Protocol):
    """An open file. Offsets and sizes are in bytes. All methods raise OSError."""

    def read(self, offset: int, length: int) -> bytes:
        """Read `length` bytes, or fewer at the end of the file. Several threads may read at once."""

    def read_cached(self, offset: int, length: int) -> bytes | None:
        """Read `length` bytes if that is possible without waiting for the disk; otherwise None. Never raises."""

    def size(self) -> int: ...

    def data_end(self) -> int:
        """Return an offset after which nothing was ever written, without reading; at most the size."""

    def expect_small_writes(self, offset: int, length: int) -> None:
        """Announce that a part of the file will be written at once, and then again in small pieces. Never raises."""

    def grow(self, size: int) -> None:
        """Append zeros up to `size`, with their space allocated if the file system can. It is durable after `sync`."""

    def write(self, offset: int, data: bytes) -> None:
        """Write all of `data`. It is durable after `sync`."""

    def sync(self) -> None:
        """Make all writes durable, including the file size needed to read them back (fdatasync)."""

    def close(self) -> None: ...


class Disk(Protocol):
    """Files by path. Creations, renames and removals are durable after `sync_directory`."""

    def create(self, path: str, size: int) -> File:
        """Create or overwrite a file of `size` zero bytes, with its space allocated if the file system can."""

    def open(self, path: str, *, writable: bool = True) -> File: ...

    def read(self, path: str) -> bytes: ...

    def rename(self, source: str, target: str) -> None: ...

    def remove(self, path: str) -> None: ...

    def list(self, directory: str) -> list[str]:
        """Return the sorted names in a directory, except those that begin with a dot; empty if it does not exist."""

    def make_directory(self, path: str) -> None:
        """Durably create a directory and its parents, if they are missing."""

    def remove_directory(self, path: str) -> None:
        """Remove a directory and all that it contains, if it exists. A crash may leave any part of it."""

    def sync_directory(self, path: str) -> None: ...

    def free_bytes(self, directory: str) -> int:
        """Return the free space of the file system that contains a directory, or `UNLIMITED`.

        The space of a removed file may be missing from it for a while: on ZFS, CephFS and btrfs.
        """

    def release_space(self, directory: str) -> None:
        """Ask the file system of a directory to count removed files as free soon. This may slow other writes."""

    def free_inodes(self, directory: str) -> int:
        """Return the number of files that the file system of a directory can still create, or `UNLIMITED`."""

    def salt(self) -> int:
        """Return 32 random bits for the checksums of a new file. A simulated disk derives them from its seed."""

    def boot_id(self) -> bytes | None:
        """Return 16 bytes that identify the page cache in front of this disk; None if they are unknown.

        While they stay the same, reads return every completed write, even one that a dead process has not synced.
        """

    def pause(self, seconds: float) -> None:
        """Block before a failed operation is repeated. A simulated disk returns at once."""


class OsFile:
    """A file of the operating system."""

    __slots__ = ("_fd", "_purpose", "_refuses_cached_reads", "_times")

    def __init__(self, fd: int, times: DiskTimes, purpose: str) -> None:
        self._fd = fd
        self._times = times
        self._purpose = purpose
        self._refuses_cached_reads: bool | None = None
        """None until the first miss. On overlayfs, each further attempt would cost as much as the read itself."""

    def read(self, offset: int, length: int) -> bytes:
        if failpoints.SETTING:
            failpoints.inject(f"{self._purpose}-read")
        data = files.read_at(self._fd, length, offset)
        # A short read must not be taken for the end of the file.
        while len(data) < length and (more := files.read_at(self._fd, length - len(data), offset + len(data))):
            data += more
        return data

    def read_cached(self, offset: int, length: int) -> bytes | None:
        if self._refuses_cached_reads or (failpoints.SETTING and failpoints.is_armed(f"{self._purpose}-read")):
            return None
        data = files.read_cached(self._fd, length, offset)
        if data is None and self._refuses_cached_reads is None:
            self._refuses_cached_reads = files.refuses_cached_reads(self._fd)
        return data

    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def data_end(self) -> int:
        return files.data_end(self._fd)

    def expect_small_writes(self, offset: int, length: int) -> None:
        files.cache_in_pages(self._fd, offset, length)

    def grow(self, size: int) -> None:
        files.allocate(self._fd, size)

    def write(self, offset: int, data: bytes) -> None:
        self._times.written_bytes += len(data)
        started = time.perf_counter()
        view = memoryview(data)
        in_page = _PAGE_BYTES - offset % _PAGE_BYTES
        if failpoints.SETTING and len(view) > in_page and failpoints.is_armed(f"{self._purpose}-mid-write"):
            # Stop at the first page boundary. A real SIGKILL can tear a write there, because Linux checks for fatal
            # signals between pages.
            self._write(offset, view[:in_page])
            failpoints.inject(f"{self._purpose}-mid-write")
        self._write(offset, view)
        self._times.writes.observe(time.perf_counter() - started)

    def _write(self, offset: int, view: memoryview) -> None:
        while view:
            written = files.write_at(self._fd, view, offset)
            offset += written
            view = view[written:]

    def sync(self) -> None:
        started = time.perf_counter()
        if failpoints.SETTING:
            failpoints.inject(f"{self._purpose}-sync")
        files.sync_data(self._fd)
        self._times.syncs.observe(time.perf_counter() - started)

    def close(self) -> None:
        os.close(self._fd)


class DiskTimes:
    """Durations of writes and syncs, and bytes written. They are exact if only one thread at a time writes."""

    def __init__(self) -> None:
        self.syncs = Histogram()
        self.writes = Histogram()
        self.written_bytes = 0


class OsDisk:
    """The disk of the operating system."""

    def __init__(self, purpose: str = "wal", *, owned_like: str | None = None, opens_read_only: bool = False) -> None:
        """`purpose` is the first word in the names of its failpoints. New files get the owner and the mode of the file
        `owned_like`, if there is one. With `opens_read_only`, `open` ignores `writable`."""
        self._opens_read_only = opens_read_only
        self._owned_like = owned_like
        self._purpose = purpose
        self.times = DiskTimes()

    def create(self, path: str, size: int) -> File:
        failpoints.inject(f"{self._purpose}-create")
        fd = files.open_file(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC)
        try:
            if size:
                files.allocate(fd, size)
            if self._owned_like is not None:
                files.copy_owner(self._owned_like, path)
        except BaseException:
            os.close(fd)
            raise
        return OsFile(fd, self.times, self._purpose)

    def open(self, path: str, *, writable: bool = True) -> File:
        flags = os.O_RDWR if writable and not self._opens_read_only else os.O_RDONLY
        return OsFile(files.open_file(path, flags), self.times, self._purpose)

    def read(self, path: str) -> bytes:
        with open(path, "rb", opener=files.open_file) as file:
            return file.read()

    def rename(self, source: str, target: str) -> None:
        files.rename(source, target)

    def remove(self, path: str) -> None:
        os.remove(path)

    def list(self, directory: str) -> list[str]:
        try:
            # Hidden names are never ours. NFS and FUSE keep a removed file under one while it is open, and macOS adds
            # `._NAME` to a copy of NAME.
            return sorted(name for name in os.listdir(directory) if not name.startswith("."))
        except FileNotFoundError:
            return []

    def make_directory(self, path: str) -> None:
        parent = os.path.dirname(os.path.abspath(path))
        if not os.path.isdir(parent):
            self.make_directory(parent)
        os.makedirs(path, 0o700, exist_ok=True)
        # Also for an existing directory: the process that created it may have crashed before the sync.
        self.sync_directory(parent)

    def remove_directory(self, path: str) -> None:
        if os.path.lexists(path):
            shutil.rmtree(path)

    def sync_directory(self, path: str) -> None:
        fsync(path)

    def free_bytes(self, directory: str) -> int:
        return free_bytes(directory)

    def release_space(self, directory: str) -> None:
        files.release_space(directory)

    def free_inodes(self, directory: str) -> int:
        return files.free_inodes(directory)

    def salt(self) -> int:
        return int.from_bytes(os.urandom(4), "little")

    def boot_id(self) -> bytes | None:
        return files.boot_id()

    def pause(self, seconds: float) -> None:
        time.sleep(seconds)


def write_file(disk: Disk, path: str, data: bytes) -> None:
    """Create or overwrite a file, and sync its contents, but not its name. Blocks, and raises OSError."""
    with contextlib.closing(disk.create(path, len(data))) as file:
        file.write(0, data)
        file.sync()


def replace_file(disk: Disk, path: str, data: bytes) -> None:
    """Write a file durably, so that a crash leaves the old or the new contents. Blocks, and raises OSError.

    The file must have only one writer. Outside a data directory, use `files.replacing`.
    """
    write_file(disk, f"{path}.tmp", data)
    disk.rename(f"{path}.tmp", path)
    disk.sync_directory(os.path.dirname(path))


def with_retries[T](disk: Disk, read: Callable[[], T]) -> T:
    """Return the result of `read`, which is repeated after each of `RETRY_SECONDS` while it fails with EIO. Blocks.

    A starting member treats unreadable files as damaged. A brief outage of the disk must not have that effect.
    """
    for seconds in RETRY_SECONDS:
        try:
            return read()
        except Exception as error:
            if not any(isinstance(one, OSError) and one.errno == errno.EIO for one in (error, error.__cause__)):
                raise
        disk.pause(seconds)
    return read()


def free_bytes(path: str) -> int:
    """Return the free space of the file system that contains `path`."""
    try:
        failpoints.inject("free-space")
    except OSError:
        return 0
    return files.free_bytes(path)


def fsync(path: str) -> None:
    """Make a file, or the names in a directory, durable."""
    fd = files.open_to_sync(path)
    try:
        files.sync(fd)
    finally:
        os.close(fd)
