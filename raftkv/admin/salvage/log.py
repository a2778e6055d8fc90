"""Reads every entry that the files of a log still hold, also after damage and before the last snapshot point.

A member refuses a log with a damaged record. A salvage needs only the entries after those that the store has applied,
so it continues at the next intact group, and then checks whether any of these entries is missing.
"""

import errno
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from typing import NamedTuple

from raftkv.raft import Entry, EntryKind
from raftkv.store.wal import CorruptLog, LostVote, Wal, extent, votes
from raftkv.store.wal import format as fmt
from raftkv.store.wal.format import LogRecord, RecordType, SegmentHeader
from raftkv.store.wal.log import read_tail
from raftkv.store.wal.reader import Reader
from raftkv.system.disk import OsDisk

_ALIGNMENT_BYTES = 8
_CRC_BYTES = 4


@dataclass(slots=True)
class Run:
    """A sequence of log entries without gaps. Damage or missing entries split a log into several runs."""

    entries: list[Entry] = field(default_factory=list)
    commit: int = 0
    """Highest index that is known to be committed."""
    after_damage: bool = False

    def term(self, index: int) -> int | None:
        """Return the term of an entry; None if it is not here."""
        at = index - self.entries[0].index if self.entries else -1
        return self.entries[at].term if 0 <= at < len(self.entries) else None

    def continues(self, index: int, term: int) -> bool:
        """Return whether this run can be replayed on a store whose last applied entry has this index and term."""
        if not self.entries:
            return self.commit == index
        return self.entries[0].index == index + 1 or self.term(index) == term

    def append(self, entry: Entry) -> None:
        """Add an entry, which replaces those with the same or a higher index."""
        if self.entries:
            del self.entries[max(0, entry.index - self.entries[0].index) :]
        self.entries.append(entry)

    def join(self, later: Run) -> bool:
        """Add the entries of a later run if they provably follow these. Return whether they do."""
        if not later.entries:
            return False
        first = later.entries[0]
        term = self.term(first.index - 1)
        # The runs fit together if the entry before `first` is committed or has the same term, because one leader wrote
        # all entries of a term (Log Matching, dissertation section 3.5).
        if term is None or (term != first.term and self.commit < first.index - 1):
            return False
        for entry in later.entries:
            self.append(entry)
        self.commit = max(self.commit, later.commit)
        return True


class Continuation(NamedTuple):
    """The log entries to replay on a store, and whether later ones may be lost."""

    run: Run
    """The entries. The store may already have applied the first of them."""
    loss: str
    """Why acknowledged entries may be missing after `run`; empty if none is."""


class ReadableLog:
    """The entries and metadata that can still be read from a write-ahead log, which may be damaged."""

    def __init__(self, directory: str) -> None:
        """Read the log in a directory, without changing it. Blocks.

        Raises:
            UnsupportedLog: another version of raftkv wrote it.
            OSError: a file cannot be read, for a reason other than an I/O error.
        """
        self._disk, self._directory = OsDisk(opens_read_only=True), directory
        self.identity = b""
        """The encoded identity; empty if no segment has an intact header."""
        self.snapshot_index = 0
        """Index of the last snapshot point."""
        self.batches: list[bytes] = []
        """The data of all normal entries, including those that were replaced."""
        self.damage = ""
        """Why a member would refuse this log; empty if it would not."""
        self._runs: list[Run] = []
        self._end = (-1, 0)
        """Sequence number of the last segment, and the end of its last complete group (bytes)."""
        self._loss = ""
        self._ask_wal()
        self._read()

    def after(self, index: int, term: int) -> Continuation:
        """Return the entries to replay on a store whose last applied entry has this index and term."""
        run = next((run for run in reversed(self._runs) if run.continues(index, term)), Run(commit=index))
        last = run.entries[-1].index if run.entries else index
        if not self._runs or run is not self._runs[-1] or run.commit > last:
            return Continuation(run, self.damage or self._loss or "the log does not continue the store")
        return Continuation(run, self._loss)

    def _ask_wal(self) -> None:
        """Open the log as a member would, and record any damage or lost tail.

        Only `Wal.open` can tell an unfinished write from a loss.
        """
        try:
            wal, contents = Wal.open(self._disk, self._directory)
        except (CorruptLog, LostVote) as error:
            self.damage = error.problem
        except FileNotFoundError:
            self.damage = f"{self._directory} holds no log"
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            self.damage = f"a file in {self._directory} cannot be read"
        else:
            wal.close()
            if contents.recovering:
                self._loss = "the end of the log is incomplete, and may have been acknowledged"

    def _read(self) -> None:
        runs = [Run()]
        for item in self._items():
            if item is None:
                runs.append(Run(after_damage=True))
            elif isinstance(item, SegmentHeader):
                self.identity, self.snapshot_index = item.identity, item.snapshot.index
                runs[-1].commit = max(runs[-1].commit, item.hard_state.commit, self.snapshot_index)
            else:
                self._add(item, runs)
        ends_in_damage = runs[-1].after_damage and not runs[-1].entries
        for run in runs:
            if (run.entries or not run.after_damage) and not (self._runs and self._runs[-1].join(run)):
                self._runs.append(run)
        if self.damage and (ends_in_damage or not self._end_is_confirmed()):
            self._loss = self.damage

    def _add(self, record: LogRecord, runs: list[Run]) -> None:
        if record.type is RecordType.IDENTITY:
            return
        if record.type is RecordType.ENTRY:
            term, index, kind, data = fmt.decode_entry(record)
            if runs[-1].entries and index > runs[-1].entries[-1].index + 1:
                runs.append(Run(commit=runs[-1].commit))
            runs[-1].append(Entry(term, index, EntryKind(kind), data))
            if kind == EntryKind.NORMAL:
                self.batches.append(data)
            return
        if record.type is RecordType.STATE:
            commit = fmt.STATE.unpack(record.fields)[2]
        else:
            commit = self.snapshot_index = fmt.decode_snapshot(record).index
        if record.type is RecordType.RESTORE:
            # The commit index that precedes this record is about the received store, not about the replaced entries.
            runs[-1:] = [Run(commit=runs[-1].commit)]
        runs[-1].commit = max(runs[-1].commit, commit)

    def _end_is_confirmed(self) -> bool:
        """Return whether the extent file and the vote files confirm that the log was read to its true end."""
        known = extent.read(self._disk, self._directory)
        copies = [copy.vote for copy in votes.read_copies(self._disk, self._directory) if copy.vote is not None]
        return (
            known is not None
            and (known.last, known.synced) <= self._end
            and bool(copies)
            and not max(copies).recovering
        )

    def _items(self) -> Iterator[SegmentHeader | LogRecord | None]:
        """Yield the header of each segment, followed by the records of the segment's complete groups.

        None marks a gap in the log: a damaged group, or a segment that is missing, damaged or unreadable.
        """
        chain: int | None = None
        for name in self._disk.list(self._directory):
            if not name.endswith(".wal"):
                continue
            path = f"{self._directory}/{name}"
            try:
                with closing(self._disk.open(path)) as file:
                    reader = Reader(file)
                    header, offset = fmt.decode_header(path, reader)
                    last_sequence, _ = self._end
                    # A segment continues the previous one if it has the next number and the expected chain value.
                    if chain is not None and (header.sequence, header.chain) != (last_sequence + 1, chain):
                        yield None
                    yield header
                    chain, self._end = header.chain, (header.sequence, offset)
                    for group, end, after in _groups(reader, offset, header):
                        chain, self._end = after, (header.sequence, end)
                        if group is None:
                            yield None
                        else:
                            yield from group
            except CorruptLog:
                # The header is damaged, so skip the whole segment. A stored value may contain bytes that look like a
                # marker, and only the salt in the header tells those bytes from a real marker.
                yield None
            except OSError as error:
                if error.errno != errno.EIO:
                    raise
                yield None


def _groups(reader: Reader, offset: int, header: SegmentHeader) -> Iterator[tuple[list[LogRecord] | None, int, int]]:
    """Yield each complete group of a segment, or None for damage, with the offset and the chain value after it."""
    chain = header.chain
    while True:
        group: list[LogRecord] = []
        for record in fmt.read_records(reader, offset, chain):
            if record.type is not RecordType.MARKER:
                group.append(record)
                continue
            offset, chain = record.end, group[-1].crc if group else chain
            yield group, offset, chain
            group = []
        if not (tail := read_tail(reader, offset)):
            return
        resumed = _next_group(reader, tail, offset, header.salt)
        offset, chain = resumed or (offset, chain)
        yield None, offset, chain
        if resumed is None:
            return


def _next_group(reader: Reader, tail: bytes, base: int, salt: int) -> tuple[int, int] | None:
    """Return the offset and the chain value after the first usable marker in `tail`, which begins at offset `base`.

    The chain value is the checksum of the record before the marker. Damage hides where that record begins, so every
    possible place is tried. The marker's own checksum verifies with exactly one value.
    """
    for marker, start in fmt.find_markers(tail, base, salt):
        for record in range(marker - _ALIGNMENT_BYTES, max(start, base) - 1, -_ALIGNMENT_BYTES):
            end = record - base + fmt.HEADER_BYTES
            chain = int.from_bytes(tail[end - _CRC_BYTES : end], "little")
            if fmt.read_record(reader, marker, chain) is not None:
                return marker + fmt.MARKER_BYTES, chain
    return None
