"""The file `extent`: which segments the log has, and how far the last one has at least been synced.

The segments alone cannot show that their end is missing: a log without its last segment, or with an older copy of its
last block, is a valid log. This file claims only what is already durable, so it need not be synced with each group.
A stale, damaged or missing one means that less is detected, and a start writes it again.
"""

import errno
import struct
from typing import NamedTuple

from raftkv.disk import Disk
from raftkv.wal import format as fmt

NAME = "extent"

_MAGIC = b"rkv.ext1"
_FIELDS = struct.Struct("<QQQQ")
BYTES = len(_MAGIC) + 4 + _FIELDS.size


class Extent(NamedTuple):
    """Sequence numbers of the first and the last segment, and the size and the synced part of the last one (bytes)."""

    first: int
    last: int
    size: int
    synced: int


def encode(extent: Extent) -> bytes:
    """Encode the file."""
    fields = _FIELDS.pack(*extent)
    return _MAGIC + fmt.checksum(0, fields).to_bytes(4, "little") + fields


def read(disk: Disk, directory: str) -> Extent | None:
    """Read the file; None if it is missing, unreadable or damaged.

    Raises:
        OSError: it cannot be read, for a reason other than its absence or an I/O error.
    """
    try:
        data = disk.read(f"{directory}/{NAME}")
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.EIO):
            raise
        return None
    if len(data) != BYTES:
        return None
    extent = Extent(*_FIELDS.unpack(data[-_FIELDS.size :]))
    return extent if encode(extent) == data else None
