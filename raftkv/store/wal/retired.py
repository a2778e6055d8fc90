"""Retired segments: those that the log has released, but that an absent member may still need.

They are a cache. A start never reads them, and any thread may delete any of them at any time. All functions block, and
raise OSError.
"""

import re
from contextlib import closing, suppress

from raftkv.system.disk import FULL_ERRNOS, Disk

_NAME = re.compile(r"[0-9a-f]{16}-([0-9a-f]{16})\.retired")


def retire(disk: Disk, path: str, last_index: int) -> None:
    """Take a segment out of the log. `last_index` is the highest index of its entries."""
    try:
        disk.rename(path, f"{path.removesuffix('.wal')}-{last_index:016x}.retired")
    except OSError as error:
        if error.errno not in FULL_ERRNOS:
            raise
        disk.remove(path)


def delete_retired(disk: Disk, directory: str, *, keep_from: int = 0, keep_bytes: int = 0) -> int:
    """Delete retired segments, by default all. Return the size of those that stay (bytes).

    Args:
        keep_from: the oldest entry to keep.
        keep_bytes: the most to keep, newest first. It is rounded up to whole segments.
    """
    kept = 0
    for name in filter(None, map(_NAME.fullmatch, reversed(disk.list(directory)))):
        path = f"{directory}/{name[0]}"
        with suppress(FileNotFoundError):
            # A segment without entries stays with its neighbours, because a gap would make the older ones useless.
            last_index = int(name[1], 16)
            if 0 < last_index < keep_from:
                keep_bytes = 0
            if kept < keep_bytes:
                with closing(disk.open(path, writable=False)) as file:
                    kept += file.size()
            else:
                disk.remove(path)
    return kept
