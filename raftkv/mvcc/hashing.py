"""Hashes of the history, equal on all members with the same revision and compacted revision.

`hash_as_etcd` is the hash of the HashKV RPC. Members compare `hash_history` with each other, which covers all records
and is much faster, because it does not decode them. It is the CRC-32C of the records of the revision table,
in order: the revision (8 bytes main, 4 bytes sub), the length of the record (4 bytes; all big-endian) and the record,
which is the encoded KeyValue or, for a deletion, `d` and the key. The hash does not depend on the position of records
on disk, on flushes, or on the progress of a compaction.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import reduce
from heapq import merge
from itertools import chain, takewhile
from typing import NamedTuple

import google_crc32c

from raftkv import errors
from raftkv.mvcc.backend import RECORD, REVISIONS, Tables
from raftkv.mvcc.encoding import KV, KV_KEY, kv_key
from raftkv.mvcc.records import DELETED, REVISION, stored_bump, stored_compaction, stored_revision
from raftkv.mvcc.store import Store
from raftkv.wire import bytes_field


def etcd_history(tables: Tables) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over the keys and values that etcd's bucket `key` would have for this store."""
    return _etcd_items(merge(tables.scan(REVISIONS), _bump_records(tables)))


def _bump_records(tables: Tables) -> list[tuple[bytes, bytes]]:
    """Return the record of an empty KeyValue, if a restore has raised the revision.

    `etcdutl snapshot restore --bump-revision` writes one at the new revision. etcd treats it as the current version of
    the empty key, so it outlives compactions until the next bump. Here it is not in the revision table, where reads and
    watches would have to skip it. It is never above the compacted revision.
    """
    revision = stored_bump(tables)
    return [(REVISION.pack(revision, 0), bytes_field(KV, b""))] if revision else []


def _etcd_items(records: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """Convert records of the revision table to keys and values of etcd's bucket `key`."""
    for revision, record in records:
        # The sub revision has 4 bytes here and 8 in etcd.
        key = revision[:8] + b"_\0\0\0\0" + revision[8:]
        if record[0] == DELETED[0]:
            yield key + b"t", bytes_field(KV_KEY, record[len(DELETED) :])
        else:
            # Skip the tag and the length.
            start = 2
            while record[start - 1] > 127:
                start += 1
            yield key, record[start:]


class EtcdHash(NamedTuple):
    """A HashKV response."""

    crc: int
    revision: int
    compacted_revision: int


def hash_as_etcd(tables: Tables, revision: int = 0) -> EtcdHash:
    """Hash the history up to a revision (0: the newest, negative: none) as etcd 3.4 to 3.7 do for HashKV. Blocks.

    This is the CRC-32C of the bucket's name and its keys and values. Of the versions up to the compacted revision, it
    includes only those that are still current at `revision`, or all if no key exists then. It never includes a deletion
    at the compacted revision.

    Raises:
        Compacted: the revision has been compacted.
    """
    compacted = stored_compaction(tables)
    if 0 < revision < compacted:
        raise errors.Compacted
    last = revision or stored_revision(tables)
    records: Iterator[tuple[bytes, bytes]] = iter(())
    if last >= 0:
        end = REVISION.pack(last + 1, 0)
        after = tables.revisions(REVISION.pack(max(compacted, 0) + 1, 0))
        records = takewhile(lambda record: record[0] < end, after)
        if compacted > 0:
            records = chain(_compacted_versions(tables, compacted, last), records)
    keys_and_values = chain.from_iterable(_etcd_items(records))
    return EtcdHash(reduce(google_crc32c.extend, keys_and_values, google_crc32c.value(b"key")), last, compacted)


def _compacted_versions(tables: Tables, compacted: int, last: int) -> Iterator[tuple[bytes, bytes]]:
    """Return the versions up to the compacted revision that etcd's hash at revision `last` includes."""
    first, after, end = (REVISION.pack(main, 0) for main in (compacted, compacted + 1, last + 1))
    changed_then: set[bytes] = set()
    exists: dict[bytes, bool] = {}
    """Whether a key exists at `last`, for each key that has changed since the compacted revision."""
    for packed, record in takewhile(lambda record: record[0] < end, tables.revisions(first)):
        if packed < after:
            changed_then.add(record_key(record))
        else:
            exists[record_key(record)] = not record.startswith(DELETED)

    def kept() -> Iterator[tuple[bytes, bytes, bytes]]:
        for packed, record in takewhile(lambda record: record[0] < after, tables.revisions(b"")):
            key = record_key(record)
            # Unlike etcd, this store keeps the version that a change at the compacted revision replaced.
            if not record.startswith(DELETED) and (packed >= first or key not in changed_then):
                yield key, packed, record

    bump = _bump_records(tables)
    everything = not bump and not any(exists.values()) and all(key in exists for key, _, _ in kept())
    return merge(((packed, record) for key, packed, record in kept() if everything or key not in exists), bump)


def record_key(record: bytes) -> bytes:
    """Return the key that a record of the revision table changes."""
    return record[len(DELETED) :] if record.startswith(DELETED) else kv_key(record)


class HistoryHash(NamedTuple):
    """A prepared hash of the history from the compacted revision up to `revision`."""

    revision: int
    compacted_revision: int
    compute: Callable[[], int]
    """Blocks: call it once, in a thread. The store may change in the meantime."""


def hash_history(store: Store, revision: int = 0) -> HistoryHash:
    """Prepare the hash of the history up to a revision (0: the newest).

    No compaction may be in progress, because the records that it has yet to remove would be included.

    Raises:
        Compacted: the revision has been compacted.
        FutureRev: the revision is in the future.
    """
    store.check_revision(revision)
    assert not store.compacting, "a compaction is in progress"
    last = revision if revision > 0 else store.revision
    runs = store.backend.history()
    if last < store.revision:
        runs = _up_to(runs, last)
    return HistoryHash(last, store.compacted_revision, lambda: reduce(google_crc32c.extend, runs, 0))


def _up_to(runs: Iterator[bytes], last: int) -> Iterator[bytes]:
    for run in runs:
        offset = 0
        while offset < len(run):
            key, length = RECORD.unpack_from(run, offset)
            if int.from_bytes(key[:8], "big") > last:
                yield run[:offset]
                return
            offset += RECORD.size + length
        yield run
