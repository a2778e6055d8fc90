"""Converting the history in an etcd snapshot to a raftkv store, and reading a snapshot without a server.

Revisions, versions, leases, users, roles and the compacted revision are preserved. Members and alarms are not, because
they belong to the cluster that was backed up.
"""

from raftkv.backup.snapshot.etcd_file import EtcdFile
from raftkv.backup.snapshot.snapshot_file import OfflineError, Progress, Summary, no_progress
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import StatusError
from raftkv.store.auth import import_auth
from raftkv.store.engine import Backend
from raftkv.store.lease import write_leases
from raftkv.store.mvcc import Importer, Store, write_bump, write_revision
from raftkv.store.mvcc.interval import Interval, contains, interval

ALL_KEYS: Interval = (b"", None)
FLUSH_BYTES = 24 << 20
_TELL_RECORDS = 1000


def convert(file: EtcdFile, backend: Backend, span: Interval = ALL_KEYS, progress: Progress = no_progress) -> None:
    """Write the contents of a snapshot to an empty store, durably.

    Args:
        file: the open snapshot.
        backend: the backend of the empty store.
        span: the range of keys to import.
        progress: called with the bytes processed so far, and their total.

    Raises:
        OfflineError: the file is damaged. The store is incomplete then.
        OSError: the store cannot be written, and is incomplete.
    """
    revision = max(file.compacted_revision, 1)
    importer, done = Importer(backend), 0
    for number, (main, sub, deleted, kv) in enumerate(file.records()):
        revision = max(revision, main)
        done += len(kv.key) + len(kv.value)
        if number % _TELL_RECORDS == 0:
            progress(min(done, file.size_bytes), file.size_bytes)
        if not kv.key and main <= file.compacted_revision:
            write_bump(backend, main)
        if not kv.key or not contains(span, kv.key):
            continue
        if deleted:
            importer.deletion(main, sub, kv.key)
        else:
            importer.version(main, sub, kv)
        if backend.pending_bytes >= FLUSH_BYTES:
            backend.flush()
    write_leases(backend, file.leases)
    if file.auth_enabled or file.users or file.roles:
        import_auth(backend, enabled=file.auth_enabled, revision=file.auth_revision, users=file.users, roles=file.roles)
    write_revision(backend, revision, file.compacted_revision)
    backend.flush()
    progress(file.size_bytes, file.size_bytes)


def range_of_file(file: EtcdFile, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
    """Answer a range request from a snapshot file. The response header contains only the revision.

    The file is read once, and only the keys in the requested range are kept in memory.

    Raises:
        OfflineError: the file is damaged, or the revision is compacted or in the future.
    """
    backend = Backend()
    convert(file, backend, interval(request.key, request.range_end))
    store = Store(backend)
    try:
        body = b"".join(store.range(request))
    except StatusError as error:
        raise OfflineError(error.message) from error
    response = rpc_pb2.RangeResponse.FromString(body)
    response.header.revision = store.revision
    return response


def examine(path: str, progress: Progress = no_progress, *, skip_hash_check: bool = False) -> Summary:
    """Verify a snapshot and return its summary; `progress` reports the verification.

    Raises:
        OfflineError: the snapshot cannot be read or is damaged.
    """
    with EtcdFile(path, skip_hash_check=skip_hash_check, progress=progress) as file:
        return file.summary()
