"""The manifest: the root of a store, which is replaced as a whole by each flush.

    file   `raftkvdb` · version u32 · CRC-32C of everything else u32 · `raftkvpb.Manifest`   (little endian)

It names the segments and holds the checksums of their indexes, so no file can be lost or exchanged unnoticed.
"""

import struct
from collections.abc import Mapping

import google_crc32c
from google.protobuf.message import DecodeError

from raftkv.pb import storage_pb2
from raftkv.store import cluster_version
from raftkv.store.engine.files import StoreDamaged
from raftkv.store.engine.view import META, Tables
from raftkv.system.disk import Disk

FORMAT_VERSION = 1
_MAGIC = b"raftkvdb"
_HEAD = struct.Struct("<8sI")
_CHECKSUM = struct.Struct("<I")


class UnsupportedFormat(Exception):
    """The store was written by another version of raftkv."""


def encode_manifest(manifest: storage_pb2.Manifest) -> bytes:
    """Return the contents of the file."""
    head, body = _HEAD.pack(_MAGIC, FORMAT_VERSION), manifest.SerializeToString()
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
            f"{path} has format version {version}, but this version of raftkv reads only {FORMAT_VERSION}. Use the "
            "version that wrote it, or move the data with its `raftctl snapshot save` and `raftctl snapshot restore`"
        )
    try:
        manifest = storage_pb2.Manifest.FromString(body)
    except DecodeError as error:
        raise StoreDamaged(path, "is malformed") from error
    if any(len(table.keys) != len(table.values) for table in manifest.tables):
        raise StoreDamaged(path, "is malformed")
    if problem := cluster_version.too_new(path, _cluster_version(manifest)):
        raise UnsupportedFormat(problem)
    return manifest


def _cluster_version(manifest: storage_pb2.Manifest) -> int:
    for table in manifest.tables:
        if table.name == META:
            return cluster_version.decode(
                dict(zip(table.keys, table.values, strict=True)).get(cluster_version.META_KEY)
            )
    return cluster_version.BASE_VERSION


def _checksum(head: bytes, body: bytes) -> bytes:
    return _CHECKSUM.pack(google_crc32c.extend(google_crc32c.value(head), body))


def encode_table(name: bytes, items: Mapping[bytes, bytes]) -> storage_pb2.Table:
    """Return a table as a part of a manifest."""
    return storage_pb2.Table(name=name, keys=items, values=items.values())


def tables_of(manifest: storage_pb2.Manifest) -> dict[bytes, dict[bytes, bytes]]:
    """Return the tables of a manifest, by name."""
    return {table.name: dict(zip(table.keys[:], table.values[:], strict=True)) for table in manifest.tables}


def read_tables(disk: Disk, path: str) -> Tables:
    """Read the tables of the manifest at `path`, without opening its store.

    Raises:
        OSError: the file cannot be read.
        StoreDamaged: it fails its checksum.
        UnsupportedFormat: it has another version.
    """
    return Tables(tables_of(decode_manifest(path, disk.read(path))))
