"""Delta files, which hold the older part of the manifest, so that a flush writes only what has changed.

The list of segments and the tables are a sequence of changes: those of each delta file, oldest first, and then those in
the manifest's own file. A flush adds its changes to the latter. Once they exceed `INLINE_BYTES`, they move to a new
delta file. The table `META` is small, and always stays whole in the manifest's file.

A delta file is a `raftkvpb.Manifest` with only segments and tables. Like a segment, it never changes, and it counts
only when a manifest names it and holds its checksum. Its bytes stay in memory, so merges and snapshots read nothing.
"""

import logging
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from google.protobuf.message import DecodeError

from raftkv.pb import storage_pb2
from raftkv.protocol.checksum import crc32c
from raftkv.store.engine.files import MANIFEST, Files, StoreDamaged
from raftkv.store.engine.manifest import (
    apply_changes,
    decode_manifest,
    encode_changes,
    encode_manifest,
    is_well_formed,
    segments_of,
)
from raftkv.store.engine.view import META
from raftkv.system.disk import Disk, write_file

logger = logging.getLogger(__name__)

INLINE_BYTES = 2048
"""Maximum size of the changes in the manifest's own file. With the metadata, that file then fits in one page."""
MERGE_RATIO = 5
"""Size of all later changes, as a multiple of a file's own size, at which it is merged with them."""
ITEM_BYTES = 8
"""Upper estimate of the tags and lengths of one encoded item of a table, or of one segment's entry."""


class Delta(NamedTuple):
    """One delta file."""

    serial: int
    checksum: int
    data: bytes


class Deltas:
    """The delta files that one manifest names. This object never changes, so any thread may use it.

    Invariants:
    1. The later files together are less than `MERGE_RATIO` times as large as each file. So the files are few, and a
       change is copied only a logarithmic number of times.
    2. The files that a flush keeps are at most twice as large as the tables and the list of segments.
    """

    def __init__(self, parts: Sequence[Delta], entries: Mapping[int, bytes], next_serial: int) -> None:
        """`parts` are the files, oldest first. `entries` has the encoded entry of each segment in use, by serial."""
        self.parts = parts
        self.size_bytes = sum(len(part.data) for part in parts)
        self._entries = entries
        self._entries_bytes = _size_bytes(entries)
        self._next_serial = next_serial

    def dead_bytes(self, tables_bytes: int) -> int:
        """Return the size of the outdated changes in the files, if the encoded tables take `tables_bytes`."""
        return max(0, self.size_bytes - tables_bytes - self._entries_bytes)

    def first_damaged(self, files: Files) -> int:
        """Return the place of the first file that does not read as it was written, or the number of files. Blocks."""
        for at, part in enumerate(self.parts):
            path = files.delta_path(part.serial)
            try:
                problem = "" if files.disk.read(path) == part.data else "is damaged"
            except OSError as error:
                problem = f"cannot be read ({error.strerror or error})"
            if problem:
                logger.warning("%s %s, and is written again from memory: check the disk", path, problem)
                return at
        return len(self.parts)

    def write_next(
        self, files: Files, previous: bytes, manifest: storage_pb2.Manifest, *, tables_bytes: int, max_kept: int
    ) -> tuple[bytes, Deltas]:
        """Write and sync a new delta file if one is due. Return the next manifest's file, and its deltas. Blocks.

        Args:
            previous: the file of the manifest that names these deltas; empty for a new store.
            manifest: the next state: all segments, all of `META`, and the changes of the other tables.
            tables_bytes: the size of all tables in that state, if they were encoded.
            max_kept: the maximum number of files that stay. Later ones are merged.

        Raises:
            OSError: the file cannot be written. It has been removed.
        """
        entries = _encoded(manifest.segments)
        changes = storage_pb2.Manifest(tables=manifest.tables, segments=self._changed(manifest, entries))
        earlier = [decode_manifest(MANIFEST, previous)] if previous else []
        changes = _merge([*earlier, changes], is_oldest=not self.parts)
        is_half_dead = self.size_bytes > 2 * (tables_bytes + _size_bytes(entries))
        kept = 0 if is_half_dead else min(max_kept, self._unmerged(changes.ByteSize()))
        parts = [*self.parts[:kept]]
        if merged := [storage_pb2.Manifest.FromString(part.data) for part in self.parts[kept:]]:
            changes = _merge([*merged, changes], is_oldest=not kept)
        if changes.ByteSize() > INLINE_BYTES:
            parts.append(_write(files, self._next_serial, changes.SerializeToString()))
            changes = storage_pb2.Manifest()
        root = storage_pb2.Manifest(
            generation=manifest.generation,
            end=manifest.end,
            swept=manifest.swept,
            segments=changes.segments,
            tables=[*(table for table in manifest.tables if table.name == META), *changes.tables],
            deltas=[storage_pb2.DeltaEntry(serial=part.serial, checksum=part.checksum) for part in parts],
        )
        return encode_manifest(root), Deltas(parts, entries, self._next_serial + (len(parts) > kept))

    def _unmerged(self, changes_bytes: int) -> int:
        """Return the number of files that are large enough to stay (invariant 1), if changes of this size follow."""
        if changes_bytes > INLINE_BYTES:
            later_bytes = self.size_bytes + changes_bytes
            for at, part in enumerate(self.parts):
                later_bytes -= len(part.data)
                if MERGE_RATIO * len(part.data) <= later_bytes:
                    return at
        return len(self.parts)

    def _changed(
        self, manifest: storage_pb2.Manifest, entries: Mapping[int, bytes]
    ) -> Iterator[storage_pb2.SegmentEntry]:
        """Yield the changes that lead to the segments of `manifest`, whose encoded form is `entries`."""
        for serial in self._entries:
            if serial not in entries:
                yield storage_pb2.SegmentEntry(serial=serial, removed=True)
        yield from (entry for entry in manifest.segments if entries[entry.serial] != self._entries.get(entry.serial))


def read_manifest(disk: Disk, path: str) -> storage_pb2.Manifest:
    """Read the manifest at `path` with the changes of its deltas, without opening its store. Blocks.

    Raises:
        OSError: a file cannot be read.
        StoreDamaged: a delta file is missing, or a file fails its checksum.
        UnsupportedFormat: the manifest has another version.
    """
    manifest = decode_manifest(path, disk.read(path))
    current, _ = load_deltas(Files(disk, os.path.dirname(path), manifest.generation), manifest)
    return current


def load_deltas(files: Files, manifest: storage_pb2.Manifest) -> tuple[storage_pb2.Manifest, Deltas]:
    """Read the files that a manifest names. Return a manifest with all changes, and the deltas. Blocks.

    Raises:
        OSError: a file cannot be read.
        StoreDamaged: a file is missing, or fails its checksum.
    """
    whole, parts = storage_pb2.Manifest(), []
    for entry in manifest.deltas:
        path = files.delta_path(entry.serial)
        try:
            data = files.disk.read(path)
        except FileNotFoundError:
            raise StoreDamaged(path, "is missing") from None
        except OSError as error:
            error.filename = path
            raise
        if crc32c(data) != entry.checksum:
            raise StoreDamaged(path, "fails its checksum")
        try:
            whole.MergeFromString(data)
        except DecodeError as error:
            raise StoreDamaged(path, "is malformed") from error
        if not is_well_formed(whole):
            raise StoreDamaged(path, "is malformed")
        parts.append(Delta(entry.serial, entry.checksum, data))
    whole.MergeFrom(manifest)
    return whole, Deltas(parts, _encoded(segments_of(whole)), max((part.serial for part in parts), default=0) + 1)


def _encoded(entries: Iterable[storage_pb2.SegmentEntry]) -> dict[int, bytes]:
    return {entry.serial: entry.SerializeToString() for entry in entries}


def _size_bytes(entries: Mapping[int, bytes]) -> int:
    return sum(map(len, entries.values())) + ITEM_BYTES * len(entries)


def _merge(manifests: Iterable[storage_pb2.Manifest], *, is_oldest: bool) -> storage_pb2.Manifest:
    """Return the last change of each segment and item, except `META`.

    If no changes come before these (`is_oldest`), deletions are applied and dropped.
    """
    segments: dict[int, storage_pb2.SegmentEntry] = {}
    tables: dict[bytes, dict[bytes, bytes | None]] = {}
    for manifest in manifests:
        segments.update((entry.serial, entry) for entry in manifest.segments)
        for table in manifest.tables:
            if table.name != META:
                items = tables.setdefault(table.name, {})
                if is_oldest:
                    apply_changes(items, table)
                else:
                    items.update(zip(table.keys[:], table.values[:], strict=True))
                    items.update(dict.fromkeys(table.deleted[:]))
    merged = storage_pb2.Manifest(segments=[one for one in segments.values() if not (is_oldest and one.removed)])
    for name, items in tables.items():
        merged.tables.extend(encode_changes(name, items))
    return merged


def _write(files: Files, serial: int, data: bytes) -> Delta:
    path = files.delta_path(serial)
    try:
        write_file(files.disk, path, data)
    except Exception:
        files.remove(path)
        raise
    return Delta(serial, crc32c(data), data)
