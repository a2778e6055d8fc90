"""The contents of a store at one moment, which a thread can read while the store changes."""

import hashlib
from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import compress, islice
from typing import Any, Final

from raftkv.store.engine.segment import Segment
from raftkv.store.engine.segment_file import Source, little_endian, read_batches, rows_of

META: Final = b"meta"
LEASES: Final = b"leases"
AUTH: Final = b"auth"
TABLES: Final = (META, LEASES, AUTH)

type Record = tuple[int, int, bytes, bytes]
"""Main revision, sub revision, key and value. The value of a deletion is empty."""
type Batch = tuple[list[int], list[int], list[bytes], list[bytes]]
"""Successive records, as one list for each field of `Record`."""

_NO_END = 1 << 63


class Tables:
    """Maps of bytes, which are kept in memory."""

    def __init__(self, tables: Mapping[bytes, dict[bytes, bytes]]) -> None:
        self._tables = {name: tables.get(name, {}) for name in TABLES}

    def get(self, table: bytes, key: bytes) -> bytes | None:
        """Return the value of a key; None if it is missing."""
        return self._tables[table].get(key)

    def scan(self, table: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over a whole table, by key."""
        items = self._tables[table]
        keys = sorted(items)
        return zip(keys, map(items.__getitem__, keys), strict=True)


class View(Tables):
    """A point-in-time view of a store's tables and records. It holds their disk space until it is closed or dropped.

    Methods take a half-open interval of main revisions.
    """

    def __init__(self, tables: Mapping[bytes, dict[bytes, bytes]], sources: Sequence[Source]) -> None:
        """Create a view of `tables` and of the rows that are flagged in `sources`."""
        super().__init__(tables)
        self._sources = sources

    @property
    def segments(self) -> list[Segment]:
        """The segments whose files it holds."""
        return [segment for segment, _ in self._sources]

    def close(self) -> None:
        """Release the files."""
        self._sources = ()

    def records(self, first: int = 0, end: int = _NO_END) -> Iterator[Record]:
        """Iterate over the records, in order. Blocks.

        Raises:
            StoreDamaged: a value cannot be read, or fails its checksum.
        """
        for batch in self.batches(first, end):
            yield from zip(*batch, strict=True)

    def batches(self, first: int = 0, end: int = _NO_END) -> Iterator[Batch]:
        """Iterate like `records`, but yield the columns of all records of one read together."""
        for segment, wanted in self._between(first, end):
            fields = _select(wanted, segment.mod_revision, segment.sub_revision, segment.keys)
            for values in read_batches(segment, rows_of(wanted)):
                mains, subs, keys = [list(islice(field, len(values))) for field in fields]
                yield mains, subs, keys, values

    def sizes(self, first: int = 0, end: int = _NO_END) -> Iterator[tuple[int, int, bytes, int]]:
        """Iterate like `records`, but yield each value's size in bytes instead of reading the value."""
        for segment, wanted in self._between(first, end):
            fields = _select(wanted, segment.mod_revision, segment.sub_revision, segment.keys, segment.size)
            yield from zip(*fields, strict=True)

    def digest(self, end: int = _NO_END) -> bytes:
        """Return a SHA-256 over the revisions and checksums of the records. Nothing is read.

        It does not depend on how the records are divided into segments.
        """
        hashes = {name: hashlib.sha256() for name in ("mod_revision", "sub_revision", "size", "checksum")}
        for segment, wanted in self._between(0, end):
            for name, running in hashes.items():
                running.update(_widened(getattr(segment, name), wanted))
        return hashlib.sha256(b"".join(running.digest() for running in hashes.values())).digest()

    def _between(self, first: int, end: int) -> Iterator[Source]:
        for segment, wanted in self._sources:
            low, high = (bisect_left(segment.mod_revision, bound, 0, len(wanted)) for bound in (first, end))
            if low < high:
                yield segment, bytes(low) + wanted[low:high]


def _select(wanted: bytes, *columns: Iterable[Any]) -> list[Iterator[Any]]:
    return [compress(column, wanted) for column in columns]


def _widened(column: Sequence[int], wanted: bytes) -> bytearray:
    """Return the wanted elements of a column as 64-bit little-endian integers. None of them may be negative."""
    selected = (
        column[: len(wanted)] if isinstance(column, array) and 0 not in wanted else array("Q", compress(column, wanted))
    )
    narrow, wide = little_endian(selected).tobytes(), bytearray(8 * len(selected))
    # Copying bytes is many times faster than converting each integer.
    for byte in range(selected.itemsize):
        wide[byte::8] = narrow[byte :: selected.itemsize]
    return wide
