"""The file `extent`: which segments the log has, and how far the last one has been synced.

The segments alone cannot show that their end is missing: a log without its last segment, or with an older copy of its
last block, is a valid log. Nor can they show whether an incomplete last group was ever acknowledged.

This file is written after each group has been synced, and before the group is acknowledged. It is not synced itself
then, so after a power failure it is only a lower bound. But the page cache outlives a process: during the boot of the
kernel that wrote it, the file is exact. A stale, damaged or missing one means that less is known, and a start writes it
again.
"""

import errno
import struct
from typing import NamedTuple

from raftkv.store.wal import format as fmt
from raftkv.system.disk import Disk, with_retries

NAME = "extent"

_MAGIC = b"rkv.ext2"
_FIELDS = struct.Struct("<QQQQ16s")
BYTES = len(_MAGIC) + 4 + _FIELDS.size


class Extent(NamedTuple):
    """Sequence numbers of the first and the last segment, and the size and the synced part of the last one (bytes)."""

    first: int
    last: int
    size: int
    synced: int
    boot_id: bytes
    """`Disk.boot_id` of the writer; zeros if it was unknown."""

    def is_exact(self, boot_id: bytes | None) -> bool:
        """Return whether the extent was written during the current boot, whose `Disk.boot_id` is given.

        If so, no group after `synced` has been acknowledged. Otherwise `synced` is only a lower bound.
        """
        return self.boot_id == boot_id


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
        data = with_retries(disk, lambda: disk.read(f"{directory}/{NAME}"))
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.EIO):
            raise
        return None
    if len(data) != BYTES:
        return None
    extent = Extent(*_FIELDS.unpack(data[-_FIELDS.size :]))
    return extent if encode(extent) == data else None
