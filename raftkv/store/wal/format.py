"""Encoding and verification of the log's records, markers and segment headers.

    record   length u32 · type u8 · 3 zero bytes · crc u32 · payload · zeros up to a multiple of 8   (little endian)

`crc` is CRC-32C over length, type and payload, seeded with the crc of the previous record. So a misplaced record, or a
stale one from an earlier use of the file, does not verify. The header, which is the first record of a segment, is
seeded with 0 and contains the chain value for the next record, so a segment can be read alone.

A group of records is written and synced together and ends with a marker. A marker contains the start of its group and a
checksum of its own payload, so it can be found and verified after damaged records. Markers do not change the chain,
because groups are encoded before their offsets are known. A marker's checksum is seeded with the segment's random salt
and covers the marker's offset, so a copy of a marker inside a value does not verify.
"""

import struct
from collections.abc import Iterator
from enum import IntEnum
from typing import Final, NamedTuple

from raftkv.protocol.checksum import crc32c
from raftkv.store.wal.reader import Reader

SECTOR_BYTES: Final = 512
"""The largest unit that a disk writes atomically."""

FORMAT_VERSION = 3

_HEADER: Final = struct.Struct("<IB3xI")
_CHECKED: Final = struct.Struct("<IB")
_VERSION: Final = struct.Struct("<I")
_SEGMENT: Final = struct.Struct("<QII QQQ QQI")
_MARKER: Final = struct.Struct("<8sQI")
STATE: Final = struct.Struct("<QQQ")
ENTRY: Final = struct.Struct("<QQB")
"""Term, index and kind, which are followed by the data."""
SNAPSHOT: Final = struct.Struct("<QQ")
"""Index and term, which are followed by the conf state."""
_MAGIC: Final = b"rkvmark\x01"
HEADER_BYTES: Final = _HEADER.size
MARKER_BYTES: Final = HEADER_BYTES + _MARKER.size


class WalError(Exception):
    """The log can no longer be written, and the process must stop: a failed fsync is never retried."""


class RefusedLog(Exception):
    """The log cannot be used, and has not been changed. The message names the file and the remedy."""

    def __init__(self, message: str) -> None:
        super().__init__(message)
        # Set on the instance, because subclasses compiled by mypyc would not see a class-level default.
        self.problem = ""
        """What has been lost, without the remedy; empty if nothing has."""


class UnsupportedLog(RefusedLog):
    """Another version of raftkv wrote the log."""

    def __init__(self, path: str, found: str) -> None:
        super().__init__(
            f"{path} has {found}, so another version of raftkv wrote it. Nothing was changed. Start that version and "
            "run `raftctl snapshot save`, then create a new data directory with this version's "
            "`raftctl snapshot restore`"
        )


class LostVote(RefusedLog):
    """The member's term and vote cannot be determined for certain, or the log that belongs to them is missing."""

    def __init__(self, problem: str, remedy: str = "Remove") -> None:
        super().__init__(
            f"{problem}, so this member could break the promises of its votes. Nothing was changed. {remedy} the "
            "member (`raftctl member remove`), delete its data and add it as a new one; a cluster of one member is "
            "restored with `raftctl snapshot restore`"
        )
        self.problem = problem


class CorruptLog(RefusedLog):
    """Acknowledged records are damaged."""

    def __init__(self, path: str, offset: int, problem: str) -> None:
        super().__init__(
            f"{path}: {problem} at byte {offset}, in records that were acknowledged. Nothing was changed. "
            "Do not delete only this file. Remove the member (`raftctl member remove`), delete its data and add it as "
            "a new one. In a cluster of one, save what is intact (`raftctl snapshot salvage DATA_DIR FILE`), and "
            "restore that file"
        )
        self.path = path
        self.offset = offset
        self.problem = f"{path}: {problem} at byte {offset}"


class RecordType(IntEnum):
    """Types of records; docs/formats.md describes their payloads."""

    SEGMENT = 1
    STATE = 2
    ENTRY = 3
    MARKER = 4
    SNAPSHOT = 5
    RESTORE = 6
    IDENTITY = 7


class LogRecord(NamedTuple):
    """A verified record. Offsets are in bytes from the start of its segment.

    The payload is `fields`, whose size depends only on the type, followed by `data`.
    """

    offset: int
    end: int
    type: RecordType
    fields: bytes
    data: bytes
    crc: int


class LoggedEntry(NamedTuple):
    """An entry as the log holds it. `kind` is the value of an `EntryKind`."""

    term: int
    index: int  # type: ignore[assignment]
    kind: int
    data: bytes


class LoggedState(NamedTuple):
    """The hard state as the log holds it. `voted_for` is 0 without a vote in `term`."""

    term: int
    voted_for: int
    commit: int


class LoggedSnapshot(NamedTuple):
    """The entry up to which the log is compacted, and the encoded configuration there."""

    index: int  # type: ignore[assignment]
    term: int
    conf_state: bytes


class SegmentHeader(NamedTuple):
    """State at the start of a segment, so that it can be read without earlier segments."""

    sequence: int
    chain: int
    salt: int
    hard_state: LoggedState
    snapshot: LoggedSnapshot
    identity: bytes


_FIELD_BYTES: dict[int, int] = {
    RecordType.SEGMENT: _VERSION.size,
    RecordType.STATE: STATE.size,
    RecordType.ENTRY: ENTRY.size,
    RecordType.MARKER: _MARKER.size,
    RecordType.SNAPSHOT: SNAPSHOT.size,
    RecordType.RESTORE: SNAPSHOT.size,
    RecordType.IDENTITY: 0,
}
_HEAD_BYTES: Final = HEADER_BYTES + max(_FIELD_BYTES.values())
_TYPES: Final = {int(kind): kind for kind in RecordType}


def checksum(chain: int, data: bytes) -> int:
    """Return the CRC-32C of `data`, continued from `chain`."""
    return crc32c(data, chain)


def encode_record(kind: RecordType, payload: bytes, chain: int) -> tuple[bytes, int]:
    """Encode a record, and return it with the next chain value."""
    length = len(payload)
    crc = checksum(chain, _CHECKED.pack(length, kind) + payload)
    return b"".join((_HEADER.pack(length, kind, crc), payload, bytes(-(HEADER_BYTES + length) % 8))), crc


def decode_entry(record: LogRecord) -> LoggedEntry:
    """Return the entry in an ENTRY record."""
    term, index, kind = ENTRY.unpack(record.fields)
    return LoggedEntry(term, index, kind, record.data)


def decode_snapshot(record: LogRecord) -> LoggedSnapshot:
    """Return the snapshot in a SNAPSHOT or RESTORE record."""
    index, term = SNAPSHOT.unpack(record.fields)
    return LoggedSnapshot(index, term, record.data)


def encode_marker(offset: int, group_start: int, chain: int, salt: int) -> bytes:
    """Encode the marker that ends a group of records.

    Args:
        offset: the marker's own byte offset in the segment.
        group_start: byte offset of the group's first record.
        chain: the checksum of the previous record, which seeds this record's.
        salt: the random salt in the segment's header.
    """
    record, _crc = encode_record(RecordType.MARKER, _marker_payload(offset, group_start, salt), chain)
    return record


def _marker_payload(offset: int, group_start: int, salt: int) -> bytes:
    return _MARKER.pack(_MAGIC, group_start, checksum(salt, struct.pack("<QQ", group_start, offset)))


def encode_header(header: SegmentHeader) -> bytes:
    """Encode the first record of a segment."""
    sequence, chain, salt, hard_state, (index, term, conf_state), identity = header
    fields = _SEGMENT.pack(sequence, chain, salt, *hard_state, index, term, len(conf_state))
    record, _crc = encode_record(RecordType.SEGMENT, _VERSION.pack(FORMAT_VERSION) + fields + conf_state + identity, 0)
    return record


def decode_header(path: str, reader: Reader) -> tuple[SegmentHeader, int]:
    """Decode the first record of a segment, and return it with the offset of the next.

    Raises:
        CorruptLog: the record does not verify.
        UnsupportedLog: it has another format version.
    """
    record = read_record(reader, 0, 0)
    if record is None or record.type is not RecordType.SEGMENT:
        raise CorruptLog(path, 0, "the segment header is damaged")
    (version,) = _VERSION.unpack(record.fields)
    if version != FORMAT_VERSION:
        raise UnsupportedLog(path, f"format version {version} (expected {FORMAT_VERSION})")
    if len(record.data) < _SEGMENT.size:
        raise CorruptLog(path, 0, "the segment header is damaged")
    sequence, chain, salt, term, vote, commit, index, snapshot_term, size = _SEGMENT.unpack_from(record.data)
    rest = record.data[_SEGMENT.size :]
    hard_state, snapshot = LoggedState(term, vote, commit), LoggedSnapshot(index, snapshot_term, rest[:size])
    return SegmentHeader(sequence, chain, salt, hard_state, snapshot, rest[size:]), record.end


def read_records(reader: Reader, offset: int, chain: int) -> Iterator[LogRecord]:
    """Read and verify records, starting at `offset`, up to the first one that is not valid."""
    while (record := read_record(reader, offset, chain)) is not None:
        yield record
        offset = record.end
        if record.type is not RecordType.MARKER:
            chain = record.crc


def read_record(reader: Reader, offset: int, chain: int) -> LogRecord | None:
    """Read and verify the record at `offset`; None if there is no valid record."""
    head = reader.read(offset, _HEAD_BYTES)
    if len(head) < HEADER_BYTES:
        return None
    length, kind, crc = _HEADER.unpack_from(head)
    start = offset + HEADER_BYTES
    field_bytes = _FIELD_BYTES.get(kind)
    if field_bytes is None or length < field_bytes or start + length > reader.size:
        return None
    fields = head[HEADER_BYTES : HEADER_BYTES + field_bytes]
    data = reader.read(start + field_bytes, length - field_bytes)
    if checksum(checksum(chain, head[: _CHECKED.size] + fields), data) != crc:
        return None
    return LogRecord(offset, start + length + -(HEADER_BYTES + length) % 8, _TYPES[kind], fields, data, crc)


def find_markers(data: bytes, base: int, salt: int) -> Iterator[tuple[int, int]]:
    """Yield the offset of each valid marker and the start of its group. `data` is a segment from offset `base` on."""
    position = data.find(_MAGIC)
    while position >= 0:
        payload = data[position : position + _MARKER.size]
        if len(payload) == _MARKER.size:
            offset, group_start = base + position - HEADER_BYTES, _MARKER.unpack(payload)[1]
            if group_start <= offset and payload == _marker_payload(offset, group_start, salt):
                yield offset, group_start
        position = data.find(_MAGIC, position + 1)
