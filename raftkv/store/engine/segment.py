"""A segment: consecutive records of the history. A record is one version of a key, or its deletion.

Everything except the values is in memory, as one column for each field. A record costs 25 to 45 bytes, or about 15 as
part of a long chain (`chains`) or after `compression`, and no Python object. The values are in memory until the segment
is flushed, and in its file afterwards.

The checksum of a value is kept in the index, whose own checksum is in the manifest. A block that is intact but old or
misplaced therefore fails as well.
"""

import sys
from array import array
from bisect import bisect_left
from collections.abc import Sequence
from functools import partial
from itertools import accumulate, compress, repeat
from operator import not_, sub
from typing import Final

from raftkv.protocol.checksum import crc32c
from raftkv.store.engine.chains import Chains
from raftkv.store.engine.columns import Computed, Shared, Sums, ascending, narrowest
from raftkv.store.engine.files import SegmentFile
from raftkv.store.engine.key_table import KeyTable

COLUMNS: Final = (
    "number", "mod_revision", "sub_revision", "create_revision", "version", "lease",
    "previous", "skip", "growth", "size", "checksum",
)  # fmt: skip
RECORD_BYTES: Final = 40
"""Bytes accounted for each record in addition to its key and value: about the size of its columns."""
QUOTA_RECORD_BYTES: Final = 28
"""Bytes that the quota counts for each record in addition to its value, or to the key of a deletion. A value contains
its key, and up to 5 bytes of framing. etcd needs at least 33 bytes besides an unframed value, so it never fits more."""
KEY_BYTES: Final = 60
"""Memory of a key besides its bytes: its object, and its entry in the key index."""

_NOT: Final = bytes.maketrans(b"\0\1", b"\1\0")
_TO_DIGITS: Final = bytes.maketrans(b"\0\1", b"01")
_FROM_DIGITS: Final = bytes.maketrans(b"01", b"\0\1")


def unpack_flags(packed: bytes, count: int) -> bytes:
    """Return one byte for each of the last `count` bits."""
    return format(int.from_bytes(packed, "big"), f"0{count}b").encode().translate(_FROM_DIGITS)


def inverted(flags: bytes) -> bytes:
    """Exchange the bytes 0 and 1."""
    return flags.translate(_NOT)


class Segment:
    """Records in ascending order. A record's place in the arrays is its row.

    Invariants:
    1. Only the last segment of the history grows. Otherwise only `dead` changes, and only from 0 to 1. Compression
       replaces columns with equal ones, so a thread may read either.
    2. Either `file` is set, or `values` has all values.
    """

    def __init__(
        self, keys: list[bytes], columns: dict[str, array[int]], file: SegmentFile | None, *, first: int
    ) -> None:
        """Build a segment in which no record is dead.

        Args:
            keys: the key of each chain.
            columns: the arrays of `COLUMNS`, followed by those of `CHAIN_COLUMNS` if the records are grouped.
            file: the file that holds the values; None if it has not been written.
            first: number of the first record.
        """
        self.first = first
        self.rows = len(columns["number"])
        """Number of records."""
        stored: dict[str, Sequence[int]] = dict(columns)
        self._has_gaps = bool(keys) and columns["number"][-1] - first >= self.rows
        if keys and not self._has_gaps:
            stored["number"] = range(first, first + self.rows)
        if "chain" in columns:
            stored["mod_revision"] = ascending(columns["mod_revision"])

        # One element for each row.
        self.number: Sequence[int] = stored["number"]
        """Place of the record in the history, from 1. It never changes, but may differ between members."""
        self.size = columns["size"]
        """Bytes of the value; 0 for a deletion."""
        self.checksum = columns["checksum"]
        """CRC-32C of the value; for a deletion, of the key."""
        self.values: list[bytes] = []
        self.dead = bytearray(self.rows)
        """1 for each record that compaction has removed. It is empty in a compressed segment without any."""

        # One element for each chain.
        self.chain_height = columns.get("height", self.checksum)
        """Highest checksum, which is the height in the skip list."""
        self.superseded = bytearray()
        """1 if a later record of the key has been loaded. It is empty except while the store is being loaded."""
        self.key_places: Sequence[int] = ()
        """Place in `key_table`."""

        self.key_table: KeyTable | None = None
        """None unless the segment is compressed."""
        self.is_mostly_updates: bool = 2 * (len(keys) - columns["growth"].count(0)) < self.rows
        self._set_columns(keys, stored)

        self.file = file
        self.values_bytes: int = sum(self.size)
        self._mean_size: int = round(self.values_bytes / max(1, self.rows))
        drift = accumulate(map(sub, self.size, repeat(self._mean_size)), initial=0)
        self._drift: Sequence[int] | Sums = narrowest(drift)
        """Distance of each value from where it would be if all had the mean size. That is narrower than an offset."""
        self.stored_bytes: int = self.values_bytes + sum(map(len, self.keys)) + RECORD_BYTES * self.rows
        self.dead_bytes = 0
        self.dead_index_bytes = 0
        """The part of `dead_bytes` that is not values."""
        self.memory_bytes: int = self._measure()
        """Memory without the values, and without the keys that the key index holds. Until a flush, an estimate."""
        deleted = set(compress(self.keys, map(not_, self.size))) if 0 in self.size else set()
        self.deleted_key_bytes: int = sum(map(len, deleted)) + KEY_BYTES * len(deleted)
        """Memory of the keys of the deletions."""
        self._packed = (0, b"")

    def _set_columns(self, keys: list[bytes] | Shared[bytes], columns: dict[str, Sequence[int]]) -> None:
        """Set the attributes that compression replaces."""
        chains = Chains(columns) if "chain" in columns else None
        self._chains: Chains | None = chains
        self.columns: dict[str, Sequence[int]] = columns
        """The columns of the file."""

        # One element for each chain.
        self.chain_keys: list[bytes] | Shared[bytes] = keys
        self._chain_create_revision: Sequence[int] = columns["create_revision"]
        self.chain_lease: Sequence[int] = columns["lease"]
        self.chain_previous: Sequence[int] = columns["previous"]
        self.chain_skip: Sequence[int] = columns["skip"]
        self.chain_growth: Sequence[int] = columns["growth"]
        """Change in the number of keys: 1, 0 or -1."""

        # One element for each row.
        self.keys: list[bytes] | Shared[bytes] = keys if chains is None else Shared(chains.chain, keys)
        self.mod_revision: Sequence[int] = columns["mod_revision"]
        self.sub_revision: Sequence[int] = columns["sub_revision"]
        self.create_revision: Sequence[int] = self._by_row(self._chain_create_revision)
        self.version: Sequence[int] = columns["version"] if chains is None else Computed(chains.version, self.rows)
        self.lease: Sequence[int] = self._by_row(self.chain_lease)
        self.previous: Sequence[int] = (
            self.chain_previous if chains is None else Computed(partial(chains.previous, self.number), self.rows)
        )
        """Number of the key's previous record: negative if that is a deletion, 0 if there is none."""
        self.skip: Sequence[int] = self._by_row(self.chain_skip)
        """Number of any earlier record of the key, or 0: a shortcut through a long history."""

    def _by_row(self, by_chain: Sequence[int]) -> Sequence[int]:
        return by_chain if self._chains is None else Shared(self._chains.chain, by_chain)

    def _measure(self) -> int:
        parts: list[object] = [self.chain_keys, self.key_places, self.dead, self._drift, *self.columns.values()]
        return sum(map(sys.getsizeof, parts))

    def use_compressed(self, table: KeyTable, places: Sequence[int], columns: dict[str, Sequence[int]]) -> None:
        """Replace the keys with their `places` in a `table`, and the `columns` with smaller ones of equal values."""
        self.key_table, self.key_places = table, places
        self._set_columns(Shared(places, table.keys), columns)
        self._drift = Sums(self.size, self._mean_size)
        if not self.dead_bytes:
            self.dead = bytearray()
        self.memory_bytes = self._measure()

    @property
    def growth(self) -> Sequence[int]:
        """Change in the number of keys for each row: 1, 0 or -1."""
        chains = self._chains
        if chains is None:
            return self.chain_growth
        growth = [0] * self.rows
        for chain, change in enumerate(self.chain_growth):
            growth[chains.rows[chains.start[chain]]] = change
        return growth

    @property
    def live_bytes(self) -> int:
        """Size of the records that are not dead."""
        return self.stored_bytes - self.dead_bytes

    def quota_bytes(self) -> int:
        """Return what the quota counts for the records that are not dead."""
        alive = self.alive()
        size_bytes: int = sum(compress(self.size, alive)) + QUOTA_RECORD_BYTES * alive.count(1)
        if 0 in self.size:
            size_bytes += sum(map(len, compress(compress(self.keys, alive), map(not_, compress(self.size, alive)))))
        return size_bytes

    def row(self, number: int) -> int:
        """Return the row of a record, or -1 if it is not here. `number` must be at least `first`."""
        rows = self.rows
        if not self._has_gaps:
            return number - self.first if number - self.first < rows else -1
        numbers = self.number
        row = bisect_left(numbers, number)
        return row if row < rows and numbers[row] == number else -1

    def offset(self, row: int) -> int:
        """Return the place of a value in the file (bytes)."""
        drift: int = self._drift[row]
        return row * self._mean_size + drift

    def chain(self, row: int) -> int:
        """Return the chain of a row."""
        return row if self._chains is None else self._chains.chain[row]

    def fields(self, row: int) -> tuple[bytes, int, int, int]:
        """Return the key, create revision, version and lease of a record. This is faster than reading each column."""
        if self._chains is None:
            return self.chain_keys[row], self._chain_create_revision[row], self.version[row], self.chain_lease[row]
        chain, version = self.chain(row), self._chains.version(row)
        return self.chain_keys[chain], self._chain_create_revision[chain], version, self.chain_lease[chain]

    def previous_of(self, row: int) -> int:
        """Return `previous[row]`, without the cost of a computed column."""
        return self.chain_previous[row] if self._chains is None else self._chains.previous(self.number, row)

    def chains_before(self, row: int) -> int:
        """Return the number of chains that begin before a row."""
        return row if self._chains is None else self._chains.before(row)

    def at_ends(self, column: Sequence[int]) -> Sequence[int]:
        """Return the element of a column for the last row of each chain."""
        return column if self._chains is None else [column[row] for row in self._chains.last_rows()]

    def hop(self, row: int, position: int) -> int:
        """Return an earlier record of a row's key, without passing the last one whose number is below `position`.

        The row's own number must not be below `position`. A result below it is signed like `previous`.
        """
        chain = self.chain(row)
        skip: int = self.chain_skip[chain]
        if skip >= position:
            return skip
        if self._chains is not None and position > self.first:
            end = bisect_left(self.number, position) if self._has_gaps else position - self.first
            before = self._chains.row_before(chain, end)
            if before >= 0:
                return self.number[before]
        return self.chain_previous[chain]

    def set_dead(self, flags: bytes) -> None:
        """Set `dead`, before the segment is used."""
        self.dead = bytearray(flags)
        if count := flags.count(1):
            keys_bytes: int = sum(map(len, compress(self.keys, flags)))
            self.dead_index_bytes = keys_bytes + RECORD_BYTES * count
            self.dead_bytes = sum(compress(self.size, flags)) + self.dead_index_bytes

    def discard(self, row: int) -> int:
        """Mark a live record as dead, and return its size (bytes)."""
        index_bytes = len(self.chain_keys[self.chain(row)]) + RECORD_BYTES
        size_bytes: int = index_bytes + self.size[row]
        if not self.dead:
            self.dead = bytearray(self.rows)
            self.memory_bytes += self.rows
        self.dead[row] = 1
        self.dead_index_bytes += index_bytes
        self.dead_bytes += size_bytes
        return size_bytes

    def is_dead(self, row: int) -> bool:
        """Return whether compaction has removed a record."""
        return self.dead_bytes > 0 and self.dead[row] == 1

    def alive(self) -> bytes:
        """Return 1 for each record that is not dead now, and 0 for the others."""
        return inverted(bytes(self.dead) or bytes(self.rows))

    def packed_dead(self) -> bytes:
        """Return `dead` as bits, for `unpack_flags`."""
        dead_bytes, packed = self._packed
        if dead_bytes != self.dead_bytes:
            bits = int(self.dead.translate(_TO_DIGITS), 2)
            packed = bits.to_bytes((len(self.dead) + 7) // 8, "big")
            self._packed = (self.dead_bytes, packed)
        return packed

    def cached(self, row: int) -> bytes | None:
        """Return a value if that is possible without waiting for the disk.

        Raises:
            StoreDamaged: it fails its checksum.
        """
        file = self.file
        if file is None:
            return self.values[row]
        value = file.file.read_cached(self.offset(row), self.size[row])
        return None if value is None else self.verified(row, value)

    def read(self, row: int) -> bytes:
        """Return a value. Blocks.

        Raises:
            StoreDamaged: it cannot be read, or fails its checksum.
        """
        file = self.file
        if file is None:
            return self.values[row]
        return self.verified(row, file.read(self.offset(row), self.size[row], self.keys[row]))

    def verified(self, row: int, value: bytes) -> bytes:
        """Verify a value that was read from the file against its checksum, and return it.

        Raises:
            StoreDamaged: it fails its checksum.
        """
        if crc32c(value) != self.checksum[row]:
            assert self.file is not None
            raise self.file.damaged(
                f"fails a checksum at byte {self.offset(row)}, in revision {self.mod_revision[row]}", self.keys[row]
            )
        return value
