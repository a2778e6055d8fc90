"""A folder as the source of an import: each file is a key, and its bytes are the value."""

import os
import stat
from collections.abc import Iterator
from pathlib import Path

from raftctl.failure import ERROR, Failure, warn
from raftctl.golang import name
from raftctl.session import session
from raftctl.transfer.lines import Record

_READ_ONLY = os.O_RDONLY | getattr(os, "O_BINARY", 0)
_SMALL_BYTES = 16 << 10
"""Size up to which a file is read without a file object, whose system calls would take longer than the reading."""


class Folder:
    """The files below a directory. Their keys are their relative paths, with slashes.

    Raises:
        Failure: a directory or a link cannot be read.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._root = Path(os.path.realpath(path))
        self._files: list[tuple[bytes, str]] = []
        """The key of each file, and its path without links."""
        self._skipped: set[bytes] = set()
        pending = [(b"", str(self._root), False)]
        while pending:
            pending += self._list(*pending.pop())
        self._files.sort()

    def __len__(self) -> int:
        return len(self._files)

    def __iter__(self) -> Iterator[Record]:
        """Read the files in the order of their keys.

        Raises:
            Failure: one cannot be read, or is too large.
        """
        for key, path in self._files:
            try:
                value = self._read(key, path)
            except OSError as error:
                raise self._unreadable(key, error) from error
            yield Record(key, value)

    def has_skipped(self, key: bytes) -> bool:
        """Return whether a key is that of a skipped file, or lies below a skipped name."""
        while key and key not in self._skipped:
            key = key.rpartition(b"/")[0]
        return bool(key)

    def _read(self, key: bytes, path: str) -> bytes:
        descriptor = os.open(path, _READ_ONLY)
        try:
            start = os.read(descriptor, _SMALL_BYTES)
            if not (following := os.read(descriptor, 1)):
                return start
            if os.fstat(descriptor).st_size > session().input_bytes:
                raise session().too_long(self._label(key), ERROR)
            with open(descriptor, "rb", buffering=0, closefd=False) as file:
                return start + following + file.readall()
        finally:
            os.close(descriptor)

    def _list(self, prefix: bytes, directory: str, is_linked: bool) -> Iterator[tuple[bytes, str, bool]]:
        """Add the files of a directory, and yield these arguments for its directories. `is_linked`: a link led here."""
        try:
            with os.scandir(directory) as entries:
                found = sorted(entries, key=lambda entry: entry.name)
        except OSError as error:
            raise self._unreadable(prefix, error) from error
        for entry in found:
            key = prefix + os.fsencode(entry.name)
            if entry.name.startswith("."):
                self._skipped.add(key)
                continue
            try:
                if entry.is_file(follow_symlinks=False):
                    self._files.append((key, entry.path))
                    continue
                # A junction on Windows is a link too, but looks like a directory.
                target = Path(os.path.realpath(entry.path))
                is_link = target != Path(entry.path)
                if reason := self._objection(target, Path(directory), is_second_link=is_link and is_linked):
                    self._skipped.add(key)
                    warn(f"skipped {self._label(key)}: {reason}")
                elif target.is_dir():
                    yield key + b"/", str(target), is_link or is_linked
                else:
                    self._files.append((key, str(target)))
            except OSError as error:
                raise self._unreadable(key, error) from error

    def _objection(self, target: Path, directory: Path, *, is_second_link: bool) -> str:
        """Return why an entry of `directory` that resolves to `target` is skipped; empty if it is not."""
        if not target.is_relative_to(self._root):
            return "it is a link out of the folder"
        # Otherwise a link could publish .git/config. The files of a volume in Kubernetes are links into ..data.
        if any(part[0] == "." and part[:2] != ".." for part in target.relative_to(self._root).parts):
            return "it is a link to a name that begins with a dot"
        if not stat.S_ISDIR(mode := target.stat().st_mode):
            return "" if stat.S_ISREG(mode) else "it is not a regular file"
        if directory.is_relative_to(target):
            return "it is a link to a directory that contains it"
        # Such links could form a cycle, or multiply the keys at each level.
        return "it is a link to a directory, within another one" if is_second_link else ""

    def _unreadable(self, key: bytes, error: OSError) -> Failure:
        problem = f"nothing was written, because {self._label(key)} cannot be read ({error.strerror})"
        return Failure(f"{problem}: make it readable, or move it out of the folder")

    def _label(self, key: bytes) -> str:
        return name(os.fsencode(self._path / os.fsdecode(key)))
