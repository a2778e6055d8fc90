"""The file in which a sole member notes when it last kept time for leases (docs/design.md#leases).

It is in the directory of the log, so it is moved or replaced together with that. It is never synced: under the same
boot ID a reader sees the last write, and under another one an older reading only makes leases last longer.
"""

import contextlib
import logging
import math
import os
import struct
import zlib
from typing import NamedTuple

from raftkv.system.clocks import BootTime
from raftkv.system.disk import Disk, File

logger = logging.getLogger(__name__)

NAME = "clock"
VALID_SECONDS = 0.2
"""Time for which one stamp covers further readings of the lease clock."""

_STAMP = struct.Struct(">Qd16sd")


class Stamp(NamedTuple):
    """The end of a leader's timekeeping."""

    term: int
    reading: float
    """Seconds that the lease clock has reached."""
    until: BootTime
    """A time after which this leader has neither granted nor renewed a lease."""


class StampFile:
    """Reads and writes the stamp.

    Invariants:
    1. After `cover`, the file covers that time or does not exist.
    """

    def __init__(self, disk: Disk, directory: str) -> None:
        self._disk = disk
        self._path = os.path.join(directory, NAME)
        self._until = -math.inf
        self._may_exist = True

    def read(self) -> Stamp | None:
        """Return the stamp. None: it is missing or damaged."""
        try:
            data = self._disk.read(self._path)
        except OSError:
            return None
        if len(data) < _STAMP.size or not data.startswith(_with_checksum(data[: _STAMP.size])):
            return None
        term, reading, boot, seconds = _STAMP.unpack_from(data)
        return Stamp(term, reading, BootTime(boot, seconds))

    def cover(self, term: int, reading: float, now: BootTime) -> None:
        """Write a stamp unless the last one is still valid. Raise OSError if an outdated one remains."""
        if now.seconds < self._until:
            return
        until = now.seconds + VALID_SECONDS
        try:
            with contextlib.closing(self._open()) as file:
                self._may_exist = True
                file.write(0, _with_checksum(_STAMP.pack(term, reading, now.boot, until)))
        except OSError as error:
            logger.debug("cannot write %s: %s", self._path, error)
            self.remove()
        self._until = until

    def outdate(self) -> None:
        """Make the next `cover` write a stamp."""
        self._until = -math.inf

    def remove(self) -> None:
        """Remove the file if it exists. Raise OSError if that fails."""
        if self._may_exist:
            with contextlib.suppress(FileNotFoundError):
                self._disk.remove(self._path)
            self._may_exist = False

    def _open(self) -> File:
        try:
            return self._disk.open(self._path)
        except FileNotFoundError:
            return self._disk.create(self._path, 0)


def _with_checksum(data: bytes) -> bytes:
    return data + zlib.crc32(data).to_bytes(4, "big")
