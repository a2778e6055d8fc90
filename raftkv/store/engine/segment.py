"""A segment: consecutive records of the history. A record is one version of a key, or its deletion.

Everything except the values is in memory, as one array for each field, so a record costs about 45 bytes and no Python
object besides its key. The values are in memory until the segment is flushed, and in its file afterwards.

The checksum of a value is kept in the index, whose own checksum is in the manifest. A block that is intact but old or
misplaced therefore fails as well.
"""

from array import array
from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate, compress
from typing import Final

from google_crc32c import value as crc32c

from raftkv.store.engine.files import SegmentFile

COLUMNS: Final = (
    "number", "mod_revision", "sub_revision", "create_revision", "version", "lease",
    "previous", "skip", "growth", "size", "checksum",
)  # fmt: skip
RECORD_BYTES: Final = 40
"""Bytes accounted for each record in addition to its key and value: about the size of its columns."""
INDEX_BYTES: Final = 100
"""Memory of a flushed record besides its key, including its share of the key index (docs/guides/sizing.md)."""

_NOT: Final = bytes.maketrans(b"\0\1", b"\1\0")
_TO_DIGITS: Final = bytes.maketrans(b"\0\1", b"01")
_FROM_DIGITS: Final = bytes.maketrans(b"01", b"\0\1")


def narrowest(values: Sequence[int]) -> "array[int]":
    """Return an array with the smallest type that holds these integers.

    >>> narrowest([1, 300]), narrowest([-1])
    (array('H', [1, 300]), array('b', [-1]))
    """
    for code in "BbHIi":
        try:
            return array(code, values)
        except OverflowError:
            pass
    return array("q", values)


def unpack_flags(packed: bytes, count: int) -> bytes:
    """Return one byte for each of the last `count` bits."""
    return format(int.from_bytes(packed, "big"), f"0{count}b").encode().translate(_FROM_DIGITS)


def inverted(flags: bytes) -> bytes:
    """Exchange the bytes 0 and 1."""
    return flags.translate(_NOT)


class Segment:
    """Records in ascending order. A record's place in the arrays is its row.

    Invariants:
    1. Only the last segment of the history grows. Otherwise only `dead` changes, and only from 0 to 1.
    2. Either `file` is set, or `values` has all values.
    """

    def __init__(
        self, keys: list[bytes], columns: "Sequence[array[int]]", file: SegmentFile | None, *, first: int
    ) -> None:
        """Build a segment in which no record is dead.

        Args:
            keys: the key of each record.
            columns: one array per field, in the order of `COLUMNS`.
            file: the file that holds the values; None if it has not been written.
            first: number of the first record.
        """
        self.first = first
        self.keys = keys
        self.number = columns[0]
        """Place of the record in the history, from 1. It never changes, but may differ between members."""
        self.mod_revision = columns[1]
        self.sub_revision = columns[2]
        self.create_revision = columns[3]
        self.version = columns[4]
        self.lease = columns[5]
        self.previous = columns[6]
        """Number of the key's previous record: negative if that is a deletion, 0 if there is none."""
        self.skip = columns[7]
        """Number of any earlier record of the key, or 0: a shortcut through a long history."""
        self.growth = columns[8]
        """Change in the number of keys: 1, 0 or -1."""
        self.size = columns[9]
        """Bytes of the value; 0 for a deletion."""
        self.checksum = columns[10]
        """CRC-32C of the value; for a deletion, of the key."""
        self.file = file
        self.values: list[bytes] = []
        self.offset = narrowest(list(accumulate(self.size, initial=0)))
        """Place of each value in the file, and the end of the last one."""
        self.dead = bytearray(len(keys))
        """1 for each record that compaction has removed."""
        self.stored_bytes: int = self.offset[-1] + sum(map(len, keys)) + RECORD_BYTES * len(keys)
        self.index_bytes: int = sum(map(len, compress(keys, self.size))) + INDEX_BYTES * (
            len(keys) - self.size.count(0)
        )
        """Memory of the records that are not deletions, without their values."""
        self.dead_bytes = 0
        self.dead_index_bytes = 0
        """The part of `dead_bytes` that is not values."""
        self._packed = (0, b"")
        self._has_gaps = bool(keys) and self.number[-1] - first >= len(keys)

    @staticmethod
    def empty(first: int) -> "Segment":
        """Return a segment to append to."""
        return Segment([], [array("q") for _ in COLUMNS], None, first=first)

    @property
    def live_bytes(self) -> int:
        """Size of the records that are not dead."""
        return self.stored_bytes - self.dead_bytes

    def row(self, number: int) -> int:
        """Return the row of a record, or -1 if it is not here. `number` must be at least `first`."""
        rows = len(self.keys)
        if not self._has_gaps:
            return number - self.first if number - self.first < rows else -1
        numbers = self.number
        row = bisect_left(numbers, number)
        return row if row < rows and numbers[row] == number else -1

    def set_dead(self, flags: bytes) -> None:
        """Set `dead`, before the segment is used."""
        self.dead = bytearray(flags)
        if count := flags.count(1):
            keys_bytes: int = sum(map(len, compress(self.keys, flags)))
            self.dead_index_bytes = keys_bytes + RECORD_BYTES * count
            self.dead_bytes = sum(compress(self.size, flags)) + self.dead_index_bytes

    def discard(self, row: int) -> int:
        """Mark a live record as dead, and return its size (bytes)."""
        index_bytes = len(self.keys[row]) + RECORD_BYTES
        size_bytes: int = index_bytes + self.size[row]
        self.dead[row] = 1
        self.dead_index_bytes += index_bytes
        self.dead_bytes += size_bytes
        return size_bytes

    def alive(self) -> bytes:
        """Return 1 for each record that is not dead now, and 0 for the others."""
        return inverted(bytes(self.dead))

    def packed_dead(self) -> bytes:
        """Return `dead` as bits, for `unpack_flags`."""
        if self._packed[0] != self.dead_bytes:
            bits = int(self.dead.translate(_TO_DIGITS), 2)
            self._packed = (self.dead_bytes, bits.to_bytes((len(self.dead) + 7) // 8, "big"))
        return self._packed[1]

    def cached(self, row: int) -> bytes | None:
        """Return a value if that is possible without waiting for the disk.

        Raises:
            StoreDamaged: it fails its checksum.
        """
        file = self.file
        if file is None:
            return self.values[row]
        value = file.file.read_cached(self.offset[row], self.size[row])
        return None if value is None else self.verified(row, value)

    def read(self, row: int) -> bytes:
        """Return a value. Blocks.

        Raises:
            StoreDamaged: it cannot be read, or fails its checksum.
        """
        file = self.file
        if file is None:
            return self.values[row]
        return self.verified(row, file.read(self.offset[row], self.size[row], self.keys[row]))

    def verified(self, row: int, value: bytes) -> bytes:
        """Verify a value that was read from the file against its checksum, and return it.

        Raises:
            StoreDamaged: it fails its checksum.
        """
        if crc32c(value) != self.checksum[row]:
            assert self.file is not None
            raise self.file.damaged(
                f"fails a checksum at byte {self.offset[row]}, in revision {self.mod_revision[row]}", self.keys[row]
            )
        return value
