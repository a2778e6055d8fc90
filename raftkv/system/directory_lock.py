"""The lock that keeps other processes out of a member's directory, also those on other machines.

It consists of two flocks, which end with their process:

- One is on the file `lock`. Only the lock of a regular file reaches a file server, and NFS grants an exclusive one only
  if the file is open for writing (flock(2)).
- The other is on the directory, and holds within one machine. It still protects a member whose file `lock` someone has
  deleted as "stale", and a reader of a directory without that file.

Windows cannot lock a directory. Instead, it refuses to delete the file while any process has it open.
"""

import contextlib
import os
import sys

from raftkv.system import files

FILE = "lock"


class DirectoryLock:
    """A lock on an existing directory.

    Invariants:
    1. Only the holder of the exclusive lock removes the file. On Windows, it has to close the file first.
    2. A lock counts only if the path still names the locked file. Otherwise one process could lock a removed file,
       and another one its successor.
    """

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._path = os.path.join(directory, FILE)
        self._descriptors: list[int] = []
        self._created = False
        """Whether this process has created the file, and holds its lock."""
        self.holder: int | None = None
        """ID of the process that held the lock when `acquire` failed, if this machine knows it."""

    def acquire(self, *, shared: bool = False) -> None:
        """Take the lock without waiting. Call `release` afterwards, also after an error.

        A `shared` lock admits other shared ones. It writes nothing, and so works on a read-only file system.

        Raises:
            BlockingIOError: another process holds the lock.
            OSError: the file cannot be opened, or the file system has no locks (ENOLCK).
        """
        if sys.platform != "win32":
            self._lock(files.open_directory(self._directory), shared=shared)
        while True:
            try:
                fd, created = (os.open(self._path, os.O_RDONLY), False) if shared else self._open_for_writing()
            except FileNotFoundError:
                if shared:
                    return
                raise
            self._lock(fd, shared=shared)
            with contextlib.suppress(FileNotFoundError):
                if os.path.samestat(os.fstat(fd), os.stat(self._path)):
                    break
            os.close(self._descriptors.pop())
        self._created = created
        if created:
            # Give the file to the directory's owner, so that the member can open it after a command that ran as root.
            # NFS may refuse this.
            with contextlib.suppress(PermissionError):
                files.copy_owner(self._directory, self._path)

    def release(self, *, keep_file: bool) -> None:
        """Release the lock. Unless `keep_file` is set, remove a file that `acquire` has created. Safe to call twice."""
        if sys.platform == "win32":
            self._close()
        if self._created and not keep_file:
            with contextlib.suppress(OSError):
                os.unlink(self._path)
        self._created = False
        self._close()

    def _close(self) -> None:
        while self._descriptors:
            os.close(self._descriptors.pop())

    def _open_for_writing(self) -> tuple[int, bool]:
        """Return a descriptor of the file, and whether it was missing."""
        missing = not os.path.lexists(self._path)
        return os.open(self._path, os.O_RDWR | os.O_CREAT, 0o600), missing

    def _lock(self, fd: int, *, shared: bool) -> None:
        self._descriptors.append(fd)
        try:
            files.lock(fd, shared=shared)
        except BlockingIOError:
            self.holder = files.lock_holder(fd)
            raise
