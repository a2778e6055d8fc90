"""Files that a member has given up, and keeps for inspection.

    member/kept/0001-damaged/    the manifest and the damaged file of a store that was repaired
    member/kept/0002-differed/   a whole store that differed from a majority
    member/kept/0003-lost/       all files of a member that has rejoined with a new ID

A store that differed had valid checksums, so it may have been the better one. Only an operator removes it. Of all other
directories, the newest `LIMIT` stay. All functions block, and raise OSError.
"""

import os
import re
from collections.abc import Iterable

from raftkv.disk import Disk

DIRECTORY = "kept"
DAMAGED = "damaged"
DIFFERED = "differed"
LOST = "lost"
LIMIT = 3
REASON = "reason.txt"
"""Says why the files were given up. It is written last, and so shows that all of them have been moved."""
_NAME = re.compile(r"(\d+)-([a-z]+)")


class Kept:
    """The kept files of one member."""

    def __init__(self, disk: Disk, member_directory: str) -> None:
        self._disk = disk
        self._directory = os.path.join(member_directory, DIRECTORY)

    def _found(self) -> list[tuple[int, str, str]]:
        """Return number, kind and path of each directory, oldest first."""
        names = filter(None, map(_NAME.fullmatch, self._disk.list(self._directory)))
        return sorted((int(name[1]), name[2], os.path.join(self._directory, name[0])) for name in names)

    def directories(self, kind: str) -> list[str]:
        """Return the paths of the directories of one kind, oldest first."""
        return [path for _, found, path in self._found() if found == kind]

    def unfinished(self, kind: str) -> str | None:
        """Return the newest directory, if it is of this kind and a crash has interrupted `keep` there."""
        # An older one may lack its reason because its removal was interrupted.
        newest = [path for _, found, path in self._found()[-1:] if found == kind]
        return next((path for path in newest if REASON not in self._disk.list(path)), None)

    def keep(self, kind: str, paths: Iterable[str], reason: str) -> str:
        """Durably move files, one after the other, to a new or `unfinished` directory. Return its path."""
        disk = self._disk
        number = max((number for number, _, _ in self._found()), default=0) + 1
        directory = self.unfinished(kind) or os.path.join(self._directory, f"{number:04d}-{kind}")
        disk.make_directory(directory)
        for path in paths:
            disk.rename(path, os.path.join(directory, os.path.basename(path)))
            disk.sync_directory(directory)
            disk.sync_directory(os.path.dirname(path))
        text = f"{reason}\n".encode()
        file = disk.create(os.path.join(directory, REASON), len(text))
        try:
            file.write(0, text)
            file.sync()
        finally:
            file.close()
        disk.sync_directory(directory)
        self._remove_old()
        return directory

    def _remove_old(self) -> None:
        for path in [path for _, kind, path in self._found() if kind != DIFFERED][:-LIMIT]:
            for name in self._disk.list(path):
                self._disk.remove(os.path.join(path, name))
            self._disk.remove_directory(path)
