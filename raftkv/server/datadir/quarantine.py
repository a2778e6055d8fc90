"""The quarantine: files that a member no longer uses, but keeps for inspection.

    member/quarantine/0001-damaged/    the manifest and the damaged file of a store that was repaired
    member/quarantine/0002-differed/   a whole store that differed from a majority
    member/quarantine/0003-lost/       all files of a member that has rejoined with a new ID

A store that differed had valid checksums, so it may have been the better one. Only an operator removes it. Of all other
directories, the newest `LIMIT` stay, unless their space is needed. All functions block, and raise OSError.
"""

import logging
import os
import re
from collections.abc import Iterable
from contextlib import closing

from raftkv.server.config import StartError
from raftkv.system.disk import Disk, write_file

logger = logging.getLogger(__name__)

DIRECTORY = "quarantine"
DAMAGED = "damaged"
DIFFERED = "differed"
LOST = "lost"
LIMIT = 3
REASON = "reason.txt"
"""Name of the file that says why files were quarantined. It is written last, and so marks a complete move."""
_NAME = re.compile(r"(\d+)-([a-z]+)")


class Quarantine:
    """The quarantined files of one member."""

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
        """Return the newest directory, if it is of this kind and a crash has interrupted `add` there."""
        # Only the newest directory counts: an older one may lack `REASON` because its removal was interrupted.
        newest = [path for _, found, path in self._found()[-1:] if found == kind]
        return next((path for path in newest if REASON not in self._disk.list(path)), None)

    def add(self, kind: str, paths: Iterable[str], reason: str) -> str:
        """Durably move files, one after the other, to a new or `unfinished` directory. Return its path."""
        disk = self._disk
        number = max((number for number, _, _ in self._found()), default=0) + 1
        directory = self.unfinished(kind) or os.path.join(self._directory, f"{number:04d}-{kind}")
        disk.make_directory(directory)
        for path in paths:
            disk.rename(path, os.path.join(directory, os.path.basename(path)))
            disk.sync_directory(directory)
            disk.sync_directory(os.path.dirname(path))
        write_file(disk, os.path.join(directory, REASON), f"{reason}\n".encode())
        disk.sync_directory(directory)
        self._remove_old()
        return directory

    def check_differences(self) -> None:
        """Raise StartError if more than one store that differed has been moved here."""
        differed = [path for path in self.directories(DIFFERED) if path != self.unfinished(DIFFERED)]
        if len(differed) > 1:
            raise StartError(
                "this member has differed from a majority again, so its hardware or raftkv is at fault. Its stores "
                f"are in {' and '.join(differed)}. Check its memory, and report the problem. To allow another "
                "repair, move these directories away"
            )

    def files(self, directory: str) -> list[str]:
        """Return the paths of the quarantined files in a directory. There are none after `make_room`."""
        return [os.path.join(directory, name) for name in self._disk.list(directory) if name != REASON]

    def _expendable(self) -> list[str]:
        return [path for _, kind, path in self._found() if kind != DIFFERED and REASON in self._disk.list(path)]

    def expendable_bytes(self) -> int:
        """Return the size of the files that `make_room` may delete."""
        size = 0
        for directory in self._expendable():
            for path in self.files(directory):
                with closing(self._disk.open(path, writable=False)) as file:
                    size += file.size()
        return size

    def make_room(self, wanted_bytes: int) -> None:
        """Delete the files of whole directories, oldest first, until this much space is free.

        They may hold the last copy of a write, so a healthy majority must just have confirmed that it holds every
        committed entry. Each `REASON` stays, because a directory without it is `unfinished`.
        """
        for directory in self._expendable():
            if (paths := self.files(directory)) and self._disk.free_bytes(directory) < wanted_bytes:
                logger.warning("deleting the files in %s: their space is needed", directory)
                for path in paths:
                    self._disk.remove(path)
                self._disk.sync_directory(directory)

    def _remove_old(self) -> None:
        for path in [path for _, kind, path in self._found() if kind != DIFFERED][:-LIMIT]:
            self._disk.remove_directory(path)
