"""A salvage from start to end: lock the source, copy its store, apply its log, and write the file."""

import contextlib
import errno
import os
import tempfile
from collections.abc import Callable
from functools import partial

from raftkv.admin.salvage.doubts import Doubts
from raftkv.admin.salvage.log import ReadableLog, Run
from raftkv.admin.salvage.quarantined import is_quarantined, other_sources, quarantined_store
from raftkv.admin.salvage.replay import SalvageReplay
from raftkv.admin.salvage.report import SalvageReport, Version
from raftkv.admin.salvage.store import SalvageableStore
from raftkv.backup.snapshot.conversion import ALL_KEYS
from raftkv.backup.snapshot.etcd_writer import write_snapshot
from raftkv.backup.snapshot.snapshot_file import OfflineError
from raftkv.load.tasks import finish
from raftkv.pb import storage_pb2
from raftkv.replica.persistence.snapshot_files import current_manifest
from raftkv.replica.runtime.failures import UnknownEntry
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import applied_position, set_applied_position
from raftkv.server.config import StartError
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.datadir.identity import Identity
from raftkv.server.datadir.markers import DIFFERS, ROLLED_BACK
from raftkv.server.datadir.quarantine import DIFFERED, Quarantine
from raftkv.store.engine import MANIFEST, META, Backend, StoreDamaged, Tables, UnsupportedFormat
from raftkv.store.engine.deltas import read_manifest
from raftkv.store.engine.manifest import meta_of
from raftkv.store.mvcc import Store
from raftkv.store.wal import UnsupportedLog
from raftkv.system import resources
from raftkv.system.disk import OsDisk

type Progress = Callable[[str, int, int], None]
"""Called with the current activity, the bytes that it has processed, and their total."""
_EXISTS = "{} exists, and may be a better backup: choose another FILE"


def salvage(
    source: str,
    path: str,
    *,
    assume_committed: bool = False,
    accept_loss: bool = False,
    progress: Progress = lambda *_: None,
) -> SalvageReport:
    """Write what is intact in a data directory to a new snapshot file, and return a report. Blocks.

    Args:
        source: the data directory of a stopped member, or a directory in any member's quarantine. It is only read.
        path: the file to create. Its directory needs room for the file and for a temporary copy of the store.
        assume_committed: whether every entry of the log counts as committed.
        accept_loss: if the log may lack acknowledged entries, save the state before them instead of failing.
        progress: called repeatedly with the progress of the current activity.

    Raises:
        OfflineError: nothing can be saved safely, or the file cannot be written. No file is left then.
    """
    resources.raise_file_limit()
    data_dir, parent = DataDir(source), os.path.dirname(os.path.abspath(path))
    others: list[str] = []
    try:
        with contextlib.ExitStack() as stack:
            others = other_sources(data_dir.path)
            # Quarantined files need no lock, because their member never writes to them.
            if quarantined := is_quarantined(data_dir.root):
                data_dir.wal, data_dir.store = data_dir.root, quarantined_store(data_dir.root)
            _check_paths(data_dir, path)
            if not quarantined:
                data_dir.lock(read_only=True)
                stack.callback(data_dir.close)
            scratch = stack.enter_context(tempfile.TemporaryDirectory(prefix=".raftkv-salvage-", dir=parent))
            backend = stack.enter_context(contextlib.closing(Backend(scratch)))
            report = SalvageReport(notes=[*others])
            store = _recover(data_dir, backend, report, assume_committed, accept_loss, progress)
            try:
                write_snapshot(store.view(), path, partial(progress, "writing the snapshot"), replace=False)
            except FileExistsError as error:
                raise OfflineError(_EXISTS.format(path)) from error
            return report
    except (OfflineError, StartError, UnsupportedFormat, UnsupportedLog) as error:
        raise OfflineError(". ".join([str(error), *others])) from error
    except UnknownEntry as error:
        raise OfflineError(f"the log holds {error} that this version does not know: use a newer raftctl") from error
    except StoreDamaged as error:
        raise OfflineError(f"the temporary copy in {parent} is damaged: choose a FILE on another disk") from error
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        if isinstance(error.filename, str) and (error.filename + os.sep).startswith(data_dir.root + os.sep):
            raise OfflineError(f"cannot read {error.filename}: {reason}") from error
        raise OfflineError(f"cannot write in {parent}: {reason}: choose another FILE") from error


def _check_paths(data_dir: DataDir, path: str) -> None:
    if not os.path.isdir(data_dir.store) and not os.path.isdir(data_dir.wal):
        raise OfflineError(
            f"{data_dir.root} is not a data directory of raftkv: give the --data-dir of a stopped member, or one "
            "of the directories in its member/quarantine"
        )
    if os.path.lexists(path):
        raise OfflineError(_EXISTS.format(path))
    for inside in map(os.path.realpath, (data_dir.root, data_dir.path)):
        if os.path.commonpath([inside, os.path.realpath(path)]) == inside:
            raise OfflineError(f"{path} is inside the data directory, which must stay unchanged: choose another FILE")


def _recover(
    data_dir: DataDir,
    backend: Backend,
    report: SalvageReport,
    assume_committed: bool,
    accept_loss: bool,
    progress: Progress,
) -> Store:
    """Fill an empty backend with what is certain, and return the store on it."""
    log = ReadableLog(data_dir.wal)
    differed = Quarantine(OsDisk(), data_dir.path).directories(DIFFERED)
    if differed and not os.path.lexists(os.path.join(data_dir.store, MANIFEST)):
        # Use the quarantined store, which includes its `DIFFERS` marker file: the member has not received a new one.
        data_dir.store = differed[-1]
    manifest = _read_manifest(data_dir, log.snapshot_index)
    tables = meta_of(manifest)
    index, term = applied_position(tables)
    run, loss = log.after(index, term)
    if os.path.lexists(os.path.join(data_dir.wal, ROLLED_BACK)):
        loss = f"{data_dir.wal} is older than what this member has acknowledged"
    if os.path.lexists(os.path.join(data_dir.store, DIFFERS)):
        report.lost.append("this store has differed from that of a majority, so any key in it may be wrong")
    if run.entries:
        term = run.entries[-1].term
    report.entry = max(index, run.entries[-1].index if run.entries else 0)
    report.term = term
    if loss:
        problem = f"{loss}. Entries after {report.entry} may have changed any key, user or role"
        if not accept_loss:
            raise OfflineError(f"{problem}: salvage another member, or use --accept-loss for the state before them")
        report.lost.append(problem)
    elif log.damage:
        report.notes.append(f"{log.damage}, but no entry that the store needs is affected")
    with contextlib.closing(SalvageableStore(data_dir.store, manifest, log.batches)) as damaged:
        commit = report.entry if assume_committed else max(index, run.commit)
        if damaged.lost_segments and _is_whole(run):
            report.notes += [f"{problem}, but the log has all its changes" for problem in damaged.lost_segments]
            doubts, index = Doubts(_initial_store(backend, tables)), 0
        else:
            doubts = damaged.copy(backend, report, partial(progress, "reading the store"))
    # The ID is unknown only if no segment header is readable. There are then no entries to replay either.
    member = Identity.decode(log.identity).member_id if log.identity else 0
    replay = SalvageReplay(doubts, report, member=member, commit=commit)
    entries = [entry for entry in run.entries if entry.index > index]
    done, total = 0, sum(len(entry.data) for entry in entries)
    for entry in entries:
        replay.apply(entry)
        progress("applying the log", done := done + len(entry.data), total)
    store = doubts.store
    membership = replay.state.membership
    if member and member not in membership.conf_state.members() and not membership.is_removed(member):
        # The member's log ends before the entry that added it, so the cluster certainly has later entries.
        report.lost.append(f"this member was still joining its cluster, and lacks all entries after {report.entry}")
    elif membership.conf_state.voters != (member,):
        report.notes.append(
            f"this member was not the only voter, so others may have acknowledged writes after entry {report.entry}"
        )
    if doubts.revision:
        report.notes.append("keys that were written last may have other versions and higher revisions than before")
    _remove_unknown(doubts, report)
    set_applied_position(store, report.entry, term)
    report.keys, report.revision = store.count(ALL_KEYS), store.revision
    report.compacted_revision = store.compacted_revision
    return store


def _read_manifest(data_dir: DataDir, snapshot_index: int) -> storage_pb2.Manifest:
    disk, path = OsDisk("store"), os.path.join(data_dir.store, MANIFEST)
    try:
        path = os.path.join(data_dir.store, current_manifest(disk, data_dir.store, snapshot_index))
        return read_manifest(disk, path)
    except StoreDamaged as error:
        problem = error.problem
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.EIO):
            raise
        detail = "is missing" if error.errno == errno.ENOENT else "cannot be read"
        problem = StoreDamaged(error.filename or path, detail).problem
    raise OfflineError(
        f"{problem}. This file holds the users and roles, without which a restored cluster could expose every key: "
        "salvage another member, or restore a backup"
    )


def _is_whole(run: Run) -> bool:
    """Return whether a run begins with the first entry of its cluster. The log of a restored cluster never does."""
    return bool(run.entries) and run.entries[0].index == 1


def _initial_store(backend: Backend, tables: Tables) -> Store:
    """Return the state before the first entry, on an empty backend."""
    current = Backend()
    for key, value in tables.scan(META):
        current.put(META, key, value)
    store = Store(backend)
    Membership(store).bootstrap(Membership(Store(current)).initial_members)
    return store


def _remove_unknown(doubts: Doubts, report: SalvageReport) -> None:
    """Delete the missing keys, and compact until no read or watch sees a placeholder, or an older value instead.

    Unless only old values are missing, the file begins at a revision that no client has seen. Watchers then learn that
    they must read all keys again.
    """
    store, placeholders = doubts.store, doubts.placeholders
    _compact(store, store.compacted_revision)
    replaced_at = 0
    """The last revision that has replaced a placeholder."""
    current: dict[bytes, int] = {}
    for main, sub, key, _ in store.view().sizes() if placeholders else ():
        if key in current:
            report.missing_versions.append(Version(key, current.pop(key)))
            replaced_at = main
        if (main, sub) in placeholders:
            current[key] = main
    assert current.keys() <= report.missing_keys.keys(), "a placeholder would be saved as a value"
    if report.missing_keys or doubts.attachments:
        finish(store.delete_attached([key for key in report.missing_keys if store.newest(key)]))
        replaced_at = store.revision
    if replaced_at:
        # Compact one revision later, because a compaction keeps the versions that its own revision has replaced.
        store.skip_revisions(max(0, replaced_at + 1 - store.revision))
        _compact(store, replaced_at + 1)
        report.notes.append(f"the history before revision {store.compacted_revision} is compacted in the file")


def _compact(store: Store, revision: int) -> None:
    if revision > store.compacted_revision:
        store.compact(revision)
    while store.compaction_step():
        pass
