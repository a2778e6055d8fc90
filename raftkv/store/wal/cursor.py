"""Reads compacted entries from live and retired segments, while the log is being written.

A segment also holds entries that a later leader has replaced. So a scan runs ahead of the reads and replays the
records as a start does, but keeps only their positions. An entry is returned once the scan has seen it committed.
"""

import re
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from typing import NamedTuple

from raftkv.store.wal import format as fmt
from raftkv.store.wal.format import LogRecord, RecordType, RefusedLog, SegmentHeader
from raftkv.store.wal.reader import Reader
from raftkv.system.disk import Disk, File

SPAN_BYTES = 128 << 10
"""Distance between two remembered positions, and the least that a scan advances if it can."""
_NAME = re.compile(r"([0-9a-f]{16})(\.wal|-[0-9a-f]{16}\.retired)")


class EntriesUnavailable(Exception):
    """The segments do not hold the wanted entries, or are damaged. The log itself is not affected."""


class _Position(NamedTuple):
    """The segment and the byte offset of a record, and the chain value before it."""

    sequence: int
    offset: int
    chain: int


@dataclass(eq=False, repr=False, slots=True)
class _Span:
    """The entries from `first` to `last`, which follow each other in one segment."""

    start: _Position
    first: int
    last: int


class Cursor:
    """Reads the entries that one follower lacks. It keeps no file open, and no entry in memory.

    All methods block, are called one at a time, and raise `EntriesUnavailable` or OSError. An error ends the cursor.

    Invariants:
    1. `_spans` is the end of the log as it was when the records before `_scanned` had been written, without gaps.
    2. Its entries up to `_committed` are never replaced.
    """

    def __init__(self, disk: Disk, directory: str, identity: bytes, first: int) -> None:
        """Find the segment that holds an entry.

        Args:
            identity: the identity of the log. Segments of any other log are refused.
            first: the lowest index that will be read.
        """
        self._disk = disk
        self._directory = directory
        self._identity = identity
        self.first = first
        self._spans: list[_Span] = []
        self._committed = 0
        self._scanned = self._find(first)

    def read(self, first: int, last: int, max_bytes: int) -> list[fmt.LoggedEntry]:
        """Return term, index, kind and data of the entries from `first` to `last`, which must be compacted.

        After the first two, entries are added only while the records after `first` fit into `max_bytes`.
        """
        entries: list[fmt.LoggedEntry] = []
        size = 0
        while (index := first + len(entries)) <= last:
            for record in self._read_span(index, last):
                size += record.end - record.offset if entries else 0
                if size > max_bytes and len(entries) > 1:
                    return entries
                entries.append(fmt.decode_entry(record))
        return entries

    def bytes_until(self, sequence: int, offset: int) -> int:
        """Return the size of the log after the entry `first`, up to an offset in a segment."""
        (record,) = self._read_span(self.first, self.first)
        size = offset - record.end
        for earlier in range(self._span_of(self.first).start.sequence, sequence):
            with self._reader(earlier) as reader:
                size += reader.size
        return size

    def _read_span(self, first: int, last: int) -> list[LogRecord]:
        """Return the record of the entry `first`, and of the committed entries after it in its span, up to `last`."""
        while self._committed < first:
            self._scan(last)
        span = self._span_of(first)
        last = min(last, span.last, self._committed)
        records = []
        with self._reader(span.start.sequence) as reader:
            for record in fmt.read_records(reader, span.start.offset, span.start.chain):
                if record.type is RecordType.ENTRY and (index := fmt.decode_entry(record).index) >= first:
                    records.append(record)
                    if index == last:
                        return records
        raise EntriesUnavailable(f"segment {span.start.sequence} is damaged")

    def _span_of(self, index: int) -> _Span:
        for span in reversed(self._spans):
            if span.first <= index <= span.last:
                return span
        raise EntriesUnavailable(f"the log on disk lacks entry {index}")

    # The scan

    def _scan(self, last: int) -> None:
        """Replay a few more groups, but none after the one that commits `last`: they may not be durable yet."""
        sequence, start, chain = self._scanned
        commit = self._committed
        with self._reader(sequence) as reader:
            for record in fmt.read_records(reader, start, chain):
                if record.type is not RecordType.MARKER:
                    commit = max(commit, self._replay(record, _Position(sequence, record.offset, chain)))
                    chain = record.crc
                    continue
                # A commit index precedes the entries of its group, so it counts only at the group's end.
                self._committed, self._scanned = commit, _Position(sequence, record.end, chain)
                if commit >= last or record.end - start >= SPAN_BYTES:
                    return
        with self._reader(sequence + 1) as reader:
            header, offset = self._header(sequence + 1, reader)
        if header.chain != self._scanned.chain:
            raise EntriesUnavailable(f"segment {sequence} is damaged after byte {self._scanned.offset}")
        self._scanned = _Position(sequence + 1, offset, header.chain)

    def _replay(self, record: LogRecord, position: _Position) -> int:
        """Apply a record to the spans. Return the index that it shows to be committed, or 0."""
        if record.type is RecordType.ENTRY:
            self._add(fmt.decode_entry(record).index, position)
        elif record.type is RecordType.STATE:
            return int(fmt.STATE.unpack(record.fields)[2])
        elif record.type in (RecordType.SNAPSHOT, RecordType.RESTORE):
            if record.type is RecordType.RESTORE:
                self._spans.clear()
            return fmt.decode_snapshot(record).index
        return 0

    def _add(self, index: int, position: _Position) -> None:
        spans = self._spans
        if spans and spans[-1].last == index - 1:
            start = spans[-1].start
            if start.sequence == position.sequence and position.offset - start.offset < SPAN_BYTES:
                spans[-1].last = index
                return
        elif spans and spans[-1].last < index:
            spans.clear()
        while spans and spans[-1].first >= index:
            spans.pop()
        if spans:
            spans[-1].last = index - 1
        spans.append(_Span(position, index, index))

    # Files

    def _find(self, index: int) -> _Position:
        """Return the start of the newest segment whose first entry is not after `index`."""
        for sequence in reversed(self._paths()):
            with self._reader(sequence) as reader:
                header, offset = self._header(sequence, reader)
                records = fmt.read_records(reader, offset, header.chain)
                entry = next((record for record in records if record.type is RecordType.ENTRY), None)
            if entry is not None and fmt.decode_entry(entry).index <= index:
                return _Position(sequence, offset, header.chain)
        raise EntriesUnavailable(f"the log on disk lacks entry {index}")

    def _header(self, sequence: int, reader: Reader) -> tuple[SegmentHeader, int]:
        with suppress(RefusedLog):
            header, offset = fmt.decode_header("", reader)
            if header.sequence == sequence and self._identity.startswith(header.identity):
                return header, offset
        raise EntriesUnavailable(f"segment {sequence} is damaged, or belongs to another log")

    def _paths(self) -> dict[int, str]:
        names = filter(None, map(_NAME.fullmatch, self._disk.list(self._directory)))
        return {int(name[1], 16): f"{self._directory}/{name[0]}" for name in names}

    @contextmanager
    def _reader(self, sequence: int) -> Iterator[Reader]:
        with closing(self._open(sequence)) as file:
            yield Reader(file)

    def _open(self, sequence: int) -> File:
        # Try twice, because the log's thread may be renaming the segment.
        for _ in range(2):
            with suppress(KeyError, FileNotFoundError):
                return self._disk.open(self._paths()[sequence], writable=False)
        raise EntriesUnavailable(f"the log on disk is damaged or incomplete before segment {sequence}")
