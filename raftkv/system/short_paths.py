"""Short paths to Unix sockets, whose addresses have room for only about 100 bytes.

The socket stays in its directory, whose permissions decide who reaches it. Only the path to that directory is replaced,
so processes need not agree on it.

Without /proc, the link is in `~/.raftkv-links` if other users cannot change the home directory. Otherwise it is in a
`.raftkv-links` above the socket, whose parent has a short enough path and is not writable by other users.
"""

import contextlib
import errno
import os
import stat
import sys
from pathlib import Path
lazy import hashlib

from raftkv.system import processes

_MAX_PATH_BYTES = 103
"""Longest path in the address of a Unix socket on macOS. Linux allows 107 bytes."""
_LINKS = ".raftkv-links"
"""Name of a directory of symbolic links."""


class ShortPath:
    """A context manager that gives a path of a Unix socket that fits into an address, for this process and its forks.

    A long path is replaced if its directory exists: by one through a descriptor in /proc, or otherwise through a
    symbolic link. It is valid until the block ends, even if this object is garbage collected.

    Raises:
        OSError: there is no safe place for the link.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self._descriptor: int | None = None
        self._link: Path | None = None

    def __enter__(self) -> str:
        if _fits(self._path) or not self._directory().is_dir():
            return self._path
        name = os.path.basename(self._path)
        if sys.platform == "linux" and os.path.isdir("/proc/self/fd"):
            self._descriptor = os.open(self._directory(), os.O_PATH)
            return f"/proc/self/fd/{self._descriptor}/{name}"
        self._link = _link_to(self._directory(), name)
        return str(self._link / name)

    def _directory(self) -> Path:
        return Path(self._path).absolute().parent

    @property
    def is_link(self) -> bool:
        """Whether the short path depends on a link, which a cleaner of old files may delete."""
        return self._link is not None

    def repair(self) -> None:
        """Restore a deleted link, or let the short path lead into a directory that has replaced the original one.

        Raises:
            OSError: the directory is missing, or the link cannot be restored safely.
        """
        if self._link is not None:
            _ensure_link(self._link, self._directory())
        if sys.platform == "linux" and self._descriptor is not None:
            current = os.open(self._directory(), os.O_PATH)
            os.dup2(current, self._descriptor, inheritable=False)
            os.close(current)

    def __exit__(self, *_: object) -> None:
        # A link stays, because other processes share it.
        if self._descriptor is not None:
            descriptor, self._descriptor = self._descriptor, None
            os.close(descriptor)


def _fits(path: str | Path) -> bool:
    return len(os.fsencode(path)) <= _MAX_PATH_BYTES


def _link_to(directory: Path, name: str) -> Path:
    """Return a link to `directory` that leaves room for `name`, in the home directory or above `directory`."""
    digest = hashlib.sha256(os.fsencode(directory)).hexdigest()[:16]
    for place in (Path(os.path.realpath(os.path.expanduser("~"))), *directory.resolve().parents):
        link = place / _LINKS / digest
        if _fits(link / name):
            with contextlib.suppress(OSError):
                _ensure_link(link, directory)
                return link
    raise OSError(
        errno.ENAMETOOLONG,
        f"{directory / name} is too long for a Unix socket, and there is no safe place for a link to it: choose a "
        "shorter path, or set HOME to a short directory outside /tmp that only this user can write",
    )


def _ensure_link(link: Path, directory: Path) -> None:
    """Create a link unless it exists, provided that no other user could take its name after it is deleted."""
    links, place = link.parents[:2]
    # A user who can replace a parent of the socket can replace the socket itself, so a link there adds no risk.
    for one in (place,) if place in directory.resolve().parents else (place, *place.parents):
        _check_protected(one)
    links.mkdir(0o700, exist_ok=True)
    _check_protected(links)
    if not link.is_symlink():
        for old in links.iterdir():
            with contextlib.suppress(OSError):
                if not old.exists():
                    old.unlink()
        with contextlib.suppress(FileExistsError):
            link.symlink_to(directory)
    if link.readlink() != directory:
        raise FileExistsError(errno.EEXIST, f"{link} does not lead to {directory}: delete it")


def _check_protected(directory: Path) -> None:
    found = directory.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid not in (0, processes.user_id()) or found.st_mode & 0o022:
        raise PermissionError(errno.EACCES, f"other users can change {directory}: let only this user write it")
