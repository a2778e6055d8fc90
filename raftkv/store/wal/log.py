"""Writes the log in groups, and opens it after a crash.

`encode` runs on the event loop. `write` runs in a thread, one call at a time, and returns when the records are durable;
only then are they acknowledged, and only then is the next group written. An unreadable record therefore means:

- No marker after it: the last write was torn and never acknowledged, or the end of the log was damaged later.
- A marker of a *later* group after it: the damaged group was acknowledged. The log is refused.
- Only the marker of its own group after it: the write may be torn if a sector of the group still holds the zeros from
  before, as sectors reach a disk in any order. Otherwise the whole group was written and damaged later: the log is
  refused.

Later damage can look exactly like a torn write. So an apparently torn tail is removed only after the member is durably
marked as recovering (docs/design.md#a-shortened-log). The same mark is set if the log ends earlier than `extent.py`
says. The mark, the term and the vote are kept apart from the segments (`votes.py`).

The exception is a write that was cut short by the death of the process. The extent then proves that the write was never
acknowledged, so it is removed without the mark.
"""

import errno
import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Protocol

from raftkv.store.wal import extent, votes
from raftkv.store.wal import format as fmt
from raftkv.store.wal.cursor import Cursor
from raftkv.store.wal.format import (
    CorruptLog,
    LoggedEntry,
    LoggedSnapshot,
    LoggedState,
    LogRecord,
    RecordType,
    SegmentHeader,
    WalError,
)
from raftkv.store.wal.reader import Reader
from raftkv.store.wal.retired import delete_retired, retire
from raftkv.system.disk import FULL_ERRNOS, Disk, File

SEGMENT_BYTES = 64 << 20
FIRST_BYTES = 4 << 20
"""Size of a new log. Its segment grows to the full size only when this much is used, so a quiet member stays small."""
SHORT_SEGMENT_FACTOR = 16
"""New segments are smaller by this factor if the disk has no space for two full ones beyond its reserve."""
ZERO_AHEAD_BYTES = 256 << 10
"""Size of the regions that are zeroed in advance: a small group that enters one fills the rest with zeros.

The first write to an allocated block also changes the file's metadata, which fdatasync must then write as well. With
the zeros, one group pays for this instead of every group that reaches a new block.
"""
SMALL_GROUP_BYTES = 16 << 10
"""Maximum size of a group that is followed by zeros. Large groups would gain little from writing each block twice."""


class EntryLike(Protocol):
    """A log entry."""

    @property
    def term(self) -> int: ...
    @property
    def index(self) -> int: ...
    @property
    def kind(self) -> int: ...
    @property
    def data(self) -> bytes: ...


@dataclass(eq=False, repr=False, slots=True)
class RecordGroup:
    """Encoded records that are written together, and the state of the log after them."""

    records: bytes = b""
    chain: int = 0
    last_index: int = 0
    """Highest index of the group's entries; 0 if it has none."""
    hard_state: tuple[int, int, int] = (0, 0, 0)
    snapshot: tuple[int, int, bytes] = (0, 0, b"")
    recovered: bool = False
    """Whether writing this group clears the member's `recovering` flag, if that is set."""
    identity: bytes = b""


_NO_STATE = LoggedState(term=0, voted_for=0, commit=0)
_NO_SNAPSHOT = LoggedSnapshot(index=0, term=0, conf_state=b"")


@dataclass(slots=True)
class WalContents:
    """Contents of an opened log.

    `repaired` describes what `Wal.repair` will repair, if anything: the end of the log, or a copy of the vote. `losses`
    and `recovering` are those of `votes.Vote` after that. `lost_synced` says that the extent proves a loss, which a
    torn write cannot explain.
    """

    identity: bytes
    hard_state: LoggedState = _NO_STATE
    entries: list[LoggedEntry] = field(default_factory=list)
    snapshot: LoggedSnapshot = _NO_SNAPSHOT
    repaired: str | None = None
    losses: int = 0
    recovering: bool = False
    lost_synced: bool = False

    def add(self, record: LogRecord) -> int:
        """Apply the next record, and return its index if it is an entry, otherwise 0.

        An entry replaces all entries with the same or a higher index. A snapshot removes the entries that it covers.
        """
        if record.type is RecordType.STATE:
            self.hard_state = LoggedState(*fmt.STATE.unpack(record.fields))
        elif record.type is RecordType.SNAPSHOT:
            self.snapshot = fmt.decode_snapshot(record)
            if self.entries:
                del self.entries[: max(0, self.snapshot.index + 1 - self.entries[0].index)]
        elif record.type is RecordType.RESTORE:
            self.snapshot = fmt.decode_snapshot(record)
            self.entries.clear()
        elif record.type is RecordType.ENTRY:
            entry = fmt.decode_entry(record)
            if self.entries and entry.index <= self.entries[-1].index:
                del self.entries[max(0, entry.index - self.entries[0].index) :]
            self.entries.append(entry)
            return entry.index
        elif record.type is RecordType.IDENTITY:
            self.identity += record.data
        return 0

    def compacted(self) -> int:
        """Return the highest index that is known to be committed, and to be no longer in the log.

        This is normally the index of `snapshot`. But a lost tail may have held a later snapshot record, and the
        segments that it covered may already be deleted. The first remaining entry then shows how far the log was
        compacted, or the commit index if no entry is left.
        """
        return self.entries[0].index - 1 if self.entries else max(self.snapshot.index, self.hard_state.commit)

    def latest_vote(self) -> tuple[int, int]:
        """Return the highest term of the hard state, the snapshot and the entries, and the vote in it or 0."""
        term = max(self.snapshot.term, self.entries[-1].term if self.entries else 0)
        return (term, 0) if term > self.hard_state.term else (self.hard_state.term, self.hard_state.voted_for)


@dataclass(eq=False, repr=False, slots=True)
class _Segment:
    path: str
    sequence: int
    salt: int
    last_index: int = 0


class Log(Protocol):
    """The interface of an open log; see `Wal`."""

    def encode(
        self,
        hard_state: tuple[int, int, int] | None,
        entries: Iterable[EntryLike],
        *,
        snapshot: tuple[int, int, bytes] | None = None,
        restored: bool = False,
        recovered: bool = False,
        identity_suffix: bytes = b"",
    ) -> RecordGroup:
        """Encode records that must become durable together; see `Wal.encode`.

        Args:
            hard_state: term, vote and commit index; None: unchanged.
            snapshot: index, term and encoded conf state of a new snapshot point.
            restored: whether the snapshot came from another member, and replaces all entries.
            recovered: whether to clear the `recovering` flag.
            identity_suffix: bytes to append to the log's identity.
        """

    def write(self, groups: Sequence[RecordGroup], reserve_bytes: Callable[[], int] = int) -> None:
        """Make groups durable, in the order of encoding; see `Wal.write`."""

    def release(self, index: int) -> bool:
        """Retire old segments with no entry after `index`; see `Wal.release`."""

    def trim(self, keep_from: int, keep_bytes: int) -> int:
        """Delete retired segments; see `Wal.trim`."""

    def open_cursor(self, first: int) -> tuple[Cursor, int]:
        """Begin to read compacted entries; see `Wal.open_cursor`."""


class Wal:
    """The log of one member, open for appending.

    Invariants:
    1. The last segment is durable before `_position`, and contains only zeros after it.
    2. `_encoded` is the last encoded group, and `_written` the last durable one.
    3. After an error in `write`, every later call raises.
    4. Both copies of the vote are durable before a segment contains their term and vote.
    5. The extent names only durable segments, and no more of the last one than is durable.
    6. When `write` returns, and before it writes a group, the extent in the page cache names `_position` and this boot.
    """

    def __init__(self, disk: Disk, directory: str, identity: bytes, segment_bytes: int) -> None:
        """Initialize the fields without opening a file. Call `create` or `open` instead.

        Args:
            identity: opaque bytes that identify the member; empty if they will be read from the log.
            segment_bytes: size to allocate for each new segment.
        """
        self._disk = disk
        self._directory = directory
        self._segment_bytes = segment_bytes
        self._reserve_bytes: Callable[[], int] = int
        self._boot_id = disk.boot_id()
        self._segments: list[_Segment] = []
        self._file: File | None = None
        self._votes: votes.VoteFiles | None = None
        self._extent: File | None = None
        self._size = 0
        self._position = 0
        self._encoded = self._written = RecordGroup(identity=identity)
        self._failed: BaseException | None = None
        self._unrepaired: tuple[int, bytes] | None = None
        self._tail_lacks_marker = False
        self._lost_end = False
        self._has_extent = False

    @classmethod
    def create(cls, disk: Disk, directory: str, identity: bytes, segment_bytes: int = SEGMENT_BYTES) -> Wal:
        """Create a log in a directory that has none.

        Args:
            directory: the log's directory, which is created if necessary.
            identity: opaque bytes that identify the member. `open` returns them in `WalContents`.
            segment_bytes: size to allocate for each new segment.

        Raises:
            RefusedLog: the directory contains the vote of a log that is missing.
            OSError: the disk is full or read-only.
        """
        wal = cls(disk, directory, identity, segment_bytes)
        disk.make_directory(directory)
        # Create the vote files first, so that the existence of a segment proves that both once existed.
        wal._votes = votes.create(disk, directory, identity)
        for name in disk.list(directory):
            if name.endswith(".tmp"):
                disk.remove(f"{directory}/{name}")
        delete_retired(disk, directory)
        wal._open_extent()
        wal._rotate(0)
        return wal

    @classmethod
    def open(cls, disk: Disk, directory: str, segment_bytes: int = SEGMENT_BYTES) -> tuple[Wal, WalContents]:
        """Read the log without changing it. `repair` must be called next.

        Raises:
            CorruptLog: acknowledged records are damaged, or a segment is missing.
            LostVote: neither copy of the vote can be used.
            UnsupportedLog: another version of raftkv wrote the log.
            OSError: a file cannot be read.
        """
        wal = cls(disk, directory, b"", segment_bytes)
        return wal, wal._load()

    def repair(self) -> None:
        """Make the contents that `open` returned durable, also in both copies of the vote. Remove a torn write. Blocks.

        The last group may have been read from the page cache only: its writer may have crashed before the fsync, or
        after a failed fsync, which marks the cache as clean. It is therefore written and synced again. The torn write
        is overwritten with zeros, so that it cannot be read as records once later groups reach it.

        Raises:
            OSError: the log cannot be used.
        """
        if self._unrepaired is not None:
            assert self._file is not None, "the log is closed"
            assert self._votes is not None
            self._votes.repair()
            if self._lost_end:
                # Record the loss first, because the next steps erase the evidence of it.
                self._votes.begin_recovery()
            self._file.write(*self._unrepaired)
            self._file.sync()
            self._open_extent()
            self._disk.sync_directory(self._directory)
            self._save_extent(sync=True)
            self._unrepaired = None

    def _open_extent(self) -> None:
        path = f"{self._directory}/{extent.NAME}"
        self._extent = self._disk.open(path) if self._has_extent else self._disk.create(path, extent.BYTES)

    def _save_extent(self, *, sync: bool) -> None:
        assert self._extent is not None, "the log is closed"
        first, last = self._segments[0].sequence, self._segments[-1].sequence
        known = extent.Extent(first, last, self._size, self._position, self._boot_id or b"")
        self._extent.write(0, extent.encode(known))
        if sync:
            self._extent.sync()

    def encode(
        self,
        hard_state: tuple[int, int, int] | None,
        entries: Iterable[EntryLike],
        *,
        snapshot: tuple[int, int, bytes] | None = None,
        restored: bool = False,
        recovered: bool = False,
        identity_suffix: bytes = b"",
    ) -> RecordGroup:
        """Encode records that must become durable together. Groups must be written in the order of encoding.

        Args:
            hard_state: term, vote and commit index; None: unchanged.
            entries: the entries to append. Each replaces earlier ones with the same or a higher index.
            snapshot: index, term and encoded conf state of a snapshot, which replaces the entries up to its index.
            restored: whether the snapshot came from another member. It then also replaces entries with a higher index.
            recovered: whether to clear the `recovering` flag once the group is durable.
            identity_suffix: bytes to append to the log's identity. The headers of later segments repeat them.
        """
        last = self._encoded
        chain = last.chain
        parts = []
        if identity_suffix:
            record, chain = fmt.encode_record(RecordType.IDENTITY, identity_suffix, chain)
            parts.append(record)
        if hard_state is not None:
            record, chain = fmt.encode_record(RecordType.STATE, fmt.STATE.pack(*hard_state), chain)
            parts.append(record)
        if snapshot is not None:
            index, term, conf_state = snapshot
            kind = RecordType.RESTORE if restored else RecordType.SNAPSHOT
            record, chain = fmt.encode_record(kind, fmt.SNAPSHOT.pack(index, term) + conf_state, chain)
            parts.append(record)
        last_index = 0
        for entry in entries:
            last_index = max(last_index, entry.index)
            payload = fmt.ENTRY.pack(entry.term, entry.index, entry.kind) + entry.data
            record, chain = fmt.encode_record(RecordType.ENTRY, payload, chain)
            parts.append(record)
        self._encoded = RecordGroup(
            b"".join(parts),
            chain,
            last_index,
            hard_state or last.hard_state,
            snapshot or last.snapshot,
            recovered,
            last.identity + identity_suffix,
        )
        return self._encoded

    def write(self, groups: Sequence[RecordGroup], reserve_bytes: Callable[[], int] = int) -> None:
        """Make groups durable with one write and one fdatasync. Blocks: call it in a thread, one call at a time.

        A new term or vote costs two more writes and syncs, one for each vote file. A new segment is short unless two
        full ones fit beyond `reserve_bytes`, which is only called then. An empty file must not raise NOSPACE.

        Raises:
            WalError: this write or an earlier one failed. No later record can be acknowledged.
        """
        if self._failed is not None:
            raise WalError(f"the log failed earlier: {self._failed}")
        if self._unrepaired is not None:
            raise WalError("the log was opened and not repaired")
        self._reserve_bytes = reserve_bytes
        try:
            self._write(groups)
        except OSError as error:
            self._failed = error
            raise WalError(f"cannot write the log in {self._directory}: {error.strerror or error}") from error

    def _write(self, groups: Sequence[RecordGroup]) -> None:
        assert self._votes is not None
        term, voted_for, _ = groups[-1].hard_state
        self._votes.save(term, voted_for)
        records = b"".join(group.records for group in groups)
        needed = len(records) + fmt.MARKER_BYTES
        if self._position + needed > self._size and not self._grow(needed):
            self._rotate(needed)
        assert self._file is not None, "the log is closed"
        segment = self._segments[-1]
        marker = fmt.encode_marker(self._position + len(records), self._position, groups[-1].chain, segment.salt)
        if zeros := self._zeros_after(needed):
            self._file.expect_small_writes(self._position + needed, len(zeros))
        self._file.write(self._position, records + marker + zeros)
        self._file.sync()
        self._position += needed
        self._written = groups[-1]
        segment.last_index = max(segment.last_index, *(group.last_index for group in groups))
        self._save_extent(sync=False)
        if self._votes.current.recovering and any(group.recovered for group in groups):
            self._votes.end_recovery()

    def _zeros_after(self, group_bytes: int) -> bytes:
        end = self._position + group_bytes
        if end % ZERO_AHEAD_BYTES < group_bytes <= SMALL_GROUP_BYTES:
            return bytes(min(ZERO_AHEAD_BYTES - end % ZERO_AHEAD_BYTES, self._size - end))
        return b""

    def release(self, index: int) -> bool:
        """Retire segments that contain only entries up to `index`, except the last segment. Blocks, as `write`.

        A snapshot record of `index` or later must be durable, because the remaining entries continue from it.

        Return whether there were any. Their space stays in use until `trim`.
        """
        before = len(self._segments)
        while len(self._segments) > 1 and self._segments[0].last_index <= index:
            segment = self._segments.pop(0)
            self._save_extent(sync=True)
            with suppress(FileNotFoundError):
                retire(self._disk, segment.path, segment.last_index)
            # Sync each removal before the next one. Otherwise a crash could leave a gap between two segments.
            self._disk.sync_directory(self._directory)
        return len(self._segments) < before

    def trim(self, keep_from: int, keep_bytes: int) -> int:
        """Delete retired segments as `delete_retired` does, and return the bytes that stay. Blocks, in any thread."""
        return delete_retired(self._disk, self._directory, keep_from=keep_from, keep_bytes=keep_bytes)

    def open_cursor(self, first: int) -> tuple[Cursor, int]:
        """Return a cursor at a compacted entry, and about how many bytes of the log follow it. Blocks, in any thread.

        Raises:
            EntriesUnavailable, OSError: the entry cannot be read.
        """
        cursor = Cursor(self._disk, self._directory, self._written.identity, first)
        return cursor, cursor.bytes_until(self._segments[-1].sequence, self._position)

    def close(self) -> None:
        """Close the files."""
        if self._votes is not None:
            self._votes.close()
        if self._extent is not None:
            self._extent.close()
            self._extent = None
        self._close_segment()

    def _close_segment(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None

    def _grow(self, needed: int) -> bool:
        """Give the first segment its full size, if that makes room for `needed` more bytes. Return whether it did."""
        assert self._file is not None, "the log is closed"
        full = self._segment_bytes
        if self._segments[-1].sequence or self._position + needed > full or not self._has_room(full):
            return False
        try:
            self._file.grow(full)
        except OSError as error:
            if error.errno not in FULL_ERRNOS:
                raise
            return False
        # As for a new segment, the size is durable before any record depends on it.
        self._file.sync()
        self._size = full
        self._save_extent(sync=True)
        return True

    def _rotate(self, needed: int) -> None:
        """Start a segment with space for `needed` bytes. It has a temporary name until its header is durable."""
        sequence = self._segments[-1].sequence + 1 if self._segments else 0
        last, salt = self._written, self._disk.salt()
        header = fmt.encode_header(
            SegmentHeader(
                sequence, last.chain, salt, LoggedState(*last.hard_state), LoggedSnapshot(*last.snapshot), last.identity
            )
        )
        path = f"{self._directory}/{segment_name(sequence)}"
        file, size = self._allocate(path + ".tmp", len(header) + needed)
        file.write(0, header)
        file.sync()
        self._disk.rename(path + ".tmp", path)
        self._disk.sync_directory(self._directory)
        self._close_segment()
        self._file, self._size, self._position = file, size, len(header)
        self._segments.append(_Segment(path, sequence, salt))
        self._save_extent(sync=True)

    def _has_room(self, size: int) -> bool:
        """Return whether a segment of this size leaves a full one's space free, beyond the reserve.

        The store must still be able to flush, because only that lets the log release a segment.
        """
        return self._disk.free_bytes(self._directory) >= size + self._segment_bytes + self._reserve_bytes()

    def _allocate(self, path: str, needed: int) -> tuple[File, int]:
        if not self._segments:
            if self._disk.free_bytes(self._directory) < self._segment_bytes:
                # Do not start a member on a full disk.
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
            size = max(min(FIRST_BYTES, self._segment_bytes), needed)
            return self._disk.create(path, size), size
        size = max(self._segment_bytes, needed)
        # With more space than this, short segments do, and the caller of `trim` decides which retired ones stay.
        if self._disk.free_bytes(self._directory) < size + self._segment_bytes:
            delete_retired(self._disk, self._directory)
        try:
            if self._has_room(size):
                return self._disk.create(path, size), size
        except OSError as error:
            if error.errno not in FULL_ERRNOS:
                raise
        # Space is low, so use a short segment: deletions and compactions, which free space, also need the log.
        size = max(self._segment_bytes // SHORT_SEGMENT_FACTOR, needed)
        return self._disk.create(path, size), size

    # Opening

    def _load(self) -> WalContents:
        known = extent.read(self._disk, self._directory)
        contents, chain = self._load_segments()
        self._lost_end = contents.repaired is not None
        if known is not None:
            self._has_extent = True
            if (lost := self._compare(known, contents)) is not None:
                contents.repaired, self._lost_end = lost, True
                contents.lost_synced = self._position < known.synced
            elif self._lost_end and self._was_cut_short(known):
                contents.repaired, self._lost_end = f"{contents.repaired}, which was never acknowledged", False
        copies = votes.read_copies(self._disk, self._directory)
        vote = votes.newest(copies, contents.identity, contents.latest_vote())
        self._votes = votes.VoteFiles(self._disk, copies, vote)
        contents.hard_state = LoggedState(vote.term, vote.voted_for, contents.hard_state.commit)
        contents.losses = vote.losses + int(self._lost_end)
        contents.recovering = vote.recovering or self._lost_end
        torn = [] if contents.repaired is None else [contents.repaired]
        contents.repaired = "; ".join(torn + self._votes.repairs()) or None
        self._encoded = self._written = RecordGroup(
            b"", chain, 0, contents.hard_state, contents.snapshot, identity=contents.identity
        )
        self._file = self._disk.open(self._segments[-1].path)
        return contents

    def _compare(self, known: extent.Extent, contents: WalContents) -> str | None:
        """Check the segments against the extent. Return a description of the loss if the last one ends early.

        Raises:
            CorruptLog: a segment is missing.
        """
        first, last = self._segments[0], self._segments[-1]
        if last.sequence < known.last:
            raise CorruptLog(last.path, self._position, f"segment {known.last} is missing after this one")
        complete = bool(contents.entries) and contents.entries[0].index <= contents.snapshot.index + 1
        if first.sequence > known.first and not complete:
            raise CorruptLog(first.path, 0, f"segment {known.first} is missing before this one")
        if last.sequence > known.last:
            return None
        if self._position < known.synced:
            return f"{last.path}: lost the synced records from byte {self._position} to {known.synced}"
        if self._size < min(known.size, self._position + fmt.HEADER_BYTES):
            # The file was cut right after a group. Assume a loss: only zeros there would prove that no group followed.
            return f"{last.path}: truncated from {known.size} to {self._size} bytes"
        return None

    def _was_cut_short(self, known: extent.Extent) -> bool:
        """Return whether the incomplete last group is a write during which its process died.

        An exact extent would be proof enough. But a volume that was detached by force loses its page cache without a
        reboot, so the log must also look as a dead process leaves it: the group begins just where the extent ends, and
        its marker, which is written last, is missing.
        """
        follows = (known.last, known.synced) == (self._segments[-1].sequence, self._position)
        return known.is_exact(self._boot_id) and follows and self._tail_lacks_marker

    def _load_segments(self) -> tuple[WalContents, int]:
        """Return the contents of all segments, and the chain value after them."""
        names = [name for name in self._disk.list(self._directory) if name.endswith(".wal")]
        contents: WalContents | None = None
        chain = 0
        for name in names:
            path = f"{self._directory}/{name}"
            with closing(self._disk.open(path, writable=False)) as file:
                reader = Reader(file)
                header, offset = fmt.decode_header(path, reader)
                if name != (own := segment_name(header.sequence)):
                    raise CorruptLog(path, 0, f"the file contains segment {header.sequence}, which belongs in {own}")
                if contents is None:
                    chain = header.chain
                    contents = WalContents(header.identity, header.hard_state, snapshot=header.snapshot)
                elif header.sequence != (expected := self._segments[-1].sequence + 1):
                    raise CorruptLog(path, 0, f"segment {expected} is missing before this one")
                elif header.chain != chain:
                    raise CorruptLog(path, 0, "the segment does not continue the one before it")
                self._segments.append(_Segment(path, header.sequence, header.salt))
                chain = self._load_segment(reader, offset, chain, contents, last=name == names[-1])
        if contents is None:
            raise FileNotFoundError(f"{self._directory} holds no log")
        return contents, chain

    def _load_segment(self, reader: Reader, offset: int, chain: int, contents: WalContents, *, last: bool) -> int:
        """Add the groups of one segment to the contents, and return the chain value after the last complete one."""
        segment = self._segments[-1]
        last_group_start = group_start = offset
        group: list[LogRecord] = []
        for record in fmt.read_records(reader, offset, chain):
            offset = record.end
            if record.type is not RecordType.MARKER:
                group.append(record)
                continue
            for member in group:
                index = contents.add(member)
                if index > segment.last_index:
                    segment.last_index = index
                chain = member.crc
            group.clear()
            last_group_start, group_start = group_start, offset
        tail = read_tail(reader, group_start)
        has_marker = any(fmt.find_markers(tail, group_start, segment.salt))
        if last:
            self._tail_lacks_marker = not has_marker
            contents.repaired = end_of_log(segment.path, tail, group_start, offset, segment.salt)
            self._size, self._position = reader.size, group_start
            last_group = reader.read(last_group_start, group_start - last_group_start)
            self._unrepaired = last_group_start, last_group + bytes(len(tail))
        elif offset != group_start or has_marker:
            raise CorruptLog(segment.path, offset, "a record is damaged")
        return chain


def segment_name(sequence: int) -> str:
    """Return the name of a segment's file."""
    return f"{sequence:016x}.wal"


def read_tail(reader: Reader, group_start: int) -> bytes:
    """Return a segment from `group_start` on, without most of the zeros at its end; empty if there are only zeros."""
    used = reader.used_end(group_start) - group_start
    # Read past the last nonzero byte, because a marker may end with zeros.
    return reader.read(group_start, used + fmt.MARKER_BYTES) if used else b""


def end_of_log(path: str, tail: bytes, group_start: int, damage: int, salt: int) -> str | None:
    """Decide whether the last segment ends cleanly, with a torn write, or with corruption.

    Return a description of the torn write to remove; None for the regular end of the log.

    Args:
        path: the segment's path, for messages.
        tail: the segment from `group_start` on, as `read_tail` returns it.
        group_start: byte offset after the last complete group.
        damage: byte offset of the first unreadable record.
        salt: the random salt in the segment's header.

    Raises:
        CorruptLog: acknowledged records are damaged.
    """
    if not tail:
        return None
    for offset, start in fmt.find_markers(tail, group_start, salt):
        if start != group_start or not _has_unwritten_sector(tail[: offset + fmt.MARKER_BYTES - start], start):
            raise CorruptLog(path, damage, "a record is damaged")
    return f"{path}: removed an unfinished write at byte {group_start}"


def _has_unwritten_sector(group: bytes, start: int) -> bool:
    """Return whether any sector of a group is zero. For its first and last sector, only the group's part counts."""
    sectors = range(-(start % fmt.SECTOR_BYTES), len(group), fmt.SECTOR_BYTES)
    return any(not group[max(0, at) : at + fmt.SECTOR_BYTES].strip(b"\0") for at in sectors)
