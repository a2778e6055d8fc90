"""The manifest: the root of a store, which is replaced as a whole by each flush.

    file   `raftkvdb` · version u32 · CRC-32C of everything else u32 · `raftkvpb.Manifest`   (little endian)

It names the segments and its own `deltas`, and holds their checksums, so no file can be lost or exchanged unnoticed.
"""

import struct
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice

from google.protobuf.message import DecodeError

from raftkv.pb import storage_pb2
from raftkv.protocol import cluster_version
from raftkv.protocol.checksum import crc32c
from raftkv.store.engine.files import StoreDamaged
from raftkv.store.engine.view import META, Tables
from raftkv.system.disk import Disk

FORMAT_VERSION = 2
_STEP_ITEMS = 4096
"""Maximum number of changes in one `raftkvpb.Table`. A thread holds the interpreter lock while it converts them."""
_MAGIC = b"raftkvdb"
_HEAD = struct.Struct("<8sI")
_CHECKSUM = struct.Struct("<I")


class UnsupportedFormat(Exception):
    """The store was written by another version of raftkv."""


def encode_manifest(manifest: storage_pb2.Manifest, earlier: Sequence[bytes] = ()) -> bytes:
    """Return the contents of the file. It includes the changes of `earlier`, which are the contents of delta files."""
    # Protocol buffers concatenate the repeated fields of concatenated messages.
    head, body = _HEAD.pack(_MAGIC, FORMAT_VERSION), b"".join([*earlier, manifest.SerializeToString()])
    return head + _checksum(head, body) + body


def decode_manifest(path: str, data: bytes) -> storage_pb2.Manifest:
    """Decode the contents of the file at `path`.

    Raises:
        StoreDamaged: they fail their checksum, or are not a manifest.
        UnsupportedFormat: they are intact, but have another version, or a cluster version that is too high.
    """
    start = _HEAD.size + _CHECKSUM.size
    head, checksum, body = data[: _HEAD.size], data[_HEAD.size : start], data[start:]
    if not head.startswith(_MAGIC) or checksum != _checksum(head, body):
        raise StoreDamaged(path, "fails its checksum")
    if (version := _HEAD.unpack(head)[1]) != FORMAT_VERSION:
        raise UnsupportedFormat(
            f"{path} has format version {version}, but this version of raftkv reads only {FORMAT_VERSION}. Use "
            "the version that wrote it, or move the data with its `raftctl snapshot save` and `raftctl snapshot "
            "restore`"
        )
    try:
        manifest = storage_pb2.Manifest.FromString(body)
    except DecodeError as error:
        raise StoreDamaged(path, "is malformed") from error
    if not is_well_formed(manifest):
        raise StoreDamaged(path, "is malformed")
    version = cluster_version.decode(meta_of(manifest).get(META, cluster_version.META_KEY))
    if problem := cluster_version.too_new(path, version):
        raise UnsupportedFormat(problem)
    return manifest


def is_well_formed(manifest: storage_pb2.Manifest) -> bool:
    """Return whether each key in the tables of a manifest has a value."""
    return all(len(table.keys) == len(table.values) for table in manifest.tables)


def _checksum(head: bytes, body: bytes) -> bytes:
    return _CHECKSUM.pack(crc32c(body, crc32c(head)))


def encode_changes(name: bytes, changes: Mapping[bytes, bytes | None]) -> Iterator[storage_pb2.Table]:
    """Yield the changes of a table as parts of a manifest. None is the value of a deleted key."""
    items = iter(changes.items())
    while step := dict(islice(items, _STEP_ITEMS)):
        kept = {key: value for key, value in step.items() if value is not None}
        deleted = [key for key in step if key not in kept] if len(kept) < len(step) else []
        yield storage_pb2.Table(name=name, keys=kept, values=kept.values(), deleted=deleted)


def apply_changes(items: dict[bytes, bytes] | dict[bytes, bytes | None], changes: storage_pb2.Table) -> None:
    """Set and remove the keys of a table."""
    items.update(zip(changes.keys[:], changes.values[:], strict=True))
    for key in changes.deleted[:]:
        items.pop(key, None)


def tables_of(manifest: storage_pb2.Manifest) -> dict[bytes, dict[bytes, bytes]]:
    """Return the tables, by name. The manifest must include the changes of its deltas."""
    tables: dict[bytes, dict[bytes, bytes]] = {}
    for changes in manifest.tables:
        apply_changes(tables.setdefault(changes.name, {}), changes)
    return tables


def segments_of(manifest: storage_pb2.Manifest) -> list[storage_pb2.SegmentEntry]:
    """Return the segments in the order of their records. The manifest must include the changes of its deltas."""
    entries = {entry.serial: entry for entry in manifest.segments}
    return sorted((entry for entry in entries.values() if not entry.removed), key=lambda entry: entry.first)


def meta_of(manifest: storage_pb2.Manifest) -> Tables:
    """Return the table `META`, which needs no delta file. The other tables are left empty."""
    return Tables(tables_of(storage_pb2.Manifest(tables=[table for table in manifest.tables if table.name == META])))


def read_meta(disk: Disk, path: str) -> Tables:
    """Read the table `META` of the manifest at `path`, without opening its store. The other tables are left empty.

    Raises:
        OSError: the file cannot be read.
        StoreDamaged: it fails its checksum.
        UnsupportedFormat: it has another version.
    """
    return meta_of(decode_manifest(path, disk.read(path)))
