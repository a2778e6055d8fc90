"""Quarantined files as the source of a salvage. All functions block, and raise OSError.

A directory of the quarantine holds the files of the log and of the store side by side.
"""

import os

from raftkv.backup.snapshot.snapshot_file import OfflineError
from raftkv.server.datadir.quarantine import DAMAGED, DIFFERED, DIRECTORY, LOST, REASON, Quarantine
from raftkv.store.engine import MANIFEST
from raftkv.system.disk import OsDisk


def is_quarantined(directory: str) -> bool:
    """Return whether an absolute path is a directory of a quarantine, or a copy of one."""
    inside = os.path.basename(os.path.dirname(directory)) == DIRECTORY and directory.endswith((LOST, DIFFERED, DAMAGED))
    return (inside and os.path.isdir(directory)) or os.path.isfile(os.path.join(directory, REASON))


def quarantined_store(directory: str) -> str:
    """Return the directory of the store that belongs to these quarantined files.

    Raises:
        OfflineError: the files are not a whole set.
    """
    names = os.listdir(directory)
    if REASON not in names:
        raise OfflineError(f"{directory} is incomplete: let its member finish moving the files, or salvage another one")
    if names == [REASON]:
        raise OfflineError(f"the files in {directory} were deleted for space: salvage another member")
    if directory.endswith(f"-{DAMAGED}"):
        raise OfflineError(
            f"{directory} holds only the damaged files of a store that was repaired: use `raftctl snapshot save`, or "
            "salvage the data directory"
        )
    # A rejoin moves a store that has differed to a directory of its own, just before the log.
    parent, name = os.path.split(directory)
    if MANIFEST not in names and (number := name.removesuffix(f"-{LOST}")).isdecimal():
        differed = os.path.join(parent, f"{int(number) - 1:04d}-{DIFFERED}")
        if os.path.isdir(differed):
            return differed
    return directory


def other_sources(member_directory: str) -> list[str]:
    """Return a note for each directory in a member's quarantine that can be salvaged."""
    quarantine = Quarantine(OsDisk(), member_directory)
    found = filter(quarantine.files, sorted(quarantine.directories(LOST) + quarantine.directories(DIFFERED)))
    return [f"{path} holds earlier data of this member, and can be salvaged separately" for path in found]
