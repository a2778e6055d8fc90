"""The backend in LMDB, with an overlay of pending changes in memory.

Changes are visible immediately. `begin_flush` freezes them between two applied entries, a thread writes them in one
synced LMDB transaction, and `end_flush` drops them from memory. A crash leaves the state of an earlier flush, in which
keys, members and applied index belong together. So LMDB may lag behind the log, but never runs ahead of it.

Revisions are appended in order and removed by compaction, so they are stored in blocks of many records. LMDB's binding
releases the interpreter lock for each put, and a busy event loop returns it only after a whole switch interval.
"""

import errno
import os
import shutil
import tempfile
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing
from functools import partial
from itertools import chain, pairwise
from typing import Any

import lmdb

from raftkv.mvcc.backend import RECORD, REVISIONS, TABLES, Flush
from raftkv.mvcc.lmdb_file import check_length
from raftkv.observe.failpoints import failpoint, inject
from raftkv.wal.disk import fsync

_FILE = "data.mdb"
MAP_BYTES = 64 << 30
BLOCK_BYTES = 64 << 10
CACHED_BLOCKS = 64
"""Number of recently used blocks kept decoded, about 6 MB."""
_NO_SPACE = os.strerror(errno.ENOSPC)
"""End of LMDB's error message for a full disk, for which its binding has no exception class."""
_AFTER_ALL = b"\xff" * 13

Overlay = dict[bytes, dict[bytes, bytes | None]]
"""New values by table and key; None for a deletion."""

OPEN_HOOKS: list[Callable[[str, lmdb.Environment], None]] = []
"""Called with each opened environment, so that a simulation can close those of crashed processes."""


def _empty() -> Overlay:
    return {table: {} for table in TABLES}


class LmdbView:
    """One read transaction over all tables."""

    def __init__(
        self, txn: lmdb.Transaction, tables: Mapping[bytes, Any], blocks: dict[bytes, dict[bytes, bytes]]
    ) -> None:
        """`blocks` holds up to `CACHED_BLOCKS` decoded blocks of revisions."""
        self._txn = txn
        self._tables = tables
        self._blocks = blocks

    def get(self, table: bytes, key: bytes) -> bytes | None:
        assert table != REVISIONS, "revisions are stored in blocks"
        value = self._txn.get(key, db=self._tables[table])
        return None if value is None else bytes(value)

    def scan(self, table: bytes) -> Iterator[tuple[bytes, bytes]]:
        with self._txn.cursor(db=self._tables[table]) as cursor:
            for key, value in _copies(cursor):
                if table == REVISIONS:
                    yield from _records(value)
                else:
                    yield key, value

    def revisions(self, first: bytes) -> Iterator[tuple[bytes, bytes]]:
        with self._txn.cursor(db=self._tables[REVISIONS]) as cursor:
            more = _seek(cursor, first) or cursor.first()
            while more:
                for key, value in _decoded(cursor, self._blocks).items():
                    if key >= first:
                        yield key, value
                more = cursor.next()

    def close(self) -> None:
        self._txn.abort()


class LmdbBackend:
    """Tables in an LMDB environment, which a process may open only once.

    Invariants:
    1. The current value of a key is in `_live`, otherwise in `_frozen`, otherwise in LMDB.
    2. `_frozen` is empty unless a flush is in progress.
    3. `_blocks` caches records of LMDB, some of which the overlays may hide.
    4. `_live_order` and `_frozen_order` hold the revisions put in `_live` and `_frozen`, in ascending order.
    """

    def __init__(self, path: str, *, map_bytes: int = MAP_BYTES) -> None:
        """Open or create the environment in directory `path`.

        Raises:
            lmdb.Error: it cannot be opened, is truncated, or is not an LMDB environment.
        """
        os.makedirs(path, mode=0o700, exist_ok=True)
        self._map_bytes = map_bytes
        self._env = self._open(path)
        self._tables = {table: self._env.open_db(table) for table in TABLES}
        self._live = _empty()
        self._live_order: list[bytes] = []
        self._frozen = _empty()
        self._frozen_order: list[bytes] = []
        self._pending_bytes = 0
        self._blocks: dict[bytes, dict[bytes, bytes]] = {}
        self._written_bytes = (self.size_bytes, self.size_in_use_bytes)

    def _open(self, path: str) -> lmdb.Environment:
        check_length(os.path.join(path, _FILE))
        # The map uses address space, not memory or disk. Readahead does not help random reads.
        environment = lmdb.open(path, map_size=self._map_bytes, max_dbs=len(TABLES), readahead=False, mode=0o600)
        for hook in OPEN_HOOKS:
            hook(path, environment)
        return environment

    @property
    def pending_bytes(self) -> int:
        return self._pending_bytes

    @property
    def size_bytes(self) -> int:
        return (int(self._env.info()["last_pgno"]) + 1) * int(self._env.stat()["psize"])

    @property
    def size_in_use_bytes(self) -> int:
        pages = 0
        with self._env.begin() as txn:
            for table in self._tables.values():
                stat = txn.stat(table)
                pages += stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]
        return pages * int(self._env.stat()["psize"])

    @property
    def quota_bytes(self) -> int:
        size, in_use = self._written_bytes
        return max(size, in_use + self._pending_bytes)

    def put(self, table: bytes, key: bytes, value: bytes) -> None:
        self._live[table][key] = value
        if table == REVISIONS:
            self._live_order.append(key)
        self._pending_bytes += len(key) + len(value)

    def put_revisions(self, records: Mapping[bytes, bytes]) -> None:
        self._live[REVISIONS].update(records)
        self._live_order += records
        self._pending_bytes += sum(map(len, records)) + sum(map(len, records.values()))

    def delete(self, table: bytes, key: bytes) -> None:
        self._live[table][key] = None
        self._pending_bytes += len(key)

    def get(self, table: bytes, key: bytes) -> bytes | None:
        for overlay in (self._live, self._frozen):
            changes = overlay[table]
            if key in changes:
                return changes[key]
        with self._env.begin(db=self._tables[table]) as txn:
            if table != REVISIONS:
                value: bytes | None = txn.get(key)
                return value
            with txn.cursor() as cursor:
                return _decoded(cursor, self._blocks).get(key) if _seek(cursor, key) else None

    def scan(self, table: bytes) -> Iterator[tuple[bytes, bytes]]:
        with closing(self.view()) as view:
            yield from view.scan(table)
        # Mapping the file again releases the pages that were read.
        self._env.set_mapsize(self._map_bytes)

    def revisions(self, first: bytes) -> Iterator[tuple[bytes, bytes]]:
        frozen, live = self._frozen[REVISIONS], self._live[REVISIONS]
        # Between the write and the end of a flush, its records are in LMDB as well as in the overlay. Read them from
        # the overlay.
        pending = self._frozen_order or self._live_order
        if not pending or first < pending[0]:
            with self._env.begin() as txn:
                for key, value in LmdbView(txn, self._tables, self._blocks).revisions(first):
                    if key not in frozen and key not in live:
                        yield key, value
        for changes, order in ((frozen, self._frozen_order), (live, self._live_order)):
            for position in range(bisect_left(order, first), len(order)):
                key = order[position]
                pending_value = changes[key]
                if pending_value is not None and live.get(key, pending_value) is not None:
                    yield key, pending_value

    def history(self) -> Iterator[bytes]:
        changes = self._frozen[REVISIONS] | self._live[REVISIONS]
        return self._runs(self._env.begin(db=self._tables[REVISIONS]), changes)

    @staticmethod
    def _runs(txn: lmdb.Transaction, changes: dict[bytes, bytes | None]) -> Iterator[bytes]:
        hidden = sorted(changes)
        with txn, txn.cursor() as cursor:
            for (first, block), (end, _) in pairwise(chain(_copies(cursor), [(_AFTER_ALL, b"")])):
                position = bisect_left(hidden, first)
                if position == len(hidden) or hidden[position] >= end:
                    yield block
                else:
                    yield _join((key, value) for key, value in _records(block) if key not in changes)
        yield _join((key, value) for key, value in changes.items() if value is not None)

    def view(self) -> LmdbView:
        return LmdbView(self._env.begin(), self._tables, {})

    def begin_flush(self) -> Flush | None:
        if not any(self._live.values()):
            return None
        self._frozen, self._live = self._live, _empty()
        self._frozen_order, self._live_order = self._live_order, []
        # Each removed revision may be in another block.
        removed = len(self._frozen[REVISIONS]) - len(self._frozen_order)
        size_bytes = self._pending_bytes + min(removed * BLOCK_BYTES, self._written_bytes[1])
        self._pending_bytes = 0
        return Flush(partial(self._write, self._frozen), size_bytes)

    def _write(self, changes: Overlay) -> None:
        inject("store-flush")
        try:
            with self._env.begin(write=True) as txn:
                for name, table in self._tables.items():
                    items: Iterable[tuple[bytes, bytes | None]] = changes[name].items()
                    if name == REVISIONS:
                        self._remove(txn, _sort_revisions(key for key, value in items if value is None))
                        items = _blocks((key, value) for key, value in items if value is not None)
                    for key, value in items:
                        if value is None:
                            txn.delete(key, db=table)
                        else:
                            txn.put(key, value, db=table)
        except lmdb.Error as error:
            if _NO_SPACE in str(error):
                raise OSError(errno.ENOSPC, _NO_SPACE) from error
            raise
        self._written_bytes = (self.size_bytes, self.size_in_use_bytes)

    def _remove(self, txn: lmdb.Transaction, keys: list[bytes]) -> None:
        """Rewrite the blocks that contain these records, without them."""
        table = self._tables[REVISIONS]
        with txn.cursor(db=table) as cursor:
            position = 0
            while position < len(keys):
                if not _seek(cursor, keys[position]):
                    position += 1
                    continue
                block, records = bytes(cursor.key()), bytes(cursor.value())
                end = bisect_left(keys, bytes(cursor.key()), position) if cursor.next() else len(keys)
                removed = set(keys[position:end])
                kept = _join((key, value) for key, value in _records(records) if key not in removed)
                if kept:
                    txn.put(block, kept, db=table)
                else:
                    txn.delete(block, db=table)
                position = end

    def end_flush(self, flush: Flush) -> None:
        self._frozen = _empty()
        self._frozen_order = []
        self._blocks.clear()

    def copy_to(self, directory: str) -> None:
        self._env.copy(directory, compact=True)

    def copy_compacted(self, scratch: str) -> lmdb.Environment:
        os.makedirs(scratch, mode=0o700, exist_ok=True)
        directory = tempfile.mkdtemp(prefix="defragment-", dir=scratch)
        try:
            self.copy_to(directory)
            failpoint("defragment-copied")
            fsync(os.path.join(directory, _FILE))
            failpoint("defragment-synced")
            return self._open(directory)
        except BaseException:
            shutil.rmtree(directory, ignore_errors=True)
            raise

    def switch_to(self, copied: object, directory: str) -> Callable[[], None]:
        assert isinstance(copied, lmdb.Environment)
        copy_directory = copied.path()
        os.replace(os.path.join(copy_directory, _FILE), os.path.join(directory, _FILE))
        failpoint("defragment-moved")
        old, self._env = self._env, copied
        self._tables = {table: copied.open_db(table) for table in TABLES}
        self._blocks.clear()
        self._written_bytes = (self.size_bytes, self.size_in_use_bytes)

        def finish() -> None:
            fsync(directory)
            failpoint("defragment-durable")
            old.close()
            shutil.rmtree(copy_directory, ignore_errors=True)

        return finish

    def discard_copy(self, copied: object) -> None:
        assert isinstance(copied, lmdb.Environment)
        directory = copied.path()
        copied.close()
        shutil.rmtree(directory, ignore_errors=True)

    def close(self) -> None:
        self._env.close()


def _blocks(records: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """Join records into blocks. The key of a block is that of its first record."""
    parts: list[bytes] = []
    first, size = b"", 0
    for key, value in records:
        if not parts:
            first = key
        parts += (RECORD.pack(key, len(value)), value)
        size += RECORD.size + len(value)
        if size >= BLOCK_BYTES:
            yield first, b"".join(parts)
            parts, size = [], 0
    if parts:
        yield first, b"".join(parts)


def _sort_revisions(keys: Iterable[bytes]) -> list[bytes]:
    """Sort keys of revisions.

    A single sort of a hundred thousand keys holds the interpreter lock, and so stops the event loop, for 50 ms. The
    keys are therefore divided into buckets of 256 revisions, by their leading bytes.
    """
    by_prefix: dict[bytes, dict[bytes, list[bytes]]] = {}
    for key in keys:
        by_prefix.setdefault(key[:6], {}).setdefault(key[:7], []).append(key)
    ordered: list[bytes] = []
    for _, buckets in sorted(by_prefix.items()):
        for _, bucket in sorted(buckets.items()):
            ordered += sorted(bucket)
    return ordered


def _copies(cursor: lmdb.Cursor) -> Iterator[tuple[bytes, bytes]]:
    """Copy blocks one by one. A generator expression would copy all at once when it is compiled."""
    for first, block in cursor:
        yield bytes(first), bytes(block)


def _join(records: Iterable[tuple[bytes, bytes]]) -> bytes:
    return b"".join(RECORD.pack(key, len(value)) + value for key, value in records)


def _records(block: bytes) -> Iterator[tuple[bytes, bytes]]:
    offset = 0
    while offset < len(block):
        key, length = RECORD.unpack_from(block, offset)
        start = offset + RECORD.size
        offset = start + length
        yield key, block[start:offset]


def _decoded(cursor: lmdb.Cursor, blocks: dict[bytes, dict[bytes, bytes]]) -> dict[bytes, bytes]:
    """Return the records of the block at the cursor, and cache them: neighbouring records are often read next."""
    key = bytes(cursor.key())
    block = blocks.pop(key, None)
    if block is None:
        block = dict(_records(bytes(cursor.value())))
        if len(blocks) >= CACHED_BLOCKS:
            del blocks[next(iter(blocks))]
    blocks[key] = block
    return block


def _seek(cursor: lmdb.Cursor, key: bytes) -> bool:
    """Move to the block that may contain this record: the last one that starts at or before it."""
    if cursor.set_range(key):
        return bool(cursor.key() == key or cursor.prev())
    return bool(cursor.last())
