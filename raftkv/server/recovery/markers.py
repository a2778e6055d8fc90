"""Marker files, which record that a log, a store or an empty directory must not be used again.

A member can learn from the others that its data is wrong although every checksum is valid. Nothing in the data shows
that, and the others may be down at the next start. The member therefore writes a marker file before it exits, rejoins
or repairs itself.

    member/wal/rolled-back   the leader has shown that the log lacks entries that this member has acknowledged
    member/wal/conflicts     another member contradicts this one about a term or about committed entries
    member/store/differs     the state in the store differs from that of a majority
    member/took-part         there is no log, but another member knows that this one has run before

The marker file of a log or a store is in its directory, so it is moved or replaced together with it. Only the existence
of a marker file counts; its text is for operators. All functions block, and raise OSError.
"""

import contextlib
import os

from raftkv.raft import ConflictingHistories, LostEntries
from raftkv.replica.runtime.failures import StateDiffers, explain_conflict, replacement
from raftkv.server.config import StartError
from raftkv.server.datadir.data_dir import TOOK_PART, DataDir
from raftkv.server.datadir.identity import DataLost, Identity, TookPart
from raftkv.server.recovery.join import FORGOTTEN
from raftkv.system.disk import Disk

ROLLED_BACK = "rolled-back"
CONFLICTS = "conflicts"
DIFFERS = "differs"


def needs_marker(error: BaseException) -> bool:
    """Return whether an error is a problem that the next start could not find in the data."""
    return isinstance(error, LostEntries | ConflictingHistories | StateDiffers | TookPart)


def write_marker(disk: Disk, data_dir: DataDir, error: BaseException) -> None:
    """Durably write the marker file for an error that `needs_marker`."""
    if isinstance(error, TookPart):
        directory, name = data_dir.path, TOOK_PART
    elif isinstance(error, StateDiffers):
        directory, name = data_dir.store, DIFFERS
    else:
        directory, name = data_dir.wal, ROLLED_BACK if isinstance(error, LostEntries) else CONFLICTS
    # An empty file also fits on a full disk.
    with contextlib.closing(disk.create(os.path.join(directory, name), 0)) as file:
        disk.sync_directory(directory)
        with contextlib.suppress(OSError):
            file.write(0, f"{error}\n".encode())
            file.sync()


def check_no_conflict(disk: Disk, data_dir: DataDir) -> None:
    """Raise StartError if the log is marked as conflicting with that of another member.

    This data may be the better copy, so no repair or rejoin may give it up, even if the log can no longer be opened.
    """
    if CONFLICTS in disk.list(data_dir.wal):
        raise StartError(
            f"{explain_conflict('an earlier run found the conflict')}. If the only cause was a member of an earlier "
            f"cluster, stop that one for good instead, and delete {os.path.join(data_dir.wal, CONFLICTS)}"
        )


def check_markers(disk: Disk, data_dir: DataDir, identity: Identity) -> None:
    """Check for the marker files that a rejoin or a repair can resolve. `identity` was read from the WAL.

    Raises:
        DataLost: an earlier run found that the log lacks entries that this member had acknowledged.
        StateDiffers: an earlier run found that the store's hash differs from the majority's.
    """
    if ROLLED_BACK in disk.list(data_dir.wal):
        problem = f"this member has lost data: {data_dir.wal} is older than what it has acknowledged"
        remedy = f"put back its current data, or {replacement(identity.member_id)}"
        raise DataLost(problem, f"{problem}, and it may have forgotten votes too: {remedy}", identity)
    if DIFFERS in disk.list(data_dir.store):
        raise StateDiffers("the state of this member has differed from that of a majority")


def check_may_bootstrap(disk: Disk, data_dir: DataDir) -> None:
    """Raise DataLost if there is a `took-part` marker but no log: the member must not bootstrap a new cluster.

    A member that joins an existing cluster needs no such check. That cluster may have given it a new ID.
    """
    if TOOK_PART in disk.list(data_dir.path) and not data_dir.has_log(disk):
        problem = f"there is no data in {data_dir.root}, but an earlier start has learned that this member took part"
        remedy = f"If that cluster is gone for good, delete {data_dir.path}"
        # Put the remedy in the problem too. With --auto-rejoin only the problem is logged, while the member waits for a
        # cluster that may be gone.
        raise DataLost(f"{problem}. {remedy}", f"{problem}: {FORGOTTEN}. {remedy}")


def remove_markers(disk: Disk, data_dir: DataDir) -> None:
    """Durably remove the marker files of log and store.

    This is safe only for the sole member of a cluster, whose data no other member can contradict.
    """
    for directory, name in ((data_dir.wal, ROLLED_BACK), (data_dir.wal, CONFLICTS), (data_dir.store, DIFFERS)):
        if name in disk.list(directory):
            disk.remove(os.path.join(directory, name))
            disk.sync_directory(directory)
