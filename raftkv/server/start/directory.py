"""Look: reading a data directory into a record."""

import contextlib
import logging
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from raftkv.pb.log_pb2 import ConfChange
from raftkv.pb.peer_pb2 import RestoreOffer
from raftkv.pb.rpc_pb2 import Member
from raftkv.raft import EntryKind, NodeId
from raftkv.replica.runtime.failures import Removed, StateDiffers
from raftkv.replica.state.membership import decode_conf_state, forced_member, stored_history, stored_members
from raftkv.replica.state.state_machine import applied_position
from raftkv.server.config import Config
from raftkv.server.datadir import markers
from raftkv.server.datadir.data_dir import TOOK_PART, DataDir
from raftkv.server.datadir.first_start import check_store_follows, check_unused, open_log, open_store
from raftkv.server.datadir.identity import DataLost, Identity
from raftkv.server.datadir.quarantine import Quarantine
from raftkv.server.repair.rejoin import check_not_interrupted
from raftkv.server.restore.prepared import PreparedRestore
from raftkv.store.engine import MANIFEST, StoreDamaged, Tables, UnsupportedFormat, read_meta
from raftkv.store.mvcc import Store
from raftkv.store.wal import Wal, WalContents
from raftkv.system.disk import Disk
from raftkv.system.failpoints import failpoint

logger = logging.getLogger(__name__)


class Storage(Protocol):
    """The disks of a member, and the sizes with which its files are opened."""

    disk: Disk
    """Holds the log and the small files."""
    store_disk: Disk
    """Holds the store. It is the same device as `disk`, but has its own timings and injected faults."""
    segment_bytes: int
    """Size of a segment of the log."""
    batch_keys: int
    """Number of keys that the store handles in one step."""
    max_index_bytes: int
    """Memory that the index of the store may take."""


@dataclass(slots=True, kw_only=True)
class Directory:
    """What a data directory says about its member. The defaults describe an empty one."""

    identity: Identity | None = None
    """The identity in the log; None if there is no readable log."""
    members: Sequence[Member] = ()
    """The members in the store, if its manifest is readable."""
    history: str = ""
    """The history ID in that store. It counts if the log is lost."""
    logged: Sequence[Member] = ()
    """The members that the log adds or moves. The store may not have them yet."""
    alone: bool = False
    """Whether nothing suggests that the cluster has another member."""
    lost_writes: bool = False
    """Whether the log lacks records that were synced, and no other voter can send them again."""
    opens: bool = False
    """Whether log and store are readable and belong together, even if a marker file condemns them."""
    lost: DataLost | None = None
    """Why the log or the votes cannot be trusted."""
    damage: StoreDamaged | StateDiffers | None = None
    """Why the store cannot be trusted."""
    removed: bool = False
    """Whether the cluster has removed or replaced `identity`."""
    conflict: bool = False
    """Whether another member of the same history has contradicted the log."""
    took_part: bool = False
    """Whether an earlier start without data has learned that this member had run before."""
    offer: RestoreOffer | None = None
    """The restore that this member has prepared, but not installed."""

    @property
    def empty(self) -> bool:
        """Whether there is neither a log nor the remains of one."""
        return self.identity is None and self.lost is None


@dataclass(eq=False, repr=False, slots=True)
class Files:
    """The log and the store, as far as `look` could open them. Opening is too slow to be done twice."""

    log: tuple[Wal, WalContents] | None = None
    store: Store | None = None

    def close(self) -> None:
        """Close both. Safe to call twice."""
        store, self.store = self.store, None
        log, self.log = self.log, None
        if store is not None:
            store.backend.close()
        if log is not None:
            wal, _ = log
            wal.close()


def look(config: Config, storage: Storage, files: Files, failure: BaseException | None = None) -> Directory:
    """Read a locked data directory. Only the files of an interrupted restore are tidied up. Blocks.

    Args:
        config: names the directory.
        storage: the disks that hold it.
        files: receives the open log and store. The caller closes them, also after an error.
        failure: what has ended this process's last replica or repair. The files may not show it.

    Raises:
        StartError, OSError: the files cannot be read or have another format, or the store has differed twice.
    """
    disk, data_dir = storage.disk, DataDir(config.data_dir)
    Quarantine(disk, data_dir.path).check_differences()
    found = Directory(
        removed=isinstance(failure, Removed),
        conflict=markers.CONFLICTS in disk.list(data_dir.wal),
        took_part=TOOK_PART in disk.list(data_dir.path),
        offer=PreparedRestore(disk, data_dir).recover(),
    )
    try:
        check_not_interrupted(disk, data_dir)
        if data_dir.has_log(disk):
            files.log = _, contents = open_log(disk, data_dir, storage.segment_bytes)
            if contents.repaired:
                logger.warning("%s", contents.repaired)
            found.identity = Identity.decode(contents.identity)
            found.lost = markers.rollback(disk, data_dir, found.identity)
            if markers.DIFFERS in disk.list(data_dir.store):
                found.damage = StateDiffers("the state of this member has differed from that of a majority")
            if failure is None:
                files.store, found.opens = _open_store(storage, data_dir, contents), True
        elif failure is not None:
            found.lost = DataLost(f"the log is missing from {data_dir.wal}, although this member was running")
        else:
            check_unused(storage.store_disk, data_dir)
    except DataLost as lost:
        found.lost = found.lost or lost
    except StoreDamaged as damage:
        found.damage = found.damage or damage
    if isinstance(failure, StoreDamaged | StateDiffers):
        found.damage = failure
    for error in filter(None, (found.lost, found.damage)):
        # The frames of a traceback would keep the log and the store in memory.
        error.__traceback__ = error.__context__ = error.__cause__ = None
    if not found.empty:
        _read_members(found, config, files, files.store.backend if files.store else _manifest(storage, data_dir))
    return found


def _open_store(storage: Storage, data_dir: DataDir, contents: WalContents) -> Store:
    failpoint("store-open")
    store = open_store(
        storage.store_disk, data_dir, contents, batch_keys=storage.batch_keys, max_index_bytes=storage.max_index_bytes
    )
    with contextlib.ExitStack() as failing:
        failing.callback(store.backend.close)
        check_store_follows(data_dir, store, contents)
        failing.pop_all()
    return store


def _manifest(storage: Storage, data_dir: DataDir) -> Tables | None:
    try:
        return read_meta(storage.store_disk, os.path.join(data_dir.store, MANIFEST))
    except OSError, StoreDamaged, UnsupportedFormat:
        return None


def _read_members(found: Directory, config: Config, files: Files, tables: Tables | None) -> None:
    found.members, removed = ((), ()) if tables is None else stored_members(tables)
    found.history = "" if tables is None else stored_history(tables)
    if found.identity is None or files.log is None:
        return
    own, (_, contents) = found.identity.member_id, files.log
    found.removed |= own in removed
    changes = {
        at: ConfChange.FromString(data) for _, at, kind, data in contents.entries if kind == EntryKind.CONF_CHANGE
    }
    changed_at, applied = max(changes, default=0), 0 if tables is None else applied_position(tables).index
    found.logged = [one for at, change in changes.items() if at > applied for one in (change.add, change.update)]
    if changes and own == forced_member(changes[changed_at]).ID:
        # The store may not have applied this forced start yet.
        found.alone, found.removed = True, False
    elif tables is None:
        listed = dict(config.initial_cluster).keys() - {config.name}
        found.alone = not (listed or _others_in_log(own, contents, changes))
    else:
        found.alone = changed_at <= applied and all(own == one.ID for one in found.members)
    is_sole_voter = changed_at <= applied and [one.ID for one in found.members if not one.isLearner] == [own]
    found.lost_writes = contents.lost_synced and (found.alone or is_sole_voter)


def _others_in_log(own: NodeId, contents: WalContents, changes: Mapping[int, ConfChange]) -> bool:
    """Return whether a log names another member that it has not removed for certain."""
    members = {*decode_conf_state(contents.snapshot.conf_state).members()} - {own}
    for index, change in sorted(changes.items()):
        # A log that adds this member itself belongs to a cluster whose founders it need not name.
        members |= {change.add.ID, change.replace.new} - {0}
        if index <= contents.hard_state.commit:
            members -= {change.remove, change.replace.old}
    return bool(members)
