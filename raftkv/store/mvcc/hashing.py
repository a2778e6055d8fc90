"""Hashes of the history, equal on all members with the same revision and compacted revision.

`hash_as_etcd` is the hash of the HashKV RPC, and reads every value. Members compare `hash_history` with each other,
which reads none, because it hashes their checksums. Neither depends on flushes or on the layout of the files. Both need
a view in which no compaction is in progress, because the records that it has yet to remove would be included.
"""

from collections.abc import Iterator, Sized
from heapq import merge
from itertools import chain
from typing import NamedTuple

from raftkv import errors
from raftkv.protocol.checksum import crc32c
from raftkv.protocol.wire import bytes_field
from raftkv.store.engine import Record, View
from raftkv.store.engine.view import Batch
from raftkv.store.mvcc.encoding import KV
from raftkv.store.mvcc.etcd_records import KeptByEtcd, etcd_checksum
from raftkv.store.mvcc.gaps import stored_gaps
from raftkv.store.mvcc.keyspace import KEPT_PREVIOUS_CHANGES
from raftkv.store.mvcc.records import stored_bump, stored_compaction, stored_revision

_EMPTY_KV = bytes_field(KV, b"")


def etcd_history(view: View) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over the keys and values that etcd's bucket `key` would have for this store. Blocks.

    Raises:
        StoreDamaged: a value cannot be read, or fails its checksum.
    """
    return _kept_by_etcd(view).items(merge(view.records(), _bump(view), _open_gap(view)))


def etcd_history_sizes(view: View) -> Iterator[tuple[bytes, Sized]]:
    """Iterate like `etcd_history` without reading the disk: each value is a placeholder of the right length."""
    empty = [(main, sub, key, len(value)) for main, sub, key, value in (*_bump(view), *_open_gap(view))]
    return _kept_by_etcd(view).placeholders(merge(view.sizes(), empty))


def _kept_by_etcd(view: View) -> KeptByEtcd:
    compacted = stored_compaction(view)
    last_sub: dict[bytes, int] = {}
    for count, (_, sub, key, size) in enumerate(view.sizes(compacted, compacted + 1)):
        # A large revision keeps no earlier versions, so its deletions, which may be millions, need no memory.
        if count < KEPT_PREVIOUS_CHANGES or size or key in last_sub:
            last_sub[key] = sub
    return KeptByEtcd(compacted, last_sub)


def _bump(view: View) -> list[Record]:
    """Return the record of an empty KeyValue, if a restore has raised the revision and compacted the history.

    `etcdutl snapshot restore --bump-revision` writes one at the new revision. etcd treats it as the current version of
    the empty key, so it outlives compactions until the next bump. Here it is not in the history, where reads and
    watches would have to skip it. It is never above the compacted revision.
    """
    revision = stored_bump(view)
    return [(revision, 0, b"", _EMPTY_KV)] if revision else []


def _open_gap(view: View) -> list[Record]:
    """Return the record of an empty KeyValue at the current revision, if no write has followed the last gap.

    etcd takes its revision from its last record or its compaction, so it would otherwise go back to before the gap.
    """
    revision = stored_revision(view)
    is_open = revision > stored_compaction(view) and any(revision == gap.after for gap in stored_gaps(view))
    return [(revision, 0, b"", _EMPTY_KV)] if is_open else []


class EtcdHash(NamedTuple):
    """A HashKV response."""

    crc: int
    revision: int
    compacted_revision: int


def hash_as_etcd(view: View, revision: int = 0) -> EtcdHash:
    """Hash the history up to a revision (0: the newest, negative: none) as etcd 3.4 to 3.7 do for HashKV. Blocks.

    This is the CRC-32C of the bucket's name and its keys and values. Of the versions up to the compacted revision, it
    includes only those that are still current at `revision`, or all if no key exists then. It never includes a deletion
    at the compacted revision.

    Raises:
        Compacted: the revision has been compacted.
        StoreDamaged: a value cannot be read, or fails its checksum.
    """
    compacted = stored_compaction(view)
    if 0 < revision < compacted:
        raise errors.Compacted
    last = revision or stored_revision(view)
    crc = crc32c(b"key")
    if last >= 0:
        older = _compacted_versions(view, compacted, last) if compacted > 0 else ()
        for batch in chain(older, view.batches(compacted + 1, last + 1)):
            crc = etcd_checksum(batch, crc)
    return EtcdHash(crc, last, compacted)


def _compacted_versions(view: View, compacted: int, last: int) -> Iterator[Batch]:
    """Yield the versions up to the compacted revision that etcd's hash at revision `last` includes."""
    kept = _kept_by_etcd(view)
    exists = {key: size > 0 for _, _, key, size in view.sizes(compacted + 1, last + 1)}
    """Whether a key exists at `last`, for each key that has changed since the compacted revision."""
    current_then = (key for main, sub, key, size in view.sizes(0, compacted + 1) if size and kept.has(main, sub, key))
    bump = stored_bump(view)
    if not bump and not any(exists.values()) and all(key in exists for key in current_then):
        exists.clear()
    bumps = [([main], [sub], [key], [value]) for main, sub, key, value in _bump(view)]
    for batch in chain(view.batches(0, bump), bumps, view.batches(bump, compacted + 1)):
        yield kept.versions(batch, exists)


class HistoryHash(NamedTuple):
    """A hash of the history from the compacted revision up to `revision`, in 32 bits."""

    hash: int
    revision: int
    compacted_revision: int


def hash_history(view: View, revision: int = 0) -> HistoryHash:
    """Hash the history up to a revision (0 or less: the newest), which must not be in the future. Blocks.

    Raises:
        Compacted: the revision has been compacted.
    """
    compacted = stored_compaction(view)
    if 0 < revision < compacted:
        raise errors.Compacted
    last = revision if revision > 0 else stored_revision(view)
    return HistoryHash(int.from_bytes(view.digest(last + 1)[:4], "big"), last, compacted)
