"""Converting the history in an etcd snapshot to a raftkv store.

Revisions, gaps, versions, leases, users, roles and the compacted revision are preserved. Members and alarms are not,
because they belong to the cluster that was backed up.
"""

from collections.abc import Iterable

from raftkv.backup.snapshot.etcd_file import EtcdFile, EtcdRecord
from raftkv.backup.snapshot.snapshot_file import Progress, Summary, no_progress
from raftkv.store.auth import import_auth
from raftkv.store.engine import META, Backend
from raftkv.store.lease import write_leases
from raftkv.store.mvcc import Store, write_bump, write_revision
from raftkv.store.mvcc.gaps import GAPS, encode_gaps
from raftkv.store.mvcc.importer import Importer
from raftkv.store.mvcc.interval import Interval

ALL_KEYS: Interval = (b"", None)
FLUSH_BYTES = 24 << 20


def convert(
    file: EtcdFile, backend: Backend, records: Iterable[EtcdRecord] | None = None, progress: Progress = no_progress
) -> Store:
    """Write the contents of a snapshot to an empty backend, durably, and return the store on it.

    Args:
        records: the changes to write instead of the file's.
        progress: called with the bytes processed so far, and their total.

    Raises:
        OfflineError: the file is damaged. The store is incomplete then.
        OSError: the store cannot be written, and is incomplete.
    """
    revision = max(file.compacted_revision, 1)
    importer = Importer(backend)
    for main, sub, deleted, kv in file.records(progress) if records is None else records:
        revision = max(revision, main)
        if not kv.key:
            if main <= file.compacted_revision:
                write_bump(backend, main)
        elif deleted:
            importer.deletion(main, sub, kv.key)
        else:
            importer.version(main, sub, kv)
        if backend.pending_bytes >= FLUSH_BYTES:
            backend.flush()
    write_leases(backend, file.leases)
    if file.auth_enabled or file.users or file.roles:
        import_auth(backend, enabled=file.auth_enabled, revision=file.auth_revision, users=file.users, roles=file.roles)
    if file.gaps:
        backend.put(META, GAPS, encode_gaps(file.gaps))
        revision = max(revision, file.gaps[-1].after)
    write_revision(backend, revision, file.compacted_revision)
    backend.flush()
    progress(file.size_bytes, file.size_bytes)
    return Store(backend, importer.index)


def examine(path: str, progress: Progress = no_progress, *, skip_hash_check: bool = False) -> Summary:
    """Verify a snapshot and return its summary; `progress` reports the verification.

    Raises:
        OfflineError: the snapshot cannot be read or is damaged.
    """
    with EtcdFile(path, skip_hash_check=skip_hash_check, progress=progress) as file:
        return file.summary()
