"""Explanations of the errors that stop a member although raftkv has no bug.

Raft assumes that a member never forgets what it has written, and that IDs are unique. Copies of data directories,
snapshots of virtual machines and restores can break both assumptions. The member must stop then, and the operator needs
the cause and the remedy instead of a traceback. Every other error is a bug, and keeps its traceback.
"""

import errno

from raftkv.raft import ConflictingHistories, LostEntries, NodeId
from raftkv.store.engine import StoreDamaged, UnsupportedFormat
from raftkv.store.mvcc import RevisionRegression
from raftkv.store.wal import WalError
from raftkv.system.disk import MORE_FILES

AUTO_REJOIN_HINT = "With --auto-rejoin, a member replaces itself"


class UnknownEntry(Exception):
    """A committed entry holds something that this version does not know. The message names it."""


class StateDiffers(Exception):
    """The replicated state of this member differs from that of a majority, although its checksums are valid."""


class Removed(Exception):
    """An operator has removed this member, or another process has replaced it."""


def replacement(member: NodeId) -> str:
    """Return the remedy for a member whose data cannot be used."""
    return f"{removal(member)}; if no majority is left, restore a backup (`raftctl snapshot restore`)"


def removal(member: NodeId) -> str:
    """Return the steps that replace a member by hand. They need a majority of the other voters."""
    return (
        f"remove the member (`raftctl member remove {member:x}`), delete its data directory, and add it again "
        "(`raftctl member add`)"
    )


def explain_conflict(evidence: str) -> str:
    """Return causes and remedy of conflicting histories, in one line."""
    return (
        f"the members have conflicting histories: {evidence}. Members were started from older copies of their data. "
        "Delete nothing yet, because any member may have writes that the others lack. Stop them all, save the data of "
        "each one (`raftctl snapshot salvage DATA_DIR FILE`), and restore all from the file that you want to keep, "
        "with a new --initial-cluster-token"
    )


def explain(error: BaseException, member: NodeId) -> str | None:
    """Return cause and remedy of an error that has stopped `member`, in one line; None if it can only be a bug."""
    if isinstance(error, LostEntries):
        return (
            f"this member has lost data: {error}. Its data directory was replaced by an older copy or by a restored "
            "one, or its disk lost synced writes. A restart is not safe, because it may have forgotten votes too: "
            f"{replacement(member)}. {AUTO_REJOIN_HINT}"
        )
    if isinstance(error, Removed):
        return "it has been removed from its cluster, and will rejoin or wait to be added again (--auto-rejoin)"
    if isinstance(error, ConflictingHistories | RevisionRegression):
        return explain_conflict(str(error))
    if isinstance(error, UnknownEntry):
        return (
            f"the log holds {error} that this version of raftkv does not know. A newer version has written it: "
            "upgrade this member, and start it with the same data directory"
        )
    if isinstance(error, UnsupportedFormat):
        return str(error)
    if isinstance(error, StoreDamaged):
        return (
            f"{error.detail}. Check the disk. Unless other members can repair this one, {removal(member)}. In a "
            f"cluster of one, {error.sole_remedy}"
        )
    if isinstance(error, StateDiffers):
        return (
            f"{error}. Its memory is faulty, or raftkv has a bug. "
            "Its store may have writes that the others lack, so it is kept"
        )
    if isinstance(error, WalError | OSError) and _lacks_descriptors(error):
        return f"{error}. The disk and the data are intact: {MORE_FILES}, and start the member again"
    if isinstance(error, WalError | OSError):
        return (
            f"{error}. Check the disk, its free space and the permissions of the data directory, and start the member "
            f"again. If files were deleted or lost, {replacement(member)}"
        )
    return None


def _lacks_descriptors(error: BaseException) -> bool:
    return any(
        isinstance(one, OSError) and one.errno in (errno.EMFILE, errno.ENFILE) for one in (error, error.__cause__)
    )
