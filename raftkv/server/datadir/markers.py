"""Marker files, which record that a log, a store, an empty directory or a flag must not be used again.

A member can learn from the others that its data is wrong although every checksum is valid. Nothing in the data shows
that, and the others may be down at the next start. The member therefore writes a marker file before it exits, rejoins
or repairs itself.

    member/wal/rolled-back   the leader has shown that the log lacks entries that this member has acknowledged
    member/wal/conflicts     another member contradicts this one about a term or about committed entries
    member/store/differs     the state in the store differs from that of a majority
    member/took-part         there is no log, but another member knows that this one has run before
    member/force-used        a start has decided on --force-new-cluster, and all later ones had the flag too
    member/wal/superseded-…  the first history in the name is superseded by the second

The marker file of a log or a store is in its directory, so it is moved or replaced together with it. Only the name of a
marker file counts; its text is for operators. All functions block, and raise OSError.
"""

import contextlib
import logging
import os
import re

from raftkv.raft import ConflictingHistories, LostEntries
from raftkv.replica.members.standing import Successor
from raftkv.replica.runtime.failures import StateDiffers, replacement
from raftkv.server.datadir.data_dir import FORCE_USED, TOOK_PART, DataDir
from raftkv.server.datadir.identity import DataLost, Identity
from raftkv.system.disk import Disk
from raftkv.transport.peer.histories import same_history

logger = logging.getLogger(__name__)

ROLLED_BACK = "rolled-back"
CONFLICTS = "conflicts"
DIFFERS = "differs"
_SUPERSEDED = re.compile(r"superseded-([^.]+)\.([^.]+)\.([0-9a-f]{16})\.([0-9]+)")


def needs_marker(error: BaseException) -> bool:
    """Return whether an error is a problem that the next start could not find in the data."""
    return isinstance(error, LostEntries | ConflictingHistories | StateDiffers)


def write_marker(disk: Disk, data_dir: DataDir, error: BaseException) -> None:
    """Durably write the marker file for an error that `needs_marker`, or for the DataLost of an empty member."""
    if isinstance(error, DataLost):
        directory, name = data_dir.path, TOOK_PART
    elif isinstance(error, StateDiffers):
        directory, name = data_dir.store, DIFFERS
    else:
        directory, name = data_dir.wal, ROLLED_BACK if isinstance(error, LostEntries) else CONFLICTS
    _write(disk, directory, name, str(error))


def _write(disk: Disk, directory: str, name: str, text: str) -> None:
    # An empty file also fits on a full disk.
    with contextlib.closing(disk.create(os.path.join(directory, name), 0)) as file:
        disk.sync_directory(directory)
        with contextlib.suppress(OSError):
            file.write(0, f"{text}\n".encode())
            file.sync()


def write_successor(disk: Disk, data_dir: DataDir, history: str, successor: Successor | None) -> None:
    """Durably record what supersedes this member, in one marker file.

    Args:
        data_dir: the locked data directory.
        history: the ID of this member's own history.
        successor: None removes the marker file.
    """
    wanted = successor and f"superseded-{history}.{successor.history}.{successor.url:016x}.{successor.listed_at}"
    names = [*filter(_SUPERSEDED.fullmatch, disk.list(data_dir.wal))]
    if wanted and wanted not in names:
        _write(disk, data_dir.wal, wanted, "read docs/runbook.md#two-histories before you remove this file")
    for name in names:
        if name != wanted:
            disk.remove(os.path.join(data_dir.wal, name))
    # This also covers a file that a killed process has created, but not made durable.
    disk.sync_directory(data_dir.wal)


def read_successor(disk: Disk, data_dir: DataDir, history: str) -> Successor | None:
    """Return what `write_successor` has recorded for `history`, the ID in the log.

    A crash during a forced start can leave the file of the previous history behind.
    """
    for found in filter(None, map(_SUPERSEDED.fullmatch, disk.list(data_dir.wal))):
        if same_history(found[1], history):
            return Successor(found[2], int(found[3], 16), int(found[4]))
    return None


def rollback(disk: Disk, data_dir: DataDir, identity: Identity) -> DataLost | None:
    """Return the loss, if an earlier run found that the log lacks entries that this member had acknowledged."""
    if ROLLED_BACK not in disk.list(data_dir.wal):
        return None
    problem = f"this member has lost data: {data_dir.wal} is older than what it has acknowledged"
    remedy = f"put back its current data, or {replacement(identity.member_id)}"
    return DataLost(problem, f"{problem}, and it may have forgotten votes too: {remedy}")


def may_force(disk: Disk, data_dir: DataDir, *, given: bool) -> bool:
    """Return whether --force-new-cluster is `given` and not used up. A start without the flag makes it usable again."""
    used = FORCE_USED in disk.list(data_dir.path)
    if given and used:
        warn_of_ignored_force(data_dir, "an earlier start or a restore has used it up")
    elif used:
        disk.remove(os.path.join(data_dir.path, FORCE_USED))
        disk.sync_directory(data_dir.path)
    return given and not used


def use_up_force(disk: Disk, data_dir: DataDir) -> None:
    """Durably record that a start has decided on --force-new-cluster, so that later starts ignore the flag."""
    _write(disk, data_dir.path, FORCE_USED, "--force-new-cluster is ignored while this file exists")


def warn_of_ignored_force(data_dir: DataDir, reason: str) -> None:
    """Log why --force-new-cluster has no effect, and how to force again."""
    logger.warning(
        "--force-new-cluster is ignored, because %s: remove the flag. To force a new cluster again, stop all members, "
        "delete %s, and start this one with the flag",
        reason,
        os.path.join(data_dir.path, FORCE_USED),
    )


def remove_markers(disk: Disk, data_dir: DataDir) -> None:
    """Durably remove the marker files of log and store.

    This is safe only for the sole member of a new history, whose data no other member can contradict.
    """
    of_log = (ROLLED_BACK, CONFLICTS, *filter(_SUPERSEDED.fullmatch, disk.list(data_dir.wal)))
    for directory, name in (*((data_dir.wal, name) for name in of_log), (data_dir.store, DIFFERS)):
        if name in disk.list(directory):
            disk.remove(os.path.join(directory, name))
            disk.sync_directory(directory)
