"""A store as one stream of bytes, for another member or a backup.

    stream   length of the manifest u64 (little endian) · the manifest's file · each segment's file, in order

Segments never change, so nothing is copied first. Every value is verified before it is sent. Dead ones become zeros.
"""

import os
import struct
from collections import deque
from collections.abc import Iterator, Sequence

from raftkv.disk import Disk, File
from raftkv.pb import storage_pb2
from raftkv.storage.backend import Backend
from raftkv.storage.files import MANIFEST, RECEIVED, Files, StoreDamaged, generations
from raftkv.storage.manifest import decode_manifest, encode_manifest, tables_of
from raftkv.storage.segment import Segment, inverted, unpack_flags
from raftkv.storage.segment_file import in_pieces, read_index, read_values, rows_of
from raftkv.storage.view import Tables

_LENGTH = struct.Struct("<Q")


class Packer:
    """The last flush of a store. A thread can read it once, while the store changes."""

    def __init__(self, backend: Backend) -> None:
        self._data, segments = backend.durable
        files = [segment.file for segment in segments if segment.file is not None]
        self.size_bytes = _LENGTH.size + len(self._data) + sum(one.values_bytes + one.index_bytes for one in files)
        self._pieces = _pieces(self._data, segments)
        self._rest = memoryview(b"")

    def tables(self) -> Tables:
        """Return the tables of the store."""
        return Tables(tables_of(decode_manifest(MANIFEST, self._data)))

    def read(self, length: int) -> bytes:
        """Return the next `length` bytes, or fewer at the end. Blocks.

        Raises:
            StoreDamaged: a file cannot be read, or fails a checksum.
        """
        parts = []
        while length and (rest := self._rest or memoryview(next(self._pieces, b""))):
            parts.append(rest[:length])
            self._rest = rest[length:]
            length -= len(parts[-1])
        return b"".join(parts)

    def close(self) -> None:
        """Release the files."""
        self._pieces = iter(())


def _pieces(data: bytes, segments: Sequence[Segment]) -> Iterator[bytes]:
    yield _LENGTH.pack(len(data)) + data
    for segment, entry in zip(segments, decode_manifest(MANIFEST, data).segments, strict=True):
        assert segment.file is not None
        alive = inverted(unpack_flags(entry.dead, len(segment.keys)))
        values = read_values(segment, rows_of(alive))
        yield from in_pieces(
            next(values) if flag else bytes(size) for flag, size in zip(alive, segment.size, strict=True)
        )
        yield read_index(segment.file)


def unused_generation(disk: Disk, directory: str) -> int:
    """Return the generation for a store that is received beside a damaged one. Blocks.

    It stays the same over several attempts, so that each replaces the files of the one before.
    """
    path = os.path.join(directory, MANIFEST)
    try:
        return decode_manifest(path, disk.read(path)).generation + 1
    except (OSError, StoreDamaged):
        return min(generations(disk.list(directory)), default=0) + 1


class Unpacker:
    """Writes a packed store to a directory as it arrives, beside the store there. All methods block."""

    def __init__(self, disk: Disk, directory: str, generation: int) -> None:
        """No other store in the directory may have this `generation`."""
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
        self._expected += self._manifest.segments
        return bytes(head[end:])

    def finish(self) -> Backend:
        """Make the store durable and open it. `Backend.install` then lets it replace the other one.

        Raises:
            OSError: the disk fails.
            ValueError: the stream is incomplete.
            StoreDamaged: an index fails its checksum.
        """
        if self._manifest is None or self._expected:
            raise ValueError("the snapshot is incomplete")
        files = self._files
        files.commit(encode_manifest(self._manifest), RECEIVED)
        return Backend(files.directory, files.disk, manifest=RECEIVED)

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
