"""The history: all records in the order of their revisions, divided into segments.

Records are addressed by their number, which does not change when segments are rewritten. Compaction only marks records
as dead. A rewrite then leaves them out (`reclaim`).
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import compress
from typing import Final

from google_crc32c import value as crc32c

from raftkv.store.cooperative import BATCH_ITEMS, BYTES_PER_UNIT, Task
from raftkv.store.engine.files import StoreDamaged
from raftkv.store.engine.segment import INDEX_BYTES, RECORD_BYTES, Segment

SEGMENT_RECORDS = 1 << 15
SEGMENT_BYTES = 32 << 20
"""Size at which a new segment is sealed, as it is at `SEGMENT_RECORDS` records. Normally a flush seals it earlier."""
BATCH_BYTES: Final = 1 << 20
"""Size of values after which a step of reading ends."""
READ_COST: Final = 4
"""Cost of reading a small value from the kernel's cache."""


class ColdRead:
    """Reads values that are not cached, as a job for a thread. After an `error`, it can be run again."""

    def __init__(self, values: list[bytes]) -> None:
        """Each value that is read replaces an element of `values`."""
        self.wanted: list[tuple[int, Segment, int]] = []
        self.error: StoreDamaged | None = None
        self._values = values

    def __call__(self) -> None:
        self.error = None
        try:
            # Try the page cache for all values first. Each miss makes the kernel start a read, so the disk works on all
            # of them at once.
            missed = []
            for at, segment, row in self.wanted:
                value = segment.cached(row)
                if value is None:
                    missed.append((at, segment, row))
                else:
                    self._values[at] = value
            for at, segment, row in missed:
                # Try the cache again: `read` releases the GIL, and getting it back takes long on a busy member.
                self._values[at] = segment.cached(row) or segment.read(row)
        except StoreDamaged as error:
            self.error = error
        else:
            self.wanted = []


class RecordHistory:
    """The records of one store.

    Invariants:
    1. Numbers and revisions ascend through `segments`. The last one takes new records, and is the only one that may be
       empty.
    2. The segments with a file come first.
    3. From `swept` on, no record is dead or missing.
    """

    def __init__(self, segments: list[Segment], *, end: int, swept: int) -> None:
        self._last = Segment.empty(end)
        self.segments = [*segments, self._last]
        self._firsts = [segment.first for segment in self.segments]
        self.end = end
        """Number of the next record."""
        self.swept = swept
        """Number of the first record that compaction has not visited."""
        self.live_bytes: int = sum([segment.live_bytes for segment in segments])
        """Size of all records that are not dead."""
        self.pending_bytes = 0
        """Size of the records that were appended since the last flush began."""

    def index_bytes(self) -> int:
        """Return the memory of all versions without their values. A dead one counts until its segment is rewritten.

        Deletions do not count. Compaction keeps those of the last revision, and a full index allows no put after them.
        """
        return sum([segment.index_bytes for segment in self.segments])

    # Finding records

    def find(self, number: int) -> tuple[Segment, int]:
        """Return the segment and the row of a record.

        Raises:
            LookupError: a rewrite has removed the record.
        """
        last = self._last
        if number >= last.first:
            return last, number - last.first
        segment = self.segments[bisect_right(self._firsts, number) - 1]
        row = segment.row(number) if number >= segment.first else -1
        if row < 0:
            raise LookupError(f"record {number} is no longer in the history")
        return segment, row

    def first_at(self, revision: int) -> int:
        """Return the number of the first record at or after a revision; `end` if there is none."""
        segments = self.segments
        count = len(segments) if self._last.keys else len(segments) - 1
        at = bisect_left(segments, revision, 0, count, key=_last_revision)
        if at == count:
            return self.end
        number: int = segments[at].number[bisect_left(segments[at].mod_revision, revision)]
        return number

    def locate(self, revision: int, sub_revision: int) -> tuple[Segment, int] | None:
        """Return the segment and row of the put at a revision and sub revision; None if it is dead or missing.

        Unlike record numbers, revisions identify the same record on all members.
        """
        for segment in self.segments:
            first, end = bisect_left(segment.mod_revision, revision), bisect_right(segment.mod_revision, revision)
            row = bisect_left(segment.sub_revision, sub_revision, first, end)
            if row < end and segment.sub_revision[row] == sub_revision:
                return (segment, row) if segment.size[row] and not segment.dead[row] else None
        return None

    def run(self, first: int, end: int) -> tuple[Segment, int, int]:
        """Locate the records [first, end), as far as they lie in the segment that holds `first`.

        Return that segment and a half-open range of its rows. `first` must be at least `swept`.
        """
        segment, row = self.find(first)
        return segment, row, min(len(segment.keys), row + end - first)

    def column(self, name: str, numbers: Sequence[int]) -> list[int]:
        """Return one field of some records. `name` is one of `COLUMNS`."""
        found = []
        for number in numbers:
            segment, row = self.find(number)
            found.append(getattr(segment, name)[row])
        return found

    def key_bytes(self, numbers: Sequence[int]) -> int:
        """Return the total size of the keys of some records."""
        size = 0
        for number in numbers:
            segment, row = self.find(number)
            size += len(segment.keys[row])
        return size

    # Reading values

    def read_some(self, numbers: Sequence[int], start: int = 0) -> Task[list[bytes]]:
        """Return the values of one batch of records, from `numbers[start]` on. None of them may be a deletion.

        Values that are not cached are read by one job.

        Raises:
            StoreDamaged: a value cannot be read, or fails its checksum.
        """
        values: list[bytes] = []
        cold: ColdRead | None = None
        size = 0
        for number in numbers[start : start + BATCH_ITEMS]:
            segment, row = self.find(number)
            # After one cache miss, leave the remaining values to the job: misses are slow, and more are likely.
            value = segment.cached(row) if cold is None else None
            if value is None:
                if cold is None:
                    cold = ColdRead(values)
                cold.wanted.append((len(values), segment, row))
            values.append(value or b"")
            size += segment.size[row]
            if size >= BATCH_BYTES:
                break
        if cold is not None:
            yield cold
            if cold.error is not None:
                raise cold.error
            assert not cold.wanted, "the job was not run"
        yield READ_COST * len(values) + size // BYTES_PER_UNIT
        return values

    # Appending

    def append(
        self,
        key: bytes,
        value: bytes,
        *,
        revision: int,
        sub: int,
        create_revision: int,
        version: int,
        lease: int,
        previous: int,
    ) -> None:
        """Append a version of a key, as record number `end`.

        Args:
            key: the key.
            value: the bytes to store. They must not be empty, because an empty value marks a deletion.
            revision: the main revision of the write.
            sub: the change's place within that revision, from 0.
            create_revision: the revision at which the key was created.
            version: number of puts since the key was created, including this one.
            lease: ID of the key's lease; 0: none.
            previous: number of the key's previous record: negative if that is a deletion, 0 if there is none.
        """
        checksum: int = crc32c(value)
        skip = self._skip(abs(previous), checksum)
        last = self._last
        last.keys.append(key)
        last.values.append(value)
        last.number.append(self.end)
        last.mod_revision.append(revision)
        last.sub_revision.append(sub)
        last.create_revision.append(create_revision)
        last.version.append(version)
        last.lease.append(lease)
        last.previous.append(previous)
        last.skip.append(skip)
        last.growth.append(0 if previous > 0 else 1)
        last.size.append(len(value))
        last.checksum.append(checksum)
        last.dead.append(0)
        last.index_bytes += len(key) + INDEX_BYTES
        self._appended(1, len(key) + len(value) + RECORD_BYTES)

    def _skip(self, number: int, checksum: int) -> int:
        """Return the newest version of a key, from `number` backwards, whose checksum is higher than this one.

        Checksums serve as the random heights of a skip list. With these links, finding an old one among n versions
        takes about log²(n) hops.
        """
        while number >= self.swept:
            segment, row = self.find(number)
            if segment.size[row] and segment.checksum[row] > checksum:
                break
            number = segment.skip[row]
        return number

    def append_deletions(self, keys: list[bytes], previous: list[int], *, revision: int, first_sub: int) -> None:
        """Append one deletion record per key, numbered from `end` on.

        Args:
            keys: the deleted keys.
            previous: number of each key's previous record, signed as in `append`.
            revision: the main revision of the write.
            first_sub: sub revision of the first deletion. The others follow consecutively.
        """
        last, count = self._last, len(keys)
        zeros = array("q", [0]) * count
        last.keys += keys
        last.values += [b""] * count
        last.number.extend(range(self.end, self.end + count))
        last.mod_revision.extend(array("q", [revision]) * count)
        last.sub_revision.extend(range(first_sub, first_sub + count))
        for column in (last.create_revision, last.version, last.lease, last.size):
            column.extend(zeros)
        last.previous.extend(previous)
        last.skip.extend(map(abs, previous))
        last.growth.extend([-1 if number > 0 else 0 for number in previous])
        last.checksum.extend(map(crc32c, keys))
        last.dead += bytes(count)
        self._appended(count, sum(map(len, keys)) + RECORD_BYTES * count)

    def _appended(self, count: int, size_bytes: int) -> None:
        last = self._last
        self.end += count
        last.stored_bytes += size_bytes
        self.live_bytes += size_bytes
        self.pending_bytes += size_bytes
        if len(last.keys) >= SEGMENT_RECORDS or last.stored_bytes >= SEGMENT_BYTES:
            self.seal()

    def seal(self) -> None:
        """Start a new segment, unless the last one is empty."""
        if self._last.keys:
            self._last = Segment.empty(self.end)
            self.segments.append(self._last)
            self._firsts.append(self.end)

    # Removing

    def _alive(self, number: int) -> tuple[Segment, int]:
        """Like `find`, but the row is -1 if the record is dead or removed."""
        segment = self.segments[max(0, bisect_right(self._firsts, number) - 1)]
        row = segment.row(number) if number >= segment.first else -1
        return segment, -1 if row < 0 or segment.dead[row] else row

    def holds(self, number: int) -> bool:
        """Return whether a record is neither dead nor removed."""
        return self._alive(number)[1] >= 0

    def discard(self, number: int) -> bool:
        """Mark a record as dead. Return False if it was dead or removed already."""
        segment, row = self._alive(number)
        if row < 0:
            return False
        self.live_bytes -= segment.discard(row)
        return True

    def replace(self, sources: Sequence[tuple[Segment, bytes]], written: Segment | None) -> None:
        """Replace adjacent segments with their rewritten copy, or drop them if `written` is None.

        Each source comes with flags for the rows that were copied. Rows that compaction has discarded in the meantime
        are marked as dead in the copy.
        """
        at = bisect_left(self._firsts, sources[0][0].first)
        assert self.segments[at : at + len(sources)] == [segment for segment, _ in sources], "the segments have changed"
        new = [] if written is None else [written]
        if written is not None and written.stored_bytes != sum([segment.live_bytes for segment, _ in sources]):
            written.set_dead(b"".join([bytes(compress(segment.dead, kept)) for segment, kept in sources]))
        self.segments[at : at + len(sources)] = new
        self._firsts[at : at + len(sources)] = [segment.first for segment in new]


def _last_revision(segment: Segment) -> int:
    revision: int = segment.mod_revision[-1]
    return revision
