"""File operations that differ between systems: syncing, allocating, positioned I/O and locking."""

import contextlib
import errno
import functools
import os
import stat
import struct
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import BinaryIO
lazy import ctypes
lazy import mmap
lazy import shutil
lazy import subprocess
lazy import tempfile

from raftkv.system.platforms import UnsupportedSystem
from raftkv.system.resources import UNLIMITED

if sys.platform == "win32":
    from raftkv.system import windows
else:
    import fcntl

INODE_BYTES = 2 << 20
"""Free space that one free inode counts as, in the checks and metrics of a member."""

_F_PREALLOCATE, _F_ALLOCATEALL, _F_PEOFPOSMODE = 42, 4, 3
_FSTORE = struct.Struct("=Iiqqq")
"""`fstore_t` of macOS: flags, position mode, offset, length and bytes allocated (fcntl(2))."""
_BTRFS_IOC_START_SYNC = 0x80089418
_RWF_NOWAIT = 8
_CACHED_READ_BYTES = 2 << 20
_this_thread = threading.local()


def open_file(path: str | os.PathLike[str], flags: int, mode: int = 0o600) -> int:
    """Like `os.open`, but also on Windows the file keeps its line ends, and can be renamed or removed while open.

    Windows ignores `mode`: a new file gets the access list of its directory.
    """
    if sys.platform == "win32":
        return windows.open_file(os.fspath(path), flags)
    else:
        return os.open(path, flags, mode)


def open_to_sync(path: str) -> int:
    """Return a descriptor of a file or a directory for `sync`. On Windows, that needs the permission to write."""
    return open_file(path, os.O_RDWR if sys.platform == "win32" else os.O_RDONLY)


def rename(source: str, target: str | os.PathLike[str]) -> None:
    """Like `os.replace`. On Windows, it waits up to 2 s for a program that has a file open, such as a virus scanner."""
    for _ in range(40 if sys.platform == "win32" else 0):
        with contextlib.suppress(PermissionError):
            return os.replace(source, target)
        time.sleep(0.05)
    return os.replace(source, target)


def _rename_to_new(source: str, target: str | os.PathLike[str]) -> None:
    """Rename a file, or raise FileExistsError if `target` exists, even as a symbolic link to nothing."""
    try:
        os.link(source, target)
    except OSError:
        # FAT and many mounts of cloud storage have no hard links. This reserves the name, or raises the error again.
        os.close(os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
        rename(source, target)
    else:
        os.remove(source)


def path_of_url(url: str) -> str:
    """Return the path in `file:///dir`, or on Windows in `file:///C:/dir`, taken literally. Other text is unchanged."""
    has_drive = sys.platform == "win32" and url.startswith("file:///") and url[9:10] == ":"
    return url.removeprefix("file:///" if has_drive else "file://")


def url_of_path(path: str) -> str:
    """Return the URL of an absolute path, as `path_of_url` reads it."""
    return "file:///" + path.replace(os.sep, "/").removeprefix("/")


def sync(fd: int) -> None:
    """Make an open file or directory durable, with all its metadata.

    On macOS, fsync(2) leaves the data in the drive's cache, where a power failure loses or reorders it. F_FULLFSYNC
    flushes that cache. As in Go, fsync is used only where the file system lacks F_FULLFSYNC, never after a failure.
    """
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(fd, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno != errno.ENOTSUP:
                raise
            os.fsync(fd)
    else:
        os.fsync(fd)


def sync_name(path: str | os.PathLike[str]) -> None:
    """Sync the directory of a new or renamed output file, such as a saved snapshot, so that its name is durable.

    As in PostgreSQL, it is no error if the directory cannot be synced at all: a user may lack the permission to open
    it, and some network file systems refuse. On Windows, it is not tried.
    """
    if sys.platform != "win32":
        try:
            fd = os.open(os.path.dirname(path) or ".", os.O_RDONLY)
            try:
                sync(fd)
            finally:
                os.close(fd)
        except OSError as error:
            if error.errno not in (errno.EACCES, errno.EINVAL):
                raise


@contextlib.contextmanager
def replacing(
    path: str | os.PathLike[str],
    prefix: str = "",
    *,
    keep_access: bool = False,
    may_replace: Callable[[], bool] = lambda: True,
) -> Iterator[BinaryIO]:
    """Yield a private temporary file that replaces `path` at the end of the block, atomically and durably.

    An error removes the temporary file.

    Args:
        prefix: the beginning of the temporary file's name; by default, the name of `path`.
        keep_access: whether the file gets the owner and the mode of the one that it replaces.
        may_replace: called at the end of the block, because the answer may depend on what was written.

    Raises:
        FileExistsError: `path` exists, and `may_replace` returns False.
    """
    directory, name = os.path.split(path)
    fd, unfinished = tempfile.mkstemp(".part", prefix or f"{name}.", directory or ".")
    try:
        with open(fd, "wb") as file:
            if keep_access and os.path.exists(path):
                copy_owner(os.fspath(path), unfinished)
                os.chmod(unfinished, os.stat(path).st_mode)
            yield file
            file.flush()
            sync(fd)
        (rename if may_replace() else _rename_to_new)(unfinished, path)
    except BaseException:
        # Not OSError, which includes the TimeoutError of an application's signal handler.
        with contextlib.suppress(FileNotFoundError):
            os.remove(unfinished)
        raise
    sync_name(path)


def sync_data(fd: int) -> None:
    """Make the contents and the size of an open file durable. Linux can omit other metadata, which is faster."""
    if sys.platform == "linux":
        os.fdatasync(fd)
    else:
        sync(fd)


def free_bytes(path: str) -> int:
    """Return the space that users other than root have left on the file system of `path`, or `UNLIMITED`."""
    usage = shutil.disk_usage(path)
    # ramfs, a tmpfs without a size, and many FUSE servers report a total of 0.
    return max(0, min(usage.free, UNLIMITED)) if usage.total > 0 else UNLIMITED


def free_inodes(path: str) -> int:
    """Return the number of files that the file system of `path` can still create, or `UNLIMITED`."""
    if sys.platform == "win32":
        return UNLIMITED
    else:
        status = os.statvfs(path)
        # Without a limit, btrfs reports a total of 0, and CephFS reports that -1 are available.
        return min(status.f_favail, UNLIMITED) if status.f_files > 0 and status.f_favail >= 0 else UNLIMITED


def release_space(directory: str) -> None:
    """Ask the file system to count removed files as free soon. btrfs otherwise does so at its next commit, in 30 s."""
    if sys.platform == "linux":
        fd = open_directory(directory)
        # The others do not know this request.
        with contextlib.suppress(OSError):
            fcntl.ioctl(fd, _BTRFS_IOC_START_SYNC, bytes(8))
        os.close(fd)


def allocate(fd: int, size: int) -> None:
    """Extend a file with zeros to `size` bytes, and allocate their space if the file system can.

    If that fails, the file keeps its size.
    """
    previous = os.fstat(fd).st_size
    try:
        _extend(fd, size)
    except OSError:
        # ext4 keeps the part that it could allocate, which is all the space that was left.
        with contextlib.suppress(OSError):
            os.ftruncate(fd, previous)
        raise


def _extend(fd: int, size: int) -> None:
    if sys.platform == "win32":
        windows.extend(fd, size)
    elif sys.platform == "darwin":
        try:
            more = size - os.fstat(fd).st_size
            fcntl.fcntl(fd, _F_PREALLOCATE, _FSTORE.pack(_F_ALLOCATEALL, _F_PEOFPOSMODE, 0, more, 0))
        except OSError as error:
            if error.errno != errno.ENOTSUP:
                raise
        os.ftruncate(fd, size)
    else:
        # Not `os.posix_fallocate`: where the file system cannot allocate, glibc writes a byte to every block instead,
        # which takes minutes on some file servers.
        while (code := _fallocate()(fd, size)) == errno.EINTR:
            pass
        if code in (errno.EOPNOTSUPP, errno.ENOSYS):
            os.ftruncate(fd, size)
        elif code:
            raise OSError(code, os.strerror(code))


@functools.cache
def _fallocate() -> Callable[[int, int], int]:
    """Return a function that calls fallocate(2) with a descriptor and a size, and returns the errno or 0."""
    libc = ctypes.CDLL(None, use_errno=True)
    # musl has only the second name, and its offsets always have 64 bits.
    call = getattr(libc, "fallocate64", None) or libc.fallocate
    call.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)
    return lambda fd, size: ctypes.get_errno() if call(fd, 0, 0, size) else 0


def data_end(fd: int) -> int:
    """Return the offset of the hole at the end of a file; its size if there is none, or the system cannot tell.

    Space that is allocated but was never written usually counts as a hole (lseek(2)). Changes the file's position.
    """
    size = os.fstat(fd).st_size
    if sys.platform == "linux":
        end = 0
        try:
            while (hole := os.lseek(fd, os.lseek(fd, end, os.SEEK_DATA), os.SEEK_HOLE)) > end:
                end = hole
        except OSError as error:
            if error.errno == errno.ENXIO:
                return end
    return size


def cache_in_pages(fd: int, offset: int, length: int) -> None:
    """Ask Linux to cache a part of a file as single pages, before a large write that small ones will follow.

    Otherwise the large write creates one large folio, and each small write counts as a write of all of it in
    tools such as iotop, although the disk receives one block. This is only advice, so errors are ignored.
    """
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            os.posix_fadvise(fd, offset, length, os.POSIX_FADV_WILLNEED)


def read_at(fd: int, length: int, offset: int) -> bytes:
    """Read up to `length` bytes at `offset`. On Windows, this moves the file's position."""
    if sys.platform == "win32":
        return windows.read_at(fd, length, offset)
    else:
        return os.pread(fd, length, offset)


def read_cached(fd: int, length: int, offset: int) -> bytes | None:
    """Read exactly `length` bytes at `offset` from the page cache. Return None if they are not there, or on any error.

    Only Linux can tell (RWF_NOWAIT), and not on overlayfs and tmpfs. Elsewhere the result is always None.
    """
    read = getattr(_this_thread, "read_cached", None)
    if read is None:
        read = _this_thread.read_cached = _cached_reader()
    data: bytes | None = read(fd, length, offset)
    return data


def refuses_cached_reads(fd: int) -> bool:
    """Return whether `read_cached` fails for a file even if it is cached."""
    if (preadv2 := _preadv2(use_errno=True)) is None:
        return True
    byte = ctypes.c_char()
    vector = (ctypes.c_long * 2)(ctypes.addressof(byte), 1)
    return preadv2(fd, vector, 1, ctypes.c_long(), _RWF_NOWAIT) < 0 and ctypes.get_errno() == errno.EOPNOTSUPP


def _preadv2(*, use_errno: bool) -> Callable[..., int] | None:
    """Return the C function, if the system has it.

    `os.preadv` would release the interpreter lock. While another thread runs Python code, getting it back takes a whole
    switch interval, a hundred times as long as the read. `ctypes.PyDLL` keeps the lock.
    """
    if sys.platform == "linux":
        # Where a C `long` has 64 bits, it also holds pointers and file offsets.
        if ctypes.sizeof(ctypes.c_long) == 8:
            return getattr(ctypes.PyDLL(None, use_errno=use_errno), "preadv2", None)
    return None


def _cached_reader() -> Callable[[int, int, int], bytes | None]:
    """Return a `read_cached` with a buffer of its own."""
    if sys.platform == "linux" and (preadv2 := _preadv2(use_errno=False)):
        buffer = mmap.mmap(-1, _CACHED_READ_BYTES, mmap.MAP_PRIVATE)
        vector = (ctypes.c_long * 2)(ctypes.addressof(ctypes.c_char.from_buffer(buffer)), 0)
        position = ctypes.c_long()

        def read(fd: int, length: int, offset: int) -> bytes | None:
            if length > _CACHED_READ_BYTES:
                return None
            vector[1], position.value = length, offset
            return buffer[:length] if preadv2(fd, vector, 1, position, _RWF_NOWAIT) == length else None

        return read
    return lambda fd, length, offset: None


def write_at(fd: int, data: memoryview, offset: int) -> int:
    """Write at `offset`, and return the number of bytes written."""
    if sys.platform == "win32":
        return windows.write_at(fd, bytes(data), offset)
    else:
        return os.pwrite(fd, data, offset)


def boot_id() -> bytes | None:
    """Return the 16 random bytes that the kernel drew when it booted; None if the system does not reveal them.

    Containers that share the kernel of their host see its ID, unless their runtime replaces it.
    """
    try:
        if sys.platform == "darwin":
            command = ["/usr/sbin/sysctl", "-n", "kern.bootsessionuuid"]
            text = subprocess.run(command, capture_output=True, text=True, check=False).stdout
        else:
            with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
                text = file.read()
        found = bytes.fromhex(text.replace("-", ""))
    except OSError, ValueError:
        return None
    return found if len(found) == 16 and any(found) else None


def open_directory(path: str) -> int:
    """Return a descriptor of a directory."""
    if sys.platform == "win32":
        raise UnsupportedSystem("locking a directory")
    else:
        return os.open(path, os.O_RDONLY | os.O_DIRECTORY)


def lock(fd: int, *, shared: bool = False) -> None:
    """Lock an open file or directory until it is closed or the process ends. `shared` locks admit each other.

    Raises:
        BlockingIOError: it is already locked.
    """
    if sys.platform == "win32":
        windows.lock(fd, shared=shared)
    else:
        fcntl.flock(fd, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)


def unlock(fd: int) -> None:
    """Release the lock of an open file. Unlike a close, this also releases it for children that inherited it."""
    if sys.platform == "win32":
        raise UnsupportedSystem("an embedded member")
    else:
        fcntl.flock(fd, fcntl.LOCK_UN)


def lock_holder(fd: int) -> int | None:
    """Return the ID of the process that has locked an open file. None: unknown, as it always is except on Linux."""
    if sys.platform == "linux":
        status = os.fstat(fd)
        with contextlib.suppress(OSError), open("/proc/locks", encoding="ascii") as file:
            # "1: FLOCK  ADVISORY  WRITE 4711 fe:01:131075 0 EOF"; in the lines of waiting processes, "->" comes second.
            for fields in map(str.split, file):
                if fields[1] == "FLOCK" and fields[5].endswith(f":{status.st_ino}") and int(fields[4]) > 0:
                    device = os.makedev(*(int(number, 16) for number in fields[5].split(":")[:2]))
                    # On btrfs, `stat` names the subvolume instead of the device.
                    if device == status.st_dev or _has_open(fields[4], status):
                        return int(fields[4])
    return None


def _has_open(pid: str, file: os.stat_result) -> bool:
    with contextlib.suppress(OSError):
        for name in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(FileNotFoundError):
                if os.path.samestat(os.stat(f"/proc/{pid}/fd/{name}"), file):
                    return True
    return False


def permission_bits(path: str) -> int:
    """Return the mode of a file as chmod takes it; 0 on Windows, where access lists decide instead."""
    return 0 if sys.platform == "win32" else stat.S_IMODE(os.stat(path).st_mode)


def copy_owner(source: str, target: str) -> None:
    """Give a file the owner and the group of another one, if this process runs as root."""
    if sys.platform != "win32" and os.geteuid() == 0:
        original, current = os.stat(source), os.lstat(target)
        # Skip a needless chown, which the systemd unit's system call filter forbids. A member's own files never need
        # one.
        if (current.st_uid, current.st_gid) != (original.st_uid, original.st_gid):
            os.chown(target, original.st_uid, original.st_gid, follow_symlinks=False)


def stamp(path: os.PathLike[str]) -> tuple[int, int, int] | None:
    """Return a value that changes whenever a file does; None if the file cannot be found."""
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_mtime_ns, status.st_size, status.st_ino


def clock_offsets() -> bytes:
    """Return the offsets of this process's time namespace; empty if the system has no such namespaces."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError), open("/proc/self/timens_offsets", "rb") as offsets:
            return offsets.read()
    return b""
