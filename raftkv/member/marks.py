"""Marks: files that say that a log or a store must not be used again.

A running member can find out that its data is wrong although every checksum is valid. Nothing in the data shows that,
so the next start would use it as before. The member therefore writes a mark before it exits, rejoins or repairs itself.

    member/wal/rolled-back   the leader has shown that the log lacks entries that this member has acknowledged
    member/store/differs     the state in the store differs from that of a majority

A mark is in the same directory as the unusable files, so it is moved or replaced together with them. Only its
existence counts; its text is for operators. All functions block, and raise OSError.
"""

import contextlib
import os

from raftkv.disk import Disk
from raftkv.member.data_dir import DataDir
from raftkv.member.identity import DataLost, Identity
from raftkv.raft import LostEntries
from raftkv.replica.failures import StateDiffers, replacement

ROLLED_BACK = "rolled-back"
DIFFERS = "differs"


def needs_mark(error: BaseException) -> bool:
    """Return whether a replica has stopped for a reason that the next start could not find in the data."""
    return isinstance(error, LostEntries | StateDiffers)


def write_mark(disk: Disk, data_dir: DataDir, error: BaseException) -> None:
    """Durably mark the log or the store, for an error that `needs_mark`."""
    directory, name = (data_dir.wal, ROLLED_BACK) if isinstance(error, LostEntries) else (data_dir.store, DIFFERS)
    # An empty file also fits on a full disk.
    with contextlib.closing(disk.create(os.path.join(directory, name), 0)) as file:
        disk.sync_directory(directory)
        with contextlib.suppress(OSError):
            file.write(0, f"{error}\n".encode())
            file.sync()


def check_marks(disk: Disk, data_dir: DataDir, identity: Identity) -> None:
    """Check that neither the log nor the store is marked. `identity` is that in the log.

    Raises:
        DataLost: the log is marked.
        StateDiffers: the store is marked.
    """
    if ROLLED_BACK in disk.list(data_dir.wal):
        problem = f"this member has lost data: {data_dir.wal} is older than what it has acknowledged"
        remedy = f"put back its current data, or {replacement(identity.member_id)}"
        raise DataLost(problem, f"{problem}, and it may have forgotten votes too: {remedy}", identity)
    if DIFFERS in disk.list(data_dir.store):
        raise StateDiffers("the state of this member has differed from that of a majority")


def remove_marks(disk: Disk, data_dir: DataDir) -> None:
    """Durably remove all marks. This is safe only for the sole member of a cluster, whose data is the truth."""
    for directory, name in ((data_dir.wal, ROLLED_BACK), (data_dir.store, DIFFERS)):
        if name in disk.list(directory):
            disk.remove(os.path.join(directory, name))
            disk.sync_directory(directory)
