"""The storage engine: the history of all keys in immutable files, and a few tables (docs/design.md#the-store).

It does not know etcd's semantics or the event loop. Blocking work is returned to the caller, which runs it in a thread.

    segment       consecutive records: their columns in memory, their values on disk
    columns       one field of a segment's records, in little memory
    chains        successive versions of a key, which share most fields
    grouping      finds the chains of a new segment
    key_table     the fields that versions of a key share across segments
    compression   shrinks the columns of a long history
    extents       neighbouring values, which are read with one call
    history       all segments; appends, finds and reads records
    files         the directory and its open files
    segment_file  writes and loads a segment
    manifest      the root of a store, which names its segments and holds the tables
    deltas        the older part of the manifest, in files that a flush need not write again
    backend       flushes, rewrites and scrubs
    reclaim       chooses the segments to rewrite
    view          the store at one moment, for threads
    packing       a store as one stream of bytes, for other members and for backups
"""

from raftkv.store.engine.backend import Backend, Flush, Journal, Rewrite
from raftkv.store.engine.files import MANIFEST, RECEIVED, StoreDamaged
from raftkv.store.engine.history import RecordHistory
from raftkv.store.engine.manifest import UnsupportedFormat, read_meta
from raftkv.store.engine.packing import DamagedValue, Packer, Unpacker, unused_generation
from raftkv.store.engine.view import AUTH, LEASES, META, Record, Tables, View

__all__ = [
    "AUTH",
    "LEASES",
    "MANIFEST",
    "META",
    "RECEIVED",
    "Backend",
    "DamagedValue",
    "Flush",
    "Journal",
    "Packer",
    "Record",
    "RecordHistory",
    "Rewrite",
    "StoreDamaged",
    "Tables",
    "Unpacker",
    "UnsupportedFormat",
    "View",
    "read_meta",
    "unused_generation",
]
