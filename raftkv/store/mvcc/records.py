"""The revisions of a store, as they are kept in its metadata."""

import struct

from raftkv.store.engine import META, Backend, Tables

NUMBER = struct.Struct(">Q")
CURRENT = b"revision"
COMPACTED = b"compacted"
_BUMPED = b"bumped"

REVISION_LIMIT = 10**14
"""First revision with 15 digits. Lua's cjson keeps 14, and a watch from a rounded revision silently misses changes."""


def write_revision(backend: Backend, revision: int, compacted_revision: int) -> None:
    """Store the current revision and the compacted revision (-1: never compacted)."""
    backend.put(META, CURRENT, NUMBER.pack(revision))
    if compacted_revision >= 0:
        backend.put(META, COMPACTED, NUMBER.pack(compacted_revision))


def write_bump(backend: Backend, revision: int) -> None:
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
