"""The contents of an archive's objects: blocks of changes, and chunks of a store (proto/raftkv/pb/archive.proto).

An archive holds the effects of entries, not their requests. So a restore does not depend on the code that applied them,
needs no clock, and finds no login tokens. Each block says where it belongs, so a renamed object is noticed.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from google.protobuf.message import DecodeError

from raftkv.backup.archive.errors import Damaged
from raftkv.backup.archive.names import MAX_TIME_US, ArchiveSegment, BaseBackup, RestorePoint
from raftkv.pb import archive_pb2
from raftkv.protocol.wire import bytes_field, field_tag
from raftkv.replica.state.changes import EntryChanges, StateHash
from raftkv.store.mvcc.encoding import encode_tombstone

_ENTRY = field_tag(archive_pb2.ArchivedChanges, "entries")


@dataclass(slots=True)
class Applied:
    """An applied entry that waits to be archived."""

    changes: EntryChanges
    time_us: int
    """When this member applied the entry (Unix microseconds)."""
    epoch_us: int
    """Start of the clock epoch of `time_us`; 0 if this member did not lead, and so may have applied the entry late."""
    applied_at: float
    """When this member applied the entry (loop time, seconds)."""
    size_bytes: int
    is_write: bool
    """Whether the entry has changed anything besides the timeline marker."""
    too_large: bool = False
    """Whether the changes exceed `MAX_ENTRY_BYTES`, so that no log segment may hold them."""

    @property
    def point(self) -> RestorePoint:
        """The restore point just after this entry."""
        return RestorePoint(self.changes.applied_index, self.changes.revision, self.time_us)


def encode_changes(
    timeline: str, entries: Sequence[Applied], hashes: Sequence[StateHash], block_bytes: int
) -> Iterator[bytes]:
    """Yield the blocks of a log segment.

    Args:
        entries: consecutive applied entries.
        hashes: the state hashes to include in the last block.
        block_bytes: the uncompressed size after which a new block begins.
    """
    head = archive_pb2.ArchivedChanges(timeline=timeline)
    parts: list[bytes] = []
    size = 0
    for entry in entries:
        if size >= block_bytes:
            yield b"".join([head.SerializeToString(), *parts])
            parts, size = [], 0
        parts.append(bytes_field(_ENTRY, _encode_entry(entry)))
        size += len(parts[-1])
    for index, version, digest in hashes:
        head.hashes.add(index=index, version=version, digest=digest)
    yield b"".join([head.SerializeToString(), *parts])


def _encode_entry(entry: Applied) -> bytes:
    index, term, _, (revisions, keys, values, tables), hashed = entry.changes
    head = archive_pb2.ArchivedEntry(index=index, term=term, time_us=entry.time_us, hashed=hashed)
    for table, key, value, place in tables:
        head.items.add(table=table, key=key, value=value, place=place)
    if not all(values):
        values = [
            value or encode_tombstone(key, main) for main, key, value in zip(revisions, keys, values, strict=True)
        ]
    return b"".join([head.SerializeToString(), *values])


def decode_changes(segment: ArchiveSegment, blocks: Iterable[bytes]) -> Iterator[archive_pb2.ArchivedChanges]:
    """Decode the blocks of an object.

    Raises:
        Damaged: they do not hold exactly the entries that its name promises.
    """
    expected = segment.first
    for encoded in blocks:
        block = _decode(archive_pb2.ArchivedChanges, segment.name, encoded)
        end = expected + len(block.entries)
        indexes = [entry.index for entry in block.entries]
        if block.timeline != segment.timeline or indexes != [*range(expected, end)] or end > segment.last.index + 1:
            raise _foreign(segment.name)
        if not all(0 <= entry.time_us <= MAX_TIME_US for entry in block.entries):
            raise _foreign(segment.name)
        expected = end
        yield block
    if expected <= segment.last.index:
        raise Damaged(f"{segment.name} is truncated: it ends before entry {expected}")


def encode_chunks(base: BaseBackup, offset: int, data: bytes, block_bytes: int) -> Iterator[bytes]:
    """Yield the blocks for one part of a base backup.

    Args:
        offset: the position of `data` in the packed store (bytes).
        data: the contents of the part.
        block_bytes: the maximum bytes of `data` in one block.
    """
    for start in range(0, len(data), block_bytes):
        chunk = archive_pb2.ArchivedChunk(base=base.stem, offset=offset + start, data=data[start : start + block_bytes])
        yield chunk.SerializeToString()


def decode_chunk(base: BaseBackup, name: str, offset: int, encoded: bytes) -> bytes:
    """Return the bytes of the packed store that one block holds.

    Args:
        base: the base backup to which the block must belong.
        name: the name of the object, for error messages.
        offset: the position in the packed store at which the block must begin (bytes).
        encoded: the decrypted and decompressed block.

    Raises:
        Damaged: the block belongs elsewhere.
    """
    chunk = _decode(archive_pb2.ArchivedChunk, name, encoded)
    if (chunk.base, chunk.offset) != (base.stem, offset):
        raise _foreign(name)
    return chunk.data


def _decode[Block: (archive_pb2.ArchivedChanges, archive_pb2.ArchivedChunk)](
    kind: type[Block], name: str, encoded: bytes
) -> Block:
    try:
        return kind.FromString(encoded)
    except DecodeError as error:
        raise _foreign(name) from error


def _foreign(name: str) -> Damaged:
    return Damaged(f"{name} does not hold what its name says: it comes from another cluster or another place")
