"""Maintenance without a running member: defragmenting its store, and hashing a store or a snapshot."""

import contextlib
import os
import shutil
from collections.abc import Iterator

import lmdb

from raftkv import system
from raftkv.backup.conversion import convert
from raftkv.backup.etcd_file import EtcdFile
from raftkv.backup.memory import MemoryBackend
from raftkv.backup.snapshot_file import OfflineError, has_digest
from raftkv.config import StartError
from raftkv.member.data_dir import DataDir
from raftkv.member.first_start import check_store_exists
from raftkv.mvcc import Backend, EtcdHash, LmdbBackend, Store, hash_as_etcd
from raftkv.replica.snapshot_files import SENDING
from raftkv.status import StatusError


def defragment(path: str) -> tuple[int, int]:
    """Replace the store in a data directory with a compact copy. Return its size before and after (bytes).

    After a crash at any moment there is one of two files with the same contents.

    Raises:
        OfflineError: the directory is in use or holds no member, or the copy fails.
    """
    with _stopped_member(path) as (data_dir, backend):
        before = backend.size_bytes
        scratch = os.path.join(data_dir.path, SENDING)
        try:
            copied = backend.copy_compacted(scratch)
            try:
                _keep_owner(data_dir.store, copied.path())
            except OSError:
                backend.discard_copy(copied)
                raise
            backend.switch_to(copied, data_dir.store)()
        finally:
            shutil.rmtree(scratch, ignore_errors=True)
        return before, backend.size_bytes


def _keep_owner(store: str, copy: str) -> None:
    """Give the copy the owner and mode of the original. After a run as root, the member could not open it otherwise."""
    system.copy_owner(os.path.join(store, "data.mdb"), os.path.join(copy, "data.mdb"))


def hash_offline(path: str, revision: int = 0) -> EtcdHash:
    """Return what HashKV would for a file in etcd's format, or for the data directory of a stopped member.

    `revision` is the last one to hash; 0: the newest.

    Raises:
        OfflineError: the data cannot be read, or the revision is compacted or in the future.
    """
    if os.path.isdir(path):
        with _stopped_member(path) as (_, backend):
            return _hash(backend, revision)
    memory = MemoryBackend()
    with EtcdFile(path, skip_hash_check=not has_digest(path)) as file:
        convert(file, memory)
    return _hash(memory, revision)


def _hash(backend: Backend, revision: int) -> EtcdHash:
    store = Store(backend)
    # The hash is defined for a store whose compaction is complete. These changes are never flushed.
    while store.compaction_step():
        pass
    try:
        store.check_revision(revision)
    except StatusError as error:
        raise OfflineError(error.message) from error
    return hash_as_etcd(backend, revision)


@contextlib.contextmanager
def _stopped_member(path: str) -> Iterator[tuple[DataDir, LmdbBackend]]:
    """Lock a data directory and open its store. Errors, also those of the block, are raised as OfflineError."""
    data_dir = DataDir(path)
    try:
        if os.path.isdir(os.path.join(data_dir.path, "snap")):
            raise OfflineError(f"{path} holds etcd's data: use etcd's own etcdutl, or import it (docs/backup.md)")
        if not path or not data_dir.has_log():
            raise OfflineError(f"{path!r} is not a data directory of raftkv: give the --data-dir of a stopped member")
        data_dir.lock()
        with contextlib.closing(data_dir):
            check_store_exists(data_dir)
            with contextlib.closing(LmdbBackend(data_dir.store)) as backend:
                yield data_dir, backend
    except StartError as error:
        raise OfflineError(str(error)) from error
    except OSError as error:
        raise OfflineError(f"cannot use {path}: {(error.strerror or str(error)).lower()}") from error
    except lmdb.Error as error:
        raise OfflineError(f"cannot use {data_dir.store}: {error}") from error
