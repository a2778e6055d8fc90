"""A data directory for a member of a new cluster, made from a snapshot or from the store of a stopped member.

The store is the snapshot's, with the members of the new cluster and without alarms. The log is new and begins after
entry 1 of term 1, which stands for the store: a member without data, or one that joins later, is sent the store instead
of starting from nothing. For the same reason, all initial members are recorded as known: one that starts without a
restored directory would vote for an empty store, and is refused as a member that lost its data.

Everything is written to `member/restoring/`, synced and moved into place. The log comes last: without a
log there is no member, and a start is refused.
"""

import asyncio
import contextlib
import os
import shutil
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from raftkv.backup.snapshot.conversion import ALL_KEYS, convert
from raftkv.backup.snapshot.etcd_file import EtcdFile
from raftkv.backup.snapshot.snapshot_file import READ_BYTES, OfflineError, Progress, no_progress
from raftkv.pb import rpc_pb2
from raftkv.raft import ConfState
from raftkv.replica.state.alarms import Alarms
from raftkv.replica.state.changes import hash_state
from raftkv.replica.state.membership import Membership, encode_conf_state
from raftkv.replica.state.state_machine import end_timeline, set_applied_position
from raftkv.server.config import Config, StartError
from raftkv.server.config.flags import parse
from raftkv.server.config.settings import check_first_start
from raftkv.server.datadir.data_dir import FORCE_USED, DataDir
from raftkv.server.datadir.host_names import with_listed_urls
from raftkv.server.datadir.identity import Identity, first_members
from raftkv.server.datadir.known_peers import FILE as KNOWN_PEERS
from raftkv.server.datadir.known_peers import write_known_peers
from raftkv.store.engine import MANIFEST, Backend, Packer, StoreDamaged, Unpacker, UnsupportedFormat
from raftkv.store.lease import LeaseStore
from raftkv.store.mvcc import Store, write_bump
from raftkv.store.mvcc.records import REVISION_LIMIT
from raftkv.store.wal import Wal, WalError
from raftkv.store.wal.log import SEGMENT_BYTES
from raftkv.system import resources
from raftkv.system.disk import Disk, OsDisk
from raftkv.system.failpoints import failpoint
from raftkv.transport.peer.histories import RESTORED, history_id

RESTORING = "restoring"
INDEX, TERM = 1, 1
"""The entry that the store stands for."""
REVISION_MAX = (1 << 63) - 1


class Plan(NamedTuple):
    """The source and the options of a restore. `flags` are the `raftkv` flags of the new member's first start."""

    path: str
    flags: Sequence[str] = ()
    skip_hash_check: bool = False
    bump_revision: int = 0
    """Amount by which the revision is increased, which also compacts all history."""
    segment_bytes: int = SEGMENT_BYTES


@dataclass(eq=False, repr=False, slots=True)
class Restored:
    """The result of a restore. `notes` are messages for the operator."""

    data_dir: str
    cluster_id: int
    member_id: int
    revision: int = 0
    keys: int = 0
    notes: list[str] = field(default_factory=list)


def restore(plan: Plan, *, checking: Progress = no_progress, writing: Progress = no_progress) -> Restored:
    """Create a data directory.

    Raises:
        OfflineError: the snapshot cannot be restored. Nothing is changed.
    """
    resources.raise_file_limit()
    with contextlib.ExitStack() as stack:
        try:
            config = asyncio.run(with_listed_urls(parse(plan.flags, {})))
            check_first_start(config)
            source = None
            if not _is_store(plan.path):
                _check_is_snapshot(plan.path)
                source = EtcdFile(plan.path, skip_hash_check=plan.skip_hash_check, progress=checking)
                stack.callback(source.close)
            data_dir = DataDir(config.data_dir)
            data_dir.lock()
        except StartError as error:
            raise OfflineError(str(error)) from error
        stack.callback(data_dir.close)
        if data_dir.other_files:
            raise OfflineError(
                f"data-dir {config.data_dir!r} exists and is not empty: it holds other files "
                f"({data_dir.other_files[0]}); choose another --data-dir"
            )
        if not data_dir.was_empty:
            raise OfflineError(f"data-dir {config.data_dir!r} exists and is not empty: choose another --data-dir")
        stack.callback(shutil.rmtree, os.path.join(data_dir.path, RESTORING), ignore_errors=True)
        try:
            return write_member(OsDisk(), plan, config, source, writing)
        except OSError as error:
            raise OfflineError(f"cannot write {data_dir.path}: {(error.strerror or str(error)).lower()}") from error
        except StoreDamaged as error:
            raise OfflineError(
                f"{error.detail}: use the store of another member or a backup, or save what is intact with "
                "`raftctl snapshot salvage`"
            ) from error
        except (WalError, UnsupportedFormat) as error:
            raise OfflineError(str(error)) from error


def _is_store(path: str) -> bool:
    """Return whether a path is the store of a member, our counterpart of etcd's `member/snap/db`."""
    return os.path.isfile(os.path.join(path, MANIFEST))


def _check_is_snapshot(path: str) -> None:
    """Raise OfflineError for a directory, which is easily mistaken for a snapshot or a store."""
    if os.path.isdir(path):
        raise OfflineError(
            f"{path} is a directory without a {MANIFEST}: give a snapshot file, or the directory member/store of a "
            "stopped member"
        )


def write_member(disk: Disk, plan: Plan, config: Config, source: EtcdFile | None, writing: Progress) -> Restored:
    """Fill an empty data directory.

    Args:
        disk: holds the directory.
        plan: the source and the options.
        config: the settings of the member's first start.
        source: the open snapshot file; None if `plan.path` is a store.
        writing: receives the progress.

    Raises:
        OfflineError, OSError, StoreDamaged, UnsupportedFormat, WalError: the source is unusable, or the disk fails.
    """
    identity, members = first_members(config)
    restored = Restored(config.data_dir, identity.cluster_id, identity.member_id)
    scratch = os.path.join(DataDir(config.data_dir).path, RESTORING)
    directory = os.path.join(scratch, "store")
    disk.make_directory(directory)
    backend = _copy(disk, plan.path, directory, writing) if source is None else Backend(directory, disk)
    with contextlib.closing(backend):
        store = Store(backend) if source is None else convert(source, backend, progress=writing)
        identity = take_over(store, identity, members, plan.bump_revision, restored)
    if len(members) > 1:
        # A forgotten --force-new-cluster would split the restored cluster.
        disk.create(os.path.join(os.path.dirname(scratch), FORCE_USED), 0).close()
    install(disk, scratch, identity, members, plan.segment_bytes)
    return restored


def install(
    disk: Disk, scratch: str, identity: Identity, members: Sequence[rpc_pb2.Member], segment_bytes: int
) -> None:
    """Add a log and the known peers to the store in `scratch`, and move all three to its parent, the log last.

    Args:
        disk: holds the data directory.
        scratch: a subdirectory of `member`.
        identity: the identity of the new member.
        members: the initial members of the new cluster.
        segment_bytes: the size of a log segment.

    Raises:
        OSError, WalError: the disk fails.
    """
    conf_state = ConfState(voters=tuple(sorted(member.ID for member in members)))
    disk.sync_directory(os.path.join(scratch, "store"))
    wal = Wal.create(disk, os.path.join(scratch, "wal"), identity.encode(), segment_bytes)
    try:
        wal.write([wal.encode((TERM, 0, INDEX), (), snapshot=(INDEX, TERM, encode_conf_state(conf_state)))])
    finally:
        wal.close()
    write_known_peers(disk, scratch, [member.ID for member in members])
    data_dir = os.path.dirname(scratch)
    for part in ("store", KNOWN_PEERS, "wal"):
        disk.sync_directory(scratch)
        disk.rename(os.path.join(scratch, part), os.path.join(data_dir, part))
        disk.sync_directory(data_dir)
        failpoint("restore-moving")
    disk.sync_directory(os.path.dirname(data_dir))


def _copy(disk: Disk, path: str, directory: str, writing: Progress) -> Backend:
    """Copy the store in `path`, verifying every value, and return the open copy."""
    unpacker = Unpacker(disk, directory, 1)
    with contextlib.closing(Backend(path, disk)) as original, contextlib.ExitStack() as failing:
        failing.callback(unpacker.discard)
        packer, done = Packer(original), 0
        while data := packer.read(READ_BYTES):
            unpacker.write(data)
            done += len(data)
            writing(done, packer.size_bytes)
        copy = unpacker.finish()
        failing.pop_all()
    copy.install()
    return copy


def take_over(
    store: Store, identity: Identity, members: Sequence[rpc_pb2.Member], bump_revision: int, restored: Restored
) -> Identity:
    """Make a store that of a new cluster, durably. Return the member's identity with the hash of its history.

    Args:
        store: the restored store.
        identity: the new IDs. A missing history ID is derived from the token, the content and the members.
        members: the initial members of the new cluster.
        bump_revision: the amount by which the revision is increased. Unless it is 0, all history is compacted.
        restored: receives the revision, the number of keys and notes.

    Raises:
        OfflineError: the revision would overflow.
    """
    leases = LeaseStore(store)
    Membership(store).bootstrap(members)
    Alarms(store).forget()
    end_timeline(store)
    set_applied_position(store, INDEX, TERM)
    if bump_revision:
        store.skip_revisions(bump_revision)
        if store.revision > REVISION_MAX:
            raise OfflineError(f"--bump-revision {bump_revision} is too large")
        store.compact(store.revision)
        write_bump(store.backend, store.revision)
        if store.revision >= REVISION_LIMIT:
            restored.notes.append(
                f"Lua clients round revision {store.revision}, and their watches then miss changes: choose a "
                "--bump-revision that stays below 10^14"
            )
    if lost := sum(map(len, leases.orphans.values())):
        restored.notes.append(f"keys that will not expire, because their leases are not in the snapshot: {lost}")
    restored.revision, restored.keys = store.revision, store.count(ALL_KEYS)
    if not identity.history:
        # The hash includes compacted records until they are removed, and a copied store may be halfway through that.
        while store.compacting:
            store.compaction_step()
        seed = hash_state(store.view(), INDEX).digest + identity.cluster_token.encode()
        identity = replace(identity, history=history_id(RESTORED, seed))
    Membership(store).begin_history(identity.history)
    store.flush()
    return identity
