"""Fuzz targets for the store: its manifest, a delta file, and a packed store from another member."""

import contextlib
import errno
import struct
from unittest.mock import patch

from raftkv.pb import rpc_pb2
from raftkv.protocol.checksum import crc32c
from raftkv.simulation.world.disk import FaultyDisk, FaultyFile
from raftkv.store.engine import LEASES, MANIFEST, Backend, Packer, StoreDamaged, Unpacker, UnsupportedFormat, deltas
from raftkv.store.engine.manifest import decode_manifest, encode_manifest
from raftkv.store.mvcc import Store
from tests.support.builders.store_steps import apply_delete, apply_put, compact, open_backend
from tests.unit.fuzz.bytestream import Choices
from tests.unit.fuzz.files import disk_of
from tests.unit.fuzz.target import Target

DIRECTORY = "store"
PATH = f"{DIRECTORY}/{MANIFEST}"


class SmallDisk(FaultyDisk):
    """A disk without room for the huge files that a damaged stream announces."""

    def create(self, path: str, size: int) -> FaultyFile:
        if size > 1 << 20:
            raise OSError(errno.ENOSPC, "No space left on device", path)
        return super().create(path, size)


@patch.object(deltas, "INLINE_BYTES", 40)
def example() -> tuple[dict[str, bytes], bytes, list[object]]:
    """Return the files, the stream and the records of a store with segments, deltas, deletions and dead records."""
    disk = FaultyDisk()
    store = Store(open_backend(DIRECTORY, disk))
    for number in range(3):
        for key in (b"a", b"b", b"key%d" % number):
            apply_put(store, rpc_pb2.PutRequest(key=key, value=b"value" * number))
        apply_delete(store, rpc_pb2.DeleteRangeRequest(key=b"b"))
        store.backend.put(LEASES, b"%d" % number, b"lease")
        store.backend.delete(LEASES, b"%d" % (number - 1))
        store.flush()
    compact(store, 7)
    store.flush()
    files = {f"{DIRECTORY}/{name}": disk.read(f"{DIRECTORY}/{name}") for name in disk.list(DIRECTORY)}
    return files, Packer(store.backend).read(1 << 20), [*store.backend.view().records()]


FILES, PACKED, RECORDS = example()
DELTA = min(path for path in FILES if path.endswith(".delta"))


def sealed(data: bytes) -> bytes:
    """Return a manifest with a valid checksum, because a wrong checksum would hide all other damage."""
    return data[:12] + struct.pack("<I", crc32c(data[:12] + data[16:])) + data[16:]


def read_all(backend: Backend, *, corrected: bool) -> None:
    """Read and send a store. Unless its checksum was corrected, it has the original records or reports damage."""
    with contextlib.suppress(StoreDamaged):
        records = list(backend.view().records())
        assert corrected or records == RECORDS
        sent = Packer(backend)
        assert len(sent.read(1 << 20)) == sent.size_bytes


def manifest(data: bytes) -> None:
    """A manifest is rejected with a documented error, or its store can be read."""
    choices = Choices(data)
    corrected = bool(choices.byte() & 1)
    content = sealed(choices.rest()) if corrected else choices.rest()
    try:
        backend = Backend(DIRECTORY, disk_of(FILES | {PATH: content}))
    except StoreDamaged, UnsupportedFormat:
        return
    assert corrected or content == FILES[PATH]
    read_all(backend, corrected=corrected)


def delta(data: bytes) -> None:
    """A delta file with a valid checksum is rejected with a documented error, or its store can be read and flushed."""
    root = decode_manifest(PATH, FILES[PATH])
    root.deltas[0].checksum = crc32c(data)
    try:
        backend = Backend(DIRECTORY, disk_of(FILES | {PATH: encode_manifest(root), DELTA: data}))
    except StoreDamaged:
        assert data != FILES[DELTA]
        return
    read_all(backend, corrected=True)
    backend.defragment_manifest()
    backend.flush()


def packed(data: bytes) -> None:
    """A stream in chunks of any size becomes a store, or is rejected with a documented error and leaves no files."""
    choices = Choices(data)
    corrected, step = bool(choices.byte() & 1), 1 + choices.byte()
    content = choices.rest()
    if corrected:
        end = 8 + int.from_bytes(content[:8], "little")
        content = content[:8] + sealed(content[8:end]) + content[end:]
    disk = SmallDisk()
    unpacker = Unpacker(disk, DIRECTORY, 2)
    try:
        for start in range(0, len(content), step):
            unpacker.write(content[start : start + step])
        backend = unpacker.finish()
    except OSError, ValueError, StoreDamaged, UnsupportedFormat:
        assert content != PACKED
        unpacker.discard()
        assert disk.list(DIRECTORY) == []
        return
    read_all(backend, corrected=corrected)


TARGETS = (
    Target("manifest", manifest, (b"\0" + FILES[PATH], b"\1" + FILES[PATH]), 1024),
    Target("delta", delta, (FILES[DELTA],), 1024),
    Target("packed", packed, (b"\0\x07" + PACKED, b"\1\xff" + PACKED), 4096),
)
