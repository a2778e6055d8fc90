"""Builds small files in the format of etcd's snapshots."""

import hashlib
import struct
from collections.abc import Iterable, Mapping
from pathlib import Path

from raftkv.backup.snapshot import bbolt
from raftkv.backup.snapshot.etcd_file import EtcdFile
from raftkv.backup.snapshot.keyspace import Keyspace
from raftkv.pb import kv_pb2
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse
from tests.support.builders.bbolt_writer import Builder, inline_bucket


def revision(main: int, sub: int, mark: bytes = b"") -> bytes:
    return struct.pack(">Q1sQ", main, b"_", sub) + mark


def varint(value: int) -> bytes:
    return bytes([value & 127 | 128, value >> 7]) if value > 127 else bytes([value])


def database(extra: list[tuple[bytes, bytes]] | None = None) -> bytes:
    """Return a file like those of etcd, with 60 keys. A third of them are updated, and a quarter are deleted."""
    keys: dict[bytes, tuple[int, int]] = {}
    items: list[tuple[bytes, bytes]] = []
    for main in range(2, 122):
        key = b"key%02d" % ((main * 7) % 60)
        if main % 4 == 0 and key in keys:
            items.append((revision(main, 0, b"t"), kv_pb2.KeyValue(key=key).SerializeToString()))
            del keys[key]
            continue
        create, version = keys.get(key, (main, 0))
        keys[key] = create, version + 1
        kv = kv_pb2.KeyValue(key=key, create_revision=create, mod_revision=main, version=version + 1, value=b"v" * main)
        kv.lease = 7 if main % 5 == 0 else 0
        items.append((revision(main, main % 2), kv.SerializeToString()))
    builder = Builder()
    meta = inline_bucket([(b"finishedCompactRev", revision(3, 0)), (b"scheduledCompactRev", revision(5, 0))])
    lease = inline_bucket([(struct.pack(">q", 7), b"\x08\x07\x10" + varint(500) + b"\x18\x05")])
    elements = [(1, b"key", builder.bucket(items + (extra or []))), (1, b"lease", lease), (1, b"meta", meta)]
    return builder.file(builder.leaf(elements))


def signed(data: bytes) -> bytes:
    return data + hashlib.sha256(data).digest()


def write_buckets(path: Path, buckets: Mapping[bytes, Iterable[tuple[bytes, bytes]]]) -> None:
    """Write a bbolt file with raftkv's own writer."""
    listed = [(name, list(items)) for name, items in buckets.items()]
    with path.open("wb") as file:
        file.writelines(bbolt.encode(listed, bbolt.measure(listed)))


def range_of_file(file: EtcdFile, request: RangeRequest) -> RangeResponse:
    """Return the whole response to a request, with its values."""
    keys = Keyspace(file, request.key, request.range_end)
    stubs = keys.range(request)
    kvs = [kv for page in keys.pages(stubs.kvs) for kv in page.kvs]
    return RangeResponse(header=stubs.header, kvs=kvs, more=stubs.more, count=stubs.count)
