"""Opens a store, and runs its writes and background work to the end."""

from pathlib import Path

from raftkv.pb import rpc_pb2
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.store import finish_write
from raftkv.system.disk import Disk


def open_backend(directory: str | Path, disk: Disk | None = None) -> Backend:
    """Open or create the store in a directory, as a member does when it starts."""
    backend = Backend(str(directory), disk)
    backend.tidy()
    return backend


def apply_put(store: Store, request: rpc_pb2.PutRequest) -> bytes:
    """Apply a Put now, and return the body of its response."""
    return finish_write(store.write_put(request))


def apply_delete(store: Store, request: rpc_pb2.DeleteRangeRequest) -> bytes:
    """Apply a DeleteRange now, and return the body of its response."""
    return finish_write(store.write_delete_range(request))


def flush(store: Store) -> None:
    store.flush()


def compact(store: Store, revision: int) -> None:
    store.compact(revision)
    while store.compaction_step():
        pass


def compress(backend: Backend) -> None:
    """Compress the index as a member does that is short of memory."""
    while steps := backend.history.next_compression():
        list(steps)


def reclaim(backend: Backend) -> None:
    """Flush, do all rewrites that are due, and commit them."""
    backend.flush()
    while (rewrite := backend.begin_rewrite()) is not None:
        rewrite.write()
        backend.end_rewrite(rewrite)
    backend.flush()
