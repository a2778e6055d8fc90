"""How the keyspace is stored in the backend: one record for each version of a key, and the revisions of the store."""

import struct
from typing import Final

from raftkv.mvcc import encoding as enc
from raftkv.mvcc.backend import META, REVISIONS, Backend, Tables
from raftkv.pb import kv_pb2

REVISION: Final = struct.Struct(">QI")
NUMBER = struct.Struct(">Q")
CURRENT = b"revision"
COMPACTED = b"compacted"
_BUMPED = b"bumped"
DELETED: Final = b"d"
"""First byte of a tombstone's record. The record of a put is its encoded KeyValue, which starts with another byte."""


# Bulk load: filling an empty backend with the history of another store, before a `Keyspace` is opened on it.


def load_version(backend: Backend, main: int, sub: int, kv: kv_pb2.KeyValue) -> None:
    """Store a version of a key. Versions and tombstones must be loaded in order of revision."""
    encoded_kv = enc.encode_kv(kv.key, kv.create_revision, kv.mod_revision, kv.version, kv.value, kv.lease)
    backend.put(REVISIONS, REVISION.pack(main, sub), encoded_kv)


def load_tombstone(backend: Backend, main: int, sub: int, key: bytes) -> None:
    """Store the deletion of a key."""
    backend.put(REVISIONS, REVISION.pack(main, sub), DELETED + key)


def load_revision(backend: Backend, revision: int, compacted_revision: int) -> None:
    """Store the current revision and the compacted revision (-1: never compacted)."""
    backend.put(META, CURRENT, NUMBER.pack(revision))
    if compacted_revision >= 0:
        backend.put(META, COMPACTED, NUMBER.pack(compacted_revision))


def load_bump(backend: Backend, revision: int) -> None:
    """Store the revision to which a restore has raised the store, in place of any earlier one."""
    backend.put(META, _BUMPED, NUMBER.pack(revision))


def stored_bump(tables: Tables) -> int:
    """Return the revision to which a restore last raised the store in these tables; 0: none did."""
    bumped = tables.get(META, _BUMPED)
    return 0 if bumped is None else NUMBER.unpack(bumped)[0]


def stored_revision(tables: Tables) -> int:
    """Return the current revision of the store in these tables."""
    revision = tables.get(META, CURRENT)
    return 1 if revision is None else NUMBER.unpack(revision)[0]


def stored_compaction(tables: Tables) -> int:
    """Return the compacted revision of the store in these tables; -1: never compacted."""
    compacted = tables.get(META, COMPACTED)
    return -1 if compacted is None else NUMBER.unpack(compacted)[0]
