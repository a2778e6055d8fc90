"""A store as one stream of bytes, for another member or a backup.

    stream   length of the manifest u64 (little endian) · the manifest's file · each segment's file, in order

The manifest includes the changes of its delta files, so these are not sent.

Segments never change, so nothing is copied first. Every value is verified before it is sent. Dead ones become zeros.
A damaged index is encoded again from memory, and the reader may supply a copy of a damaged value.
"""

import contextlib
import os
import struct
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import cast

from raftkv.pb import storage_pb2
from raftkv.protocol.checksum import crc32c
from raftkv.store.engine.backend import Backend
from raftkv.store.engine.files import MANIFEST, RECEIVED, Files, StoreDamaged, generations
from raftkv.store.engine.manifest import decode_manifest, encode_manifest, meta_of, segments_of
from raftkv.store.engine.segment import Segment, inverted, unpack_flags
from raftkv.store.engine.segment_file import encode_index, in_chunks, read_index, read_values, rows_of
from raftkv.store.engine.view import Tables
from raftkv.system.disk import Disk, File

_LENGTH = struct.Struct("<Q")


class DamagedValue:
    """A value that cannot be read, and what identifies an intact copy of it."""

    def __init__(self, segment: Segment, row: int, damage: StoreDamaged) -> None:
        self.revision = segment.mod_revision[row]
        self.sub_revision = segment.sub_revision[row]
        self.damage = damage
        self._expected = segment.size[row], segment.checksum[row]

    def matches(self, value: bytes) -> bool:
        """Return whether a value has the size and the checksum that this one was written with."""
        return (len(value), crc32c(value)) == self._expected


class Packer:
    """Streams a store as of its last flush. A thread can read the stream once, while the store changes."""

    def __init__(self, backend: Backend) -> None:
        (self._data, segments), deltas = backend.durable, [part.data for part in backend.deltas.parts]
        if deltas:
            manifest = decode_manifest(MANIFEST, self._data)
            del manifest.deltas[:]
            self._data = encode_manifest(manifest)
        files = [segment.file for segment in segments if segment.file is not None]
        manifest_bytes = len(self._data) + backend.deltas.size_bytes
        self.size_bytes = _LENGTH.size + manifest_bytes + sum(one.values_bytes + one.index_bytes for one in files)
        self._chunks = _chunks(self._data, deltas, segments)
        self._rest = memoryview(b"")
        self.missing: DamagedValue | None = None
        """The value at which `read` has stopped, until `supply` replaces it."""

    def meta(self) -> Tables:
        """Return the table `META` of the store."""
        return meta_of(decode_manifest(MANIFEST, self._data))

    def read(self, length: int) -> bytes:
        """Return the next `length` bytes, or fewer at the end. Blocks.

        Raises:
            StoreDamaged: a value cannot be read, or fails its checksum. No bytes were consumed, and `missing` is set.
        """
        parts: list[memoryview] = []
        while length and self.missing is None:
            if not self._rest:
                chunk = next(self._chunks, b"")
                if isinstance(chunk, DamagedValue):
                    self.missing, self._rest = chunk, memoryview(b"".join(parts))
                    break
                if not chunk:
                    break
                self._rest = memoryview(chunk)
            parts.append(self._rest[:length])
            self._rest = self._rest[length:]
            length -= len(parts[-1])
        if self.missing is not None:
            raise self.missing.damage
        return b"".join(parts)

    def supply(self, value: bytes) -> int:
        """Replace the `missing` value with an intact copy, which the caller has checked with `DamagedValue.matches`.

        Return the number of unread bytes in the stream up to the end of that value.
        """
        self.missing, self._rest = None, memoryview(b"".join((self._rest, value)))
        return len(self._rest)

    def close(self) -> None:
        """Release the files."""
        self._chunks, self.missing = iter(()), None


def _chunks(data: bytes, deltas: Sequence[bytes], segments: Sequence[Segment]) -> Iterator[bytes | DamagedValue]:
    if deltas:
        data = encode_manifest(decode_manifest(MANIFEST, data), deltas)
    yield _LENGTH.pack(len(data)) + data
    for segment, entry in zip(segments, segments_of(decode_manifest(MANIFEST, data)), strict=True):
        alive = inverted(unpack_flags(entry.dead, segment.rows))
        values = _values(segment, list(rows_of(alive)))
        padded = (next(values) if flag else bytes(size) for flag, size in zip(alive, segment.size, strict=True))
        for kind, run in groupby(padded, type):
            if kind is DamagedValue:
                yield from run
            else:
                yield from in_chunks(cast("Iterator[bytes]", run))
        yield _index(segment)


def _values(segment: Segment, rows: Sequence[int]) -> Iterator[bytes | DamagedValue]:
    done = 0
    with contextlib.suppress(StoreDamaged):
        for value in read_values(segment, rows):
            yield value
            done += 1
    # After damage, read the remaining values one by one: a large read does not tell which of them are damaged.
    for row in rows[done:]:
        try:
            yield segment.read(row) if segment.size[row] else b""
        except StoreDamaged as damage:
            yield DamagedValue(segment, row, damage)


def _index(segment: Segment) -> bytes:
    assert segment.file is not None
    try:
        return read_index(segment.file)
    except StoreDamaged:
        index = encode_index(segment)
        if crc32c(index) != segment.file.index_checksum:
            raise
        return index


def unused_generation(disk: Disk, directory: str) -> int:
    """Return the generation for a store that is received beside a damaged one. Blocks.

    It stays the same over several attempts, so that each replaces the files of the one before.
    """
    path = os.path.join(directory, MANIFEST)
    try:
        return decode_manifest(path, disk.read(path)).generation + 1
    except OSError, StoreDamaged:
        return min(generations(disk.list(directory)), default=0) + 1


class Unpacker:
    """Writes a packed store to a directory as it arrives, beside the store there. All methods block."""

    def __init__(self, disk: Disk, directory: str, generation: int) -> None:
        """Prepare to receive a store as `generation`, which no other store in the directory may have."""
        self._files = Files(disk, directory, generation)
        self._head = bytearray()
        self._manifest: storage_pb2.Manifest | None = None
        self._expected: deque[storage_pb2.SegmentEntry] = deque()
        self._file: File | None = None
        self._offset = 0

    def write(self, data: bytes) -> None:
        """Write the next bytes.

        Raises:
            OSError: the disk fails.
            ValueError: the stream has ended already.
            StoreDamaged: its manifest fails its checksum.
            UnsupportedFormat: another version of raftkv has written it.
        """
        if self._manifest is None:
            data = self._take_manifest(data)
        while data:
            if not self._expected:
                raise ValueError("the snapshot continues after its last segment")
            entry = self._expected[0]
            size = entry.values_bytes + entry.index_bytes
            if self._file is None:
                self._file = self._files.disk.create(self._files.segment_path(entry.serial), size)
            part, data = data[: size - self._offset], data[size - self._offset :]
            self._file.write(self._offset, part)
            self._offset += len(part)
            if self._offset == size:
                self._file.sync()
                self._close()
                self._expected.popleft()

    def _take_manifest(self, data: bytes) -> bytes:
        """Collect the start of the stream, and return the bytes that follow the manifest."""
        head = self._head
        head += data
        if len(head) < _LENGTH.size or len(head) < (end := _LENGTH.size + _LENGTH.unpack_from(head)[0]):
            return b""
        self._manifest = decode_manifest("the manifest of the snapshot", bytes(head[_LENGTH.size : end]))
        self._manifest.generation = self._files.generation
        self._expected += segments_of(self._manifest)
        return bytes(head[end:])

    def finish(self, max_index_bytes: int = 0) -> Backend:
        """Make the store durable and open it. `Backend.install` then lets it replace the other one.

        `Backend` explains `max_index_bytes`.

        Raises:
            OSError: the disk fails.
            ValueError: the stream is incomplete.
            StoreDamaged: an index fails its checksum.
        """
        if self._manifest is None or self._expected:
            raise ValueError("the snapshot is incomplete")
        files = self._files
        files.commit(encode_manifest(self._manifest), RECEIVED)
        return Backend(files.directory, files.disk, manifest=RECEIVED, max_index_bytes=max_index_bytes)

    def discard(self) -> None:
        """Remove everything that was written.

        Raises:
            OSError: the disk fails.
        """
        self._close()
        self._files.remove(self._files.path(RECEIVED))
        self._files.remove_all()

    def _close(self) -> None:
        if self._file is not None:
            self._file.close()
        self._file, self._offset = None, 0
