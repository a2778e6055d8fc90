"""Maintenance without a running member: defragmenting, hashing a store or a snapshot, and ending a recovery."""

import contextlib
import os
import tempfile
from collections.abc import Iterator

from raftkv.backup.snapshot.conversion import convert
from raftkv.backup.snapshot.etcd_file import EtcdFile
from raftkv.backup.snapshot.snapshot_file import OfflineError
from raftkv.protocol.status import StatusError
from raftkv.replica.state.state_machine import applied_position
from raftkv.server.config import StartError
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.datadir.first_start import check_store_exists, check_store_follows, continue_from_store
from raftkv.store.engine import MANIFEST, RECEIVED, Backend, StoreDamaged, UnsupportedFormat
from raftkv.store.mvcc import EtcdHash, Store, hash_as_etcd
from raftkv.store.wal import RefusedLog, Wal, WalError
from raftkv.system import resources
from raftkv.system.disk import OsDisk


def defragment(path: str) -> tuple[int, int]:
    """Rewrite the store in a data directory without its compacted history. Return its size before and after (bytes).

    A crash at any moment loses nothing.

    Raises:
        OfflineError: the directory is in use or holds no member, the store is damaged, or the disk is full.
    """
    with _stopped_member(path) as (data_dir, backend):
        before = backend.size_bytes
        if RECEIVED in os.listdir(data_dir.store):
            raise OfflineError(f"the member in {path} was installing a snapshot: start it once, and stop it again")
        store = _compacted(Store(backend))
        backend.tidy()
        store.flush()
        while (rewrite := backend.begin_defragment()) is not None:
            rewrite.write()
            backend.end_rewrite(rewrite)
            store.flush()
        backend.defragment_manifest()
        store.flush()
        return before, backend.size_bytes


def accept_loss(path: str) -> int | None:
    """Let the recovering member in a data directory vote normally, although it may lack acknowledged entries.

    Return the last index of its log, or None if it is not recovering, in which case nothing is changed.

    Raises:
        OfflineError: the directory is in use, holds no member or is damaged.
    """
    with _stopped_member(path) as (data_dir, backend):
        try:
            wal, contents = Wal.open(OsDisk(owned_like=os.path.join(data_dir.store, MANIFEST)), data_dir.wal)
            with contextlib.closing(wal):
                if not contents.recovering:
                    return None
                store = Store(backend)
                check_store_follows(data_dir, store, contents)
                wal.repair()
                continue_from_store(wal, contents, store)
                wal.write([wal.encode(contents.hard_state, (), recovered=True)])
        except (RefusedLog, WalError) as error:
            raise OfflineError(str(error)) from error
        return contents.snapshot.index + len(contents.entries)


def _compacted(store: Store) -> Store:
    """Complete the compaction of a store in memory, and return the store."""
    while store.compaction_step():
        pass
    return store


def hash_offline(path: str, revision: int = 0) -> EtcdHash:
    """Return what HashKV would for a file in etcd's format, or for the data directory of a stopped member.

    `revision` is the last one to hash; 0: the newest. A file is first converted to a store in a temporary directory.

    Raises:
        OfflineError: the data cannot be read, the temporary directory is full, or the revision is compacted, in the
            future or only in the log.
    """
    if os.path.isdir(path):
        with _stopped_member(path) as (data_dir, backend):
            store = Store(backend)
            if not 0 < revision <= store.revision and (problem := _beyond_store(data_dir, backend)):
                raise OfflineError(
                    f"the store in {path} ends at revision {store.revision}, but {problem}: use --rev {store.revision}"
                    ", or hash the file that `raftctl snapshot salvage DATA_DIR FILE --assume-committed` writes"
                )
            return _hash(store, revision)
    with EtcdFile(path, skip_hash_check=None) as file, _temporary_store() as backend:
        return _hash(convert(file, backend), revision)


def _beyond_store(data_dir: DataDir, backend: Backend) -> str:
    """Return why a member may have writes that its store lacks; empty if it has none."""
    try:
        wal, contents = Wal.open(OsDisk(opens_read_only=True), data_dir.wal)
    except RefusedLog, WalError:
        return "its log cannot be read, and may have later writes"
    wal.close()
    index = applied_position(backend).index
    if contents.snapshot.index > index or any(entry.data for entry in contents.entries if entry.index > index):
        return "its log has later entries"
    return ""


@contextlib.contextmanager
def _temporary_store() -> Iterator[Backend]:
    """Yield an empty store on disk. Errors of the disk are raised as OfflineError."""
    resources.raise_file_limit()
    problem = "cannot use a temporary copy of the snapshot: {}: set TMPDIR to a directory with room for it"
    try:
        with (
            tempfile.TemporaryDirectory(prefix="raftkv-hash-") as directory,
            contextlib.closing(Backend(directory)) as backend,
        ):
            yield backend
    except OSError as error:
        raise OfflineError(problem.format((error.strerror or str(error)).lower())) from error
    except StoreDamaged as error:
        raise OfflineError(problem.format(error.problem)) from error


def _hash(store: Store, revision: int) -> EtcdHash:
    try:
        store.check_revision(revision)
    except StatusError as error:
        raise OfflineError(error.message) from error
    return hash_as_etcd(_compacted(store).view(), revision)


@contextlib.contextmanager
def _stopped_member(path: str) -> Iterator[tuple[DataDir, Backend]]:
    """Lock a data directory and open its store. Errors, also those of the block, are raised as OfflineError."""
    resources.raise_file_limit()
    data_dir = DataDir(path)
    try:
        if os.path.isdir(os.path.join(data_dir.path, "snap")):
            raise OfflineError(f"{path} holds etcd's data: use etcd's own etcdutl, or import it (docs/etcd.md#migrate)")
        if not path or not data_dir.has_log():
            raise OfflineError(f"{path!r} is not a data directory of raftkv: give the --data-dir of a stopped member")
        data_dir.lock()
        with contextlib.closing(data_dir):
            check_store_exists(OsDisk(), data_dir)
            # New files get the manifest's owner, so that the member can open them even if this command runs as root.
            disk = OsDisk("store", owned_like=os.path.join(data_dir.store, MANIFEST))
            with contextlib.closing(Backend(data_dir.store, disk)) as backend:
                yield data_dir, backend
    except (StartError, UnsupportedFormat) as error:
        raise OfflineError(str(error)) from error
    except OSError as error:
        raise OfflineError(f"cannot use {path}: {(error.strerror or str(error)).lower()}") from error
    except StoreDamaged as error:
        raise OfflineError(error.message.removeprefix("raftkv: ")) from error
