"""The history: all records in the order of their revisions, divided into segments.

Records are addressed by their number, which does not change when segments are rewritten. Compaction only marks records
as dead. A rewrite then leaves them out (`reclaim`).
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import compress
from typing import Final

from raftkv.load.tasks import BATCH_ITEMS, BYTES_PER_UNIT, Task
from raftkv.protocol.checksum import crc32c
from raftkv.store.engine.compression import LOADED_SHARE, Compressor
from raftkv.store.engine.extents import Extent, Extents
from raftkv.store.engine.files import StoreDamaged
from raftkv.store.engine.segment import COLUMNS, KEY_BYTES, QUOTA_RECORD_BYTES, RECORD_BYTES, Segment, inverted
from raftkv.system.files import INODE_BYTES

SEGMENT_RECORDS = 1 << 15
SEGMENT_BYTES = 32 << 20
"""Size at which a new segment is sealed, as it is at `SEGMENT_RECORDS` records. Normally a flush seals it earlier."""
DELETED_KEYS_BYTES: Final = INODE_BYTES
"""Size of deleted keys at which a segment is sealed. One entry can delete all keys, and writing or loading a segment
copies its keys several times. Smaller segments would use more inodes than the checks of free space expect."""
BATCH_BYTES: Final = 1 << 20
"""Size of values after which a step of reading ends."""
READ_COST: Final = 3
"""Cost of a read from the kernel's cache, without its values."""
EXTENT_BYTES: Final = 64 << 10
"""Maximum size of a read of several values."""
GAP_BYTES: Final = 4 << 10
"""Maximum distance between two values of one read. The disk reads whole pages anyway."""
_UNSIGNED: Final = ("number", "sub_revision", "skip", "size", "checksum")
"""The columns that are unsigned until a flush, because Python appends to such an array in half the time."""


class ColdRead:
    """Reads values that are not cached, as a job for a thread. After an `error`, it can be run again."""

    def __init__(self, wanted: list[Extent]) -> None:
        self.wanted = wanted
        self.error: StoreDamaged | None = None

    def __call__(self) -> None:
        self.error = None
        try:
            # Try the page cache for all extents first. Each miss makes the kernel start a read, so the disk works on
            # all of them at once.
            missed = [extent for extent in self.wanted if not extent.read_cached()]
            for extent in missed:
                # Try the cache again: `read` releases the GIL, and getting it back takes long on a busy member.
                if not extent.read_cached():
                    extent.read()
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

    def __init__(self, segments: Iterable[Segment], *, end: int, swept: int, max_index_bytes: int) -> None:
        """Load a history.

        Args:
            segments: should load them one by one, so that few copies of a key are in memory at once.
            end: number of the next record.
            swept: number of the first record that compaction has not visited.
            max_index_bytes: the index's limit. A long history is compressed if it takes over `LOADED_SHARE` of it.
        """
        self.segments: list[Segment] = []
        self._firsts: list[int] = []
        self.end = end
        """Number of the next record."""
        self.swept = swept
        """Number of the first record that compaction has not visited."""
        self.live_bytes = 0
        """Size of all records that are not dead."""
        self.quota_bytes = 0
        """What the quota counts for them. It leaves out the second copy of each key, which is in the index."""
        self.pending_bytes = 0
        """Size of the records that were appended since the last flush began."""
        compressor = Compressor(self.segments, self._alive)
        room_bytes = int(max_index_bytes * LOADED_SHARE)
        for segment in segments:
            self._add(segment)
            self._share_keys(segment)
            room_bytes -= segment.memory_bytes
            while room_bytes < 0 and (chosen := compressor.choose(swept, loading=True)) is not None:
                list(compressor.steps(chosen, swept))
        self._begin_segment()

    def _add(self, segment: Segment) -> None:
        self.segments.append(segment)
        self._firsts.append(segment.first)
        self.live_bytes += segment.live_bytes
        self.quota_bytes += segment.quota_bytes()

    def _begin_segment(self) -> None:
        self._columns: dict[str, array[int]] = {name: array("Q" if name in _UNSIGNED else "q") for name in COLUMNS}
        """The columns of the last segment."""
        self._keys: list[bytes] = []
        self._last: Segment = Segment(self._keys, self._columns, None, first=self.end)
        self._add(self._last)

    def _share_keys(self, segment: Segment) -> None:
        """Let the records of a loaded segment use the key objects of the versions that they replaced."""
        keys, links = segment.chain_keys, segment.chain_previous
        assert isinstance(keys, list)
        segment.superseded = bytearray(len(keys))
        # Dead records keep their own objects.
        segment.memory_bytes += segment.dead_index_bytes * len(keys) // segment.rows
        first = segment.chains_before(bisect_left(segment.number, self.swept))
        for chain in compress(range(first, len(keys)), links[first:]):
            earlier, row = self._alive(abs(links[chain]))
            if row >= 0:
                replaced = earlier.chain(row)
                keys[chain] = earlier.chain_keys[replaced]
                earlier.superseded[replaced] = 1

    def memory_bytes(self, first_exempt: int, end_exempt: int) -> int:
        """Return the memory of the records and of deleted keys. Dead ones count until their segment is rewritten.

        The deleted keys of the segments with the records [first_exempt, end_exempt) do not count.
        """
        tables = {segment.key_table for segment in self.segments}
        size_bytes: int = sum([table.memory_bytes for table in tables if table is not None])
        for segment in self.segments:
            size_bytes += segment.memory_bytes
            if segment.deleted_key_bytes and (segment.first >= end_exempt or segment.number[-1] < first_exempt):
                size_bytes += segment.deleted_key_bytes
        return size_bytes

    def next_compression(self) -> Iterator[None] | None:
        """Return the steps that compress one more segment; None if there is nothing to gain."""
        compressor = Compressor(self.segments, self._alive)
        segment = compressor.choose(self.swept)
        return None if segment is None else compressor.steps(segment, self.swept)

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
        count = len(segments) if self._last.rows else len(segments) - 1
        at = bisect_left(segments, revision, 0, count, key=_last_revision)
        if at == count:
            return self.end
        number: int = segments[at].number[bisect_left(segments[at].mod_revision, revision)]
        return number

    def locate(self, revision: int, sub_revision: int) -> tuple[Segment, int] | None:
        """Return the segment and row of the put at a revision and sub revision; None if it is dead or missing.

        Unlike record numbers, revisions identify the same record on all members.
        """
        at = max(0, bisect_right(self._firsts, self.first_at(revision)) - 1)
        for segment in self.segments[at:]:
            first, end = bisect_left(segment.mod_revision, revision), bisect_right(segment.mod_revision, revision)
            row = bisect_left(segment.sub_revision, sub_revision, first, end)
            if row < end and segment.sub_revision[row] == sub_revision:
                return (segment, row) if segment.size[row] and not segment.is_dead(row) else None
        return None

    def run(self, first: int, end: int) -> tuple[Segment, int, int]:
        """Locate the records [first, end), as far as they lie in the segment that holds `first`.

        Return that segment and a half-open range of its rows. `first` must be at least `swept`.
        """
        segment, row = self.find(first)
        return segment, row, min(segment.rows, row + end - first)

    def column(self, name: str, numbers: Sequence[int]) -> list[int]:
        """Return one field of some records. `name` is one of `COLUMNS`."""
        found = []
        current: Segment | None = None
        column: Sequence[int] = ()
        for number in numbers:
            segment, row = self.find(number)
            if segment is not current:
                current, column = segment, getattr(segment, name)
            found.append(column[row])
        return found

    def value_bytes(self, numbers: Sequence[int]) -> int:
        """Return the total size of the values of some records."""
        total = 0
        for number in numbers:
            segment, row = self.find(number)
            size: int = segment.size[row]
            total += size
        return total

    def key_bytes(self, numbers: Sequence[int]) -> int:
        """Return the total size of the keys of some records."""
        size = 0
        for number in numbers:
            segment, row = self.find(number)
            size += len(segment.chain_keys[segment.chain(row)])
        return size

    # Reading values

    def read_some(self, numbers: Sequence[int], start: int = 0) -> Task[list[bytes]]:
        """Return the values of one batch of records, from `numbers[start]` on. None of them may be a deletion.

        Ascending neighbours are read together. Values that are not cached are read by one job.

        Raises:
            StoreDamaged: a value cannot be read, or fails its checksum.
        """
        extents = Extents(EXTENT_BYTES, GAP_BYTES)
        for number in numbers[start : start + BATCH_ITEMS]:
            segment, row = self.find(number)
            extents.add(segment, row)
            if extents.values_bytes >= BATCH_BYTES:
                break
        parts, done = extents.parts, 0
        while done < len(parts) and parts[done].read_cached():
            done += 1
        if done < len(parts):
            # After one cache miss, leave the remaining values to the job: misses are slow, and more are likely.
            cold = ColdRead(parts[done:])
            yield cold
            if cold.error is not None:
                raise cold.error
            assert not cold.wanted, "the job was not run"
        values: list[bytes] = []
        for extent in parts:
            values += extent.values
        yield READ_COST * len(parts) + len(values) + extents.values_bytes // BYTES_PER_UNIT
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
            value: the bytes to store. They must not be empty, because an empty value marks a deletion.
            revision: the main revision of the write.
            sub: the change's place within that revision, from 0.
            create_revision: the revision at which the key was created.
            version: number of puts since the key was created, including this one.
            lease: ID of the key's lease; 0: none.
            previous: number of the key's previous record: negative if that is a deletion, 0 if there is none.
        """
        checksum = crc32c(value)
        skip = self._skip(abs(previous), checksum)
        last, columns = self._last, self._columns
        self._keys.append(key)
        last.values.append(value)
        columns["number"].append(self.end)
        columns["mod_revision"].append(revision)
        columns["sub_revision"].append(sub)
        columns["create_revision"].append(create_revision)
        columns["version"].append(version)
        columns["lease"].append(lease)
        columns["previous"].append(previous)
        columns["skip"].append(skip)
        columns["growth"].append(0 if previous > 0 else 1)
        columns["size"].append(len(value))
        columns["checksum"].append(checksum)
        last.dead.append(0)
        self.quota_bytes += len(value) + QUOTA_RECORD_BYTES
        self._appended(1, len(key) + len(value) + RECORD_BYTES)

    def _skip(self, number: int, checksum: int) -> int:
        """Return the newest version of a key, from `number` backwards, whose checksum is higher than this one.

        Checksums serve as the random heights of a skip list. With these links, finding an old one among n versions
        takes about log²(n) hops.
        """
        while number >= self.swept:
            segment, row = self.find(number)
            chain = segment.chain(row)
            if segment.size[row] and segment.chain_height[chain] > checksum:
                break
            number = segment.chain_skip[chain]
        return number

    def append_deletions(self, keys: list[bytes], previous: list[int], *, revision: int, first_sub: int) -> None:
        """Append one deletion record per key, numbered from `end` on.

        Args:
            previous: number of each key's previous record, signed as in `append`.
            revision: the main revision of the write.
            first_sub: sub revision of the first deletion. The others follow consecutively.
        """
        last, columns, count = self._last, self._columns, len(keys)
        keys_bytes: int = sum(map(len, keys))
        if keys_bytes > DELETED_KEYS_BYTES and count > 1:
            for offset, key in enumerate(keys):
                self.append_deletions([key], [previous[offset]], revision=revision, first_sub=first_sub + offset)
            return
        zeros = array("q", [0]) * count
        self._keys += keys
        last.values += [b""] * count
        columns["number"].extend(range(self.end, self.end + count))
        columns["mod_revision"].extend(array("q", [revision]) * count)
        columns["sub_revision"].extend(range(first_sub, first_sub + count))
        for name in ("create_revision", "version", "lease"):
            columns[name].extend(zeros)
        columns["size"].extend(array("Q", [0]) * count)
        columns["previous"].extend(previous)
        columns["skip"].extend(map(abs, previous))
        columns["growth"].extend([-1 if number > 0 else 0 for number in previous])
        columns["checksum"].extend(map(crc32c, keys))
        last.dead += bytes(count)
        last.deleted_key_bytes += keys_bytes + KEY_BYTES * count
        self.quota_bytes += keys_bytes + QUOTA_RECORD_BYTES * count
        self._appended(count, keys_bytes + RECORD_BYTES * count)
        if last.deleted_key_bytes >= DELETED_KEYS_BYTES:
            self.seal()

    def _appended(self, count: int, size_bytes: int) -> None:
        last = self._last
        self.end += count
        last.rows += count
        last.memory_bytes += RECORD_BYTES * count
        last.stored_bytes += size_bytes
        self.live_bytes += size_bytes
        self.pending_bytes += size_bytes
        if last.rows >= SEGMENT_RECORDS or last.stored_bytes >= SEGMENT_BYTES:
            self.seal()

    def seal(self) -> None:
        """Start a new segment, unless the last one is empty."""
        if self._last.rows:
            self._begin_segment()

    # Removing

    def _alive(self, number: int) -> tuple[Segment, int]:
        """Like `find`, but the row is -1 if the record is dead or removed."""
        segment = self.segments[max(0, bisect_right(self._firsts, number) - 1)]
        row = segment.row(number) if number >= segment.first else -1
        return segment, -1 if row < 0 or segment.is_dead(row) else row

    def holds(self, number: int) -> bool:
        """Return whether a record is neither dead nor removed."""
        _, row = self._alive(number)
        return row >= 0

    def discard(self, number: int) -> bool:
        """Mark a record as dead. Return False if it was dead or removed already."""
        segment, row = self._alive(number)
        if row < 0:
            return False
        self.live_bytes -= segment.discard(row)
        self.quota_bytes -= (segment.size[row] or len(segment.keys[row])) + QUOTA_RECORD_BYTES
        return True

    def replace(self, sources: Sequence[tuple[Segment, bytes]], written: Segment | None) -> None:
        """Replace adjacent segments with their rewritten copy, or drop them if `written` is None.

        Each source comes with flags for the rows that were copied. Rows that compaction has discarded in the meantime
        are marked as dead in the copy.
        """
        oldest, _ = sources[0]
        at = bisect_left(self._firsts, oldest.first)
        assert self.segments[at : at + len(sources)] == [segment for segment, _ in sources], "the segments have changed"
        new = [] if written is None else [written]
        if written is not None and written.stored_bytes != sum([segment.live_bytes for segment, _ in sources]):
            alive = b"".join([bytes(compress(segment.alive(), kept)) for segment, kept in sources])
            written.set_dead(inverted(alive))
        self.segments[at : at + len(sources)] = new
        self._firsts[at : at + len(sources)] = [segment.first for segment in new]


def _last_revision(segment: Segment) -> int:
    revision: int = segment.mod_revision[-1]
    return revision
