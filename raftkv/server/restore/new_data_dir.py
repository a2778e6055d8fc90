"""A data directory for a member of a new cluster, made from a snapshot.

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
from raftkv.backup.snapshot.snapshot_file import OfflineError, Progress, no_progress, unreadable
from raftkv.pb import rpc_pb2
from raftkv.protocol.cluster_version import GAPS_VERSION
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
from raftkv.server.restore.prepared import PreparedRestore
from raftkv.store.engine import MANIFEST, Backend, StoreDamaged
from raftkv.store.lease import LeaseStore
from raftkv.store.mvcc import Store, write_bump
from raftkv.store.mvcc.gaps import SKIPPED_REVISIONS
from raftkv.store.mvcc.records import REVISION_LIMIT
from raftkv.store.wal import Wal, WalError
from raftkv.store.wal.log import SEGMENT_BYTES
from raftkv.system import quoting, resources
from raftkv.system.disk import Disk, OsDisk
from raftkv.system.failpoints import failpoint
from raftkv.system.quoting import Operand
from raftkv.transport.peer.histories import RESTORED, history_id
lazy from raftkv.backup.snapshot.etcd_log import has_later_writes

RESTORING = "restoring"
INDEX, TERM = 1, 1
"""The entry that the store stands for."""
REVISION_MAX = (1 << 63) - 1


class Skip(NamedTuple):
    """How a restore keeps clear of the revisions that the old cluster has used since the snapshot."""

    revisions: int = SKIPPED_REVISIONS
    """Amount by which the revision is increased."""
    compact: bool = False
    """Whether all history is compacted, as etcd does it. Otherwise the skipped revisions become a gap."""


class Plan(NamedTuple):
    """The source and the options of a restore. `flags` are the `raftkv` flags of the new member's first start."""

    path: str
    flags: Sequence[str] = ()
    skip_hash_check: bool = False
    skip: Skip = Skip()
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
            if os.path.isdir(plan.path):
                raise OfflineError(directory_refusal(plan.path))
            source = stack.enter_context(EtcdFile(plan.path, skip_hash_check=plan.skip_hash_check, progress=checking))
            _check_etcd_log(source)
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
            raise OfflineError(f"cannot write {data_dir.path}: {error.problem}") from error
        except WalError as error:
            raise OfflineError(str(error)) from error


def _check_etcd_log(source: EtcdFile) -> None:
    """Raise OfflineError if the file is the database of an etcd that has crashed, and lacks writes of its log."""
    try:
        lacks_writes = has_later_writes(source.path, source.applied_index)
    except OSError as error:
        raise unreadable(error.filename, error) from error
    if lacks_writes:
        raise OfflineError(
            f"{source.path} lacks writes that only etcd's log has: start etcd, and stop it with SIGTERM once it serves."
            " To restore without those writes, give a copy of the file in another directory"
        )


def data_dir_of(path: str) -> str:
    """Return the data directory that `path` names, or whose `member` or `member/store` it names; otherwise ""."""
    data_dir = os.path.abspath(path)
    for inner in ("store", "member"):
        if os.path.basename(data_dir) == inner:
            data_dir = os.path.dirname(data_dir)
    return data_dir if os.path.isdir(os.path.join(data_dir, "member")) else ""


def directory_refusal(path: str) -> str:
    """Return the error for a directory. A member's store lacks the acknowledged writes that only its log has."""
    data_dir = data_dir_of(path)
    if data_dir and os.path.isdir(os.path.join(data_dir, "member", "snap")):
        return f"{path} holds etcd's data: start etcd, and give a file of `etcdctl snapshot save`"
    source = data_dir or (path if os.path.isfile(os.path.join(path, MANIFEST)) else "DATA_DIR")
    salvage = quoting.command("raftctl", "snapshot", "salvage", Operand(source), Operand("salvaged.db"))
    return (
        f"{path} is a directory, but only a snapshot file can be restored. To make one with all writes of a stopped "
        f"member, run `{salvage}`"
    )


def write_member(disk: Disk, plan: Plan, config: Config, source: EtcdFile, writing: Progress) -> Restored:
    """Fill an empty data directory.

    Args:
        plan: the source and the options.
        config: the settings of the member's first start.
        source: the open snapshot file.
        writing: receives the progress.

    Raises:
        OfflineError, OSError, StoreDamaged, WalError: the source is unusable, or the disk fails.
    """
    identity, members = first_members(config)
    restored = Restored(config.data_dir, identity.cluster_id, identity.member_id)
    scratch = os.path.join(DataDir(config.data_dir).path, RESTORING)
    directory = os.path.join(scratch, "store")
    disk.make_directory(directory)
    with contextlib.closing(Backend(directory, disk)) as backend:
        identity = take_over(convert(source, backend, progress=writing), identity, members, plan.skip, restored)
    restored.notes.append(
        "another restore of this cluster needs a larger bump, unless its snapshot is saved after this restore: use "
        f"--bump-revision {plan.skip.revisions + SKIPPED_REVISIONS}. If these members may return, also use another "
        "--initial-cluster-token"
    )
    if len(members) > 1:
        # A forgotten --force-new-cluster would split the restored cluster.
        disk.create(os.path.join(os.path.dirname(scratch), FORCE_USED), 0).close()
    install(disk, scratch, identity, members, plan.segment_bytes)
    return restored


def install_prepared(
    prepared: PreparedRestore, identity: Identity, members: Sequence[rpc_pb2.Member], start_revision: int
) -> Restored:
    """Make a prepared store the data of a member of a new cluster. After a crash, `recover` allows another attempt.

    Args:
        prepared: the rebuilt store.
        identity, members: as for `install`.
        start_revision: the first revision of the new cluster.
    """
    disk, data_dir = prepared.disk, prepared.data_dir
    identity = replace(identity, history=history_id(RESTORED, identity.cluster_token.encode()))
    restored = Restored(data_dir.root, identity.cluster_id, identity.member_id)
    # An interrupted first start may have left a store and vote files that were never used.
    for unused in (os.path.join(prepared.path, "wal"), data_dir.store, data_dir.wal):
        disk.remove_directory(unused)
    with contextlib.closing(Backend(prepared.store, disk)) as backend:
        backend.tidy()
        store = Store(backend, prepared.index)
        take_over(store, identity, members, Skip(start_revision - store.revision, compact=True), restored)
    install(disk, prepared.path, identity, members, prepared.segment_bytes)
    failpoint("restore-installed")
    prepared.discard()
    return restored


def install(
    disk: Disk, scratch: str, identity: Identity, members: Sequence[rpc_pb2.Member], segment_bytes: int
) -> None:
    """Add a log and the known peers to the store in `scratch`, and move all three to its parent, the log last.

    Args:
        scratch: a subdirectory of `member`.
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


def take_over(
    store: Store, identity: Identity, members: Sequence[rpc_pb2.Member], skip: Skip, restored: Restored
) -> Identity:
    """Make a store that of a new cluster, durably. Return the member's identity with the hash of its history.

    Args:
        store: the restored store.
        identity: the new IDs. A missing history ID is derived from the token, the content and the members.
        members: the initial members of the new cluster.
        skip: the revisions to skip.
        restored: receives the revision, the number of keys and notes.

    Raises:
        OfflineError: the revision would overflow.
    """
    leases, membership = LeaseStore(store), Membership(store)
    membership.bootstrap(members)
    Alarms(store).forget()
    end_timeline(store)
    set_applied_position(store, INDEX, TERM)
    _skip_revisions(store, skip, restored)
    if store.gaps:
        membership.versions.raise_to(GAPS_VERSION)
    if lost := sum(map(len, leases.orphans.values())):
        restored.notes.append(f"keys that will not expire, because their leases are not in the snapshot: {lost}")
    restored.revision, restored.keys = store.revision, store.count(ALL_KEYS)
    if not identity.history:
        # The hash includes compacted records until they are removed, and a compaction may have just begun.
        while store.compacting:
            store.compaction_step()
        seed = hash_state(store.view(), INDEX).digest + identity.cluster_token.encode()
        identity = replace(identity, history=history_id(RESTORED, seed))
    membership.begin_history(identity.history)
    store.flush()
    return identity


def _skip_revisions(store: Store, skip: Skip, restored: Restored) -> None:
    if not skip.revisions:
        return
    revision = store.revision + skip.revisions
    if revision > REVISION_MAX:
        raise OfflineError(f"--bump-revision {skip.revisions} is too large")
    if store.revision < REVISION_LIMIT <= revision:
        restored.notes.append(
            f"Lua clients round revision {revision}, and their watches then miss changes: choose a --bump-revision "
            "that stays below 10^14"
        )
    if skip.compact:
        store.skip_revisions(skip.revisions)
        store.compact(revision)
        write_bump(store.backend, revision)
    else:
        store.leave_gap(skip.revisions)
