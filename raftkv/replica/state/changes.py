"""The replicated state as other members and archives need it: its hash, and the changes of each entry."""

import hashlib
import struct
from collections.abc import Iterator
from typing import NamedTuple

from raftkv.replica.state.membership import replicated_meta
from raftkv.store.engine import AUTH, LEASES, META, Journal, Tables, View
from raftkv.store.mvcc.records import stored_revision

HASH_VERSION = 1
"""Version of the algorithm of `hash_state`. Only hashes of the same version can be compared."""
_LENGTHS = struct.Struct(">III")


class EntryChanges(NamedTuple):
    """The effects of one entry. They stay valid, and a thread may read them."""

    applied_index: int
    term: int
    revision: int
    """The revision after the entry. One entry may hold many revisions."""
    journal: Journal
    """The entry's writes: versions and deletions of keys, and changes of leases, users, members, alarms and other
    metadata. The index, term and revision are not included. Some metadata is local to a member, so compare it only
    after `replicated_meta`. A write that changes only local parts appears in that member's journal alone."""
    hashed: bool = False
    """Whether the entry holds a `state_check`, so that the members hash the state after it."""


class StateHash(NamedTuple):
    """A hash of all replicated state. It is equal on all members that have applied the same entries."""

    applied_index: int
    version: int
    digest: bytes


def hash_state(view: View, applied_index: int, tables: Tables | None = None) -> StateHash:
    """Hash a view that was taken between two entries. Blocks, but reads no value: their checksums stand for them.

    With `tables`, hash the earlier state that they belong to. It must have the same compacted revision.
    """
    tables = tables or view
    running = hashlib.sha256(view.digest(stored_revision(tables) + 1))
    for table, key, value in _replicated_items(tables):
        running.update(b"".join((_LENGTHS.pack(len(table), len(key), len(value)), table, key, value)))
    return StateHash(applied_index, HASH_VERSION, running.digest())


def _replicated_items(tables: Tables) -> Iterator[tuple[bytes, bytes, bytes]]:
    for key, value in tables.scan(META):
        yield META, key, replicated_meta(key, value)
    for table in (LEASES, AUTH):
        for key, value in tables.scan(table):
            yield table, key, value
