"""Writing, loading and scrubbing the file of a segment. All functions block.

    file   the values, without anything between them · `raftkvpb.SegmentIndex`

A file is written once and synced before a manifest names it, so a torn one is never read. This module runs in threads
and is not compiled, because compiled loops do not yield the interpreter to the event loop.
"""

import sys
from array import array
from collections.abc import Iterable, Iterator, MutableSequence, Sequence
from itertools import chain, compress, islice
from typing import Any

from google.protobuf.message import DecodeError

from raftkv.pb import storage_pb2
from raftkv.protocol.checksum import crc32c
from raftkv.store.engine.columns import narrowest
from raftkv.store.engine.extents import Extents
from raftkv.store.engine.files import Files, SegmentFile, StoreDamaged
from raftkv.store.engine.grouping import CHAIN_COLUMNS, SHARED_COLUMNS, grouped
from raftkv.store.engine.segment import COLUMNS, Segment, unpack_flags

CHUNK_BYTES = 1 << 20
"""Size of reads and writes. It is large because each call can lose the GIL for a whole switch interval."""
_BATCH_ROWS = 2048
"""Maximum number of values of one read. Compiled code verifies them, and keeps the GIL for about half a millisecond."""

type Source = tuple[Segment, bytes]
"""A segment, and a flag for each row: whether it is wanted."""


def write_segment(files: Files, serial: int, sources: Sequence[Source]) -> Segment | None:
    """Write the wanted rows of adjacent segments to a new, synced file. Return its segment; None if there are no rows.

    The checksums are copied, not computed again, so damage never gets a valid one.

    Raises:
        OSError: the file cannot be written. It has been removed.
        StoreDamaged: a value cannot be read, or fails its checksum.
    """
    keys = list(_gather(sources, "keys"))
    if not keys:
        return None
    keys, fields = grouped(keys, {name: _gather(sources, name) for name in COLUMNS})
    columns = {name: narrowest(values) for name, values in fields.items()}
    written = Segment(keys, columns, None, first=columns["number"][0])
    index = encode_index(written)
    values = chain.from_iterable(read_values(segment, rows_of(wanted)) for segment, wanted in sources)
    try:
        file = files.create_segment(serial, written.values_bytes + len(index))
        offset = 0
        for chunk in in_chunks(chain(values, [index])):
            file.file.write(offset, chunk)
            offset += len(chunk)
        file.file.sync()
    except Exception:
        files.remove(files.segment_path(serial))
        raise
    file.values_bytes, file.index_bytes, file.index_checksum = written.values_bytes, len(index), crc32c(index)
    written.file = file
    return written


def _gather(sources: Sequence[Source], name: str) -> Sequence[Any]:
    """Return one field of the wanted rows."""
    found: MutableSequence[Any] = [] if name == "keys" else array("q")
    for segment, wanted in sources:
        column = getattr(segment, name)
        if 0 in wanted:
            found.extend(map(column.__getitem__, rows_of(wanted)))
        elif len(sources) == 1 and isinstance(column, array):
            return column
        else:
            found.extend(iter(column))
    return found


def encode_index(segment: Segment) -> bytes:
    """Return the index of a segment as it is in its file."""
    columns = map(_encode_column, segment.columns.values())
    return storage_pb2.SegmentIndex(keys=segment.chain_keys, columns=columns).SerializeToString()


def entry_of(segment: Segment) -> storage_pb2.SegmentEntry:
    """Return the manifest's entry for a segment that has a file."""
    file = segment.file
    assert file is not None
    return storage_pb2.SegmentEntry(
        serial=file.serial,
        values_bytes=file.values_bytes,
        index_bytes=file.index_bytes,
        index_checksum=file.index_checksum,
        dead=segment.packed_dead(),
        first=segment.first,
    )


def load_segment(files: Files, entry: storage_pb2.SegmentEntry) -> Segment:
    """Open a segment and read its index, but none of its values.

    Raises:
        OSError: the file cannot be opened.
        StoreDamaged: the file is missing or truncated, or its index is damaged or does not match the entry.
    """
    file = files.open_segment(entry.serial)
    file.is_loading = True
    file.values_bytes, file.index_bytes = entry.values_bytes, entry.index_bytes
    file.index_checksum = entry.index_checksum
    if file.file.size() < (end := file.values_bytes + file.index_bytes):
        raise file.damaged(f"is truncated: it ends before byte {end}")
    try:
        index = storage_pb2.SegmentIndex.FromString(read_index(file))
        names = COLUMNS if len(index.columns) == len(COLUMNS) else COLUMNS + CHAIN_COLUMNS
        columns = dict(zip(names, map(_decode_column, index.columns), strict=True))
        _check_lengths(columns, len(index.keys))
        segment = Segment(index.keys[:], columns, file, first=columns["number"][0])
    except (DecodeError, IndexError, OverflowError, TypeError, ValueError) as error:
        raise file.damaged("has a malformed index") from error
    if segment.values_bytes != file.values_bytes or int.from_bytes(entry.dead, "big") >> segment.rows:
        raise file.damaged("does not match its entry in the manifest")
    segment.set_dead(unpack_flags(entry.dead, segment.rows))
    file.is_loading = False
    return segment


def _check_lengths(columns: dict[str, array[int]], chains: int) -> None:
    """Raise ValueError unless the columns of a segment fit each other, and its number of chains."""
    rows = len(columns["chain"]) if "chain" in columns else chains
    lengths = dict.fromkeys([*SHARED_COLUMNS, "height"], chains) | {"start": chains + 1}
    for name, column in columns.items():
        if len(column) != lengths.get(name, rows):
            raise ValueError(f"column {name} has {len(column)} elements")


def read_index(file: SegmentFile) -> bytes:
    """Return the encoded index of a segment.

    Raises:
        StoreDamaged: it cannot be read, or fails its checksum.
    """
    index = file.read(file.values_bytes, file.index_bytes)
    if crc32c(index) != file.index_checksum:
        raise file.damaged(f"fails the checksum of its index, at byte {file.values_bytes}")
    return index


def read_values(segment: Segment, rows: Iterable[int]) -> Iterator[bytes]:
    """Iterate over the values of ascending rows, with few large reads. That of a deletion is empty.

    Raises:
        StoreDamaged: a value cannot be read, or fails its checksum.
    """
    return chain.from_iterable(read_batches(segment, rows))


def read_batches(segment: Segment, rows: Iterable[int]) -> Iterator[list[bytes]]:
    """Yield the same as `read_values`, in one list for each read."""
    unread = iter(rows)
    while some := list(islice(unread, _BATCH_ROWS)):
        extents = Extents(CHUNK_BYTES, CHUNK_BYTES)
        extents.add_rows(segment, some)
        while extents.parts:
            # Removing the extent frees its values before the next ones are read.
            extent = extents.parts.pop(0)
            try:
                extent.read()
            except StoreDamaged:
                yield extent.values
                raise
            yield extent.values


def rows_of(flags: bytes) -> Iterator[int]:
    """Iterate over the rows whose flag is set."""
    return compress(range(len(flags)), flags)


def in_chunks(values: Iterable[bytes], chunk_bytes: int | None = None) -> Iterator[bytes]:
    """Join values into chunks of about `chunk_bytes`, by default `CHUNK_BYTES`."""
    chunk_bytes = chunk_bytes or CHUNK_BYTES
    parts, size = [], 0
    for value in values:
        parts.append(value)
        size += len(value)
        if size >= chunk_bytes:
            yield b"".join(parts)
            parts, size = [], 0
    if size:
        yield b"".join(parts)


def little_endian(column: array[int]) -> array[int]:
    """Convert between the byte order of this machine and that of the files."""
    if sys.byteorder == "big":
        column = column[:]
        column.byteswap()
    return column


def _encode_column(values: Sequence[int]) -> storage_pb2.Column:
    column = values if isinstance(values, array) else narrowest(values)
    return storage_pb2.Column(type=column.typecode, data=little_endian(column).tobytes())


def _decode_column(column: storage_pb2.Column) -> array[int]:
    # A copy has no spare capacity.
    return little_endian(array(column.type, column.data)[:])
