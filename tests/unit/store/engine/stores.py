"""Small stores on a simulated disk, and everything that they hold."""

from raftkv.pb import rpc_pb2 as pb
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.store.engine import AUTH, LEASES, META, Backend, Packer, Record, Unpacker
from raftkv.store.mvcc import Store
from tests.support.builders.store_steps import apply_delete, apply_put, compact, open_backend

DIRECTORY = "store"
type State = tuple[list[Record], list[tuple[bytes, bytes]]]


def open_store(disk: FaultyDisk) -> Store:
    return Store(open_backend(DIRECTORY, disk))


def new_store(disk: FaultyDisk) -> Store:
    """Return an empty store that has been flushed, like that of a new member."""
    store = open_store(disk)
    store.flush()
    return store


def put(store: Store, keys: bytes, size: int = 4) -> None:
    """Put each of these bytes as a key. The values depend on the revision."""
    for key in keys:
        apply_put(store, pb.PutRequest(key=bytes([key]), value=(b"v%03d" % store.revision * size)[:size]))


def small_store(disk: FaultyDisk, size: int = 4) -> Store:
    """Return a store with three segments, a table and a deletion. The first two segments have dead records."""
    store = new_store(disk)
    put(store, b"abc", size)
    store.flush()
    put(store, b"ad", size)
    apply_delete(store, pb.DeleteRangeRequest(key=b"b"))
    store.flush()
    put(store, b"ef", size)
    store.backend.put(LEASES, b"lease", b"record")
    compact(store, store.revision)
    store.flush()
    return store


def defragment(backend: Backend) -> None:
    """Rewrite each segment that has a dead record, and commit the result."""
    while (rewrite := backend.begin_defragment()) is not None:
        try:
            rewrite.write()
        finally:
            backend.end_rewrite(rewrite)
    backend.flush()


def state(store: Store) -> State:
    view = store.view()
    return list(view.records()), [*view.scan(META), *view.scan(LEASES), *view.scan(AUTH)]


def packed(backend: Backend) -> bytes:
    stream = Packer(backend)
    data = stream.read(stream.size_bytes + 1)
    assert len(data) == stream.size_bytes
    return data


def unpack(unpacker: Unpacker, data: bytes, chunk_bytes: int = 300) -> Backend:
    for start in range(0, len(data), chunk_bytes):
        unpacker.write(data[start : start + chunk_bytes])
    return unpacker.finish()


def files(disk: FaultyDisk) -> dict[str, bytes]:
    """Return the contents of the directory, by path."""
    return {path: disk.read(path) for path in (f"{DIRECTORY}/{name}" for name in disk.list(DIRECTORY))}


def unused_files(disk: FaultyDisk, backend: Backend) -> set[str]:
    used = {segment.file.path for segment in backend.history.segments if segment.file is not None}
    used |= {backend.files.delta_path(part.serial) for part in backend.deltas.parts}
    return set(files(disk)) - used - {f"{DIRECTORY}/manifest"}
