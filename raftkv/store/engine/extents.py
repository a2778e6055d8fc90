"""Extents: values that lie close together in a segment, and are read with one system call.

A call costs several times as much as copying and verifying a small value. The bytes between the values are read too,
but not used, so damage there does not matter.
"""

from raftkv.store.engine.segment import Segment


class Extent:
    """Some values of one segment, in the order of their file. `Extents` fills it."""

    __slots__ = ("_bounds", "_rows", "end", "last_row", "segment", "start", "values")

    def __init__(self, segment: Segment, start: int) -> None:
        """Begin an empty extent at byte `start` of the segment's file."""
        self.segment = segment
        self.start = start
        self.end = start
        self.last_row = -1
        self._rows: list[int] = []
        self._bounds: list[int] = []
        """The start and the end of each value, in bytes from the start of the extent."""
        self.values: list[bytes] = []
        """The verified values, once they are read. That of a deletion is empty."""

    def add(self, row: int, start: int, size: int) -> None:
        """Append the value of a row, which has `size` bytes from `start` on."""
        self.last_row, self.end = row, start + size
        self._rows.append(row)
        self._bounds.append(start - self.start)
        self._bounds.append(self.end - self.start)

    def read_cached(self) -> bool:
        """Read the values if that is possible without waiting for the disk, and return whether it was.

        Raises:
            StoreDamaged: a value fails its checksum.
        """
        file = self.segment.file
        if file is None:
            stored = self.segment.values
            self.values = [stored[row] for row in self._rows]
            return True
        data = file.file.read_cached(self.start, self.end - self.start)
        if data is None:
            return False
        self._split(data)
        return True

    def read(self) -> None:
        """Read the values. Blocks.

        Raises:
            StoreDamaged: a value cannot be read, or fails its checksum. `values` has those before it.
        """
        file, data = self.segment.file, b""
        if file is None:
            self.read_cached()
            return
        if len(self._rows) > 1 and self.end > self.start:
            try:
                data = file.file.read(self.start, self.end - self.start)
            except OSError:
                data = b""
        self._split(data)

    def _split(self, data: bytes) -> None:
        segment, bounds = self.segment, self._bounds
        values: list[bytes] = []
        self.values = values
        for at, row in enumerate(self._rows):
            start, end = bounds[2 * at], bounds[2 * at + 1]
            if start == end:
                values.append(b"")
            elif end > len(data):
                # Read this value alone. That succeeds if the damage is elsewhere, perhaps only in dead values, and
                # otherwise raises an error that names the key.
                values.append(segment.read(row))
            else:
                values.append(segment.verified(row, data if end - start == len(data) else data[start:end]))


class Extents:
    """Divides records into extents, without changing their order. Only ascending rows can share one."""

    __slots__ = ("_last", "_max_bytes", "_max_gap_bytes", "parts", "values_bytes")

    def __init__(self, max_bytes: int, max_gap_bytes: int) -> None:
        """Only a single value may exceed `max_bytes`. `max_gap_bytes` limits the distance between two values."""
        self._max_bytes = max_bytes
        self._max_gap_bytes = max_gap_bytes
        self._last: Extent | None = None
        self.parts: list[Extent] = []
        self.values_bytes = 0
        """Size of all values."""

    def add(self, segment: Segment, row: int) -> None:
        """Append a record."""
        size: int = segment.size[row]
        last = self._last
        if last is not None and last.segment is segment:
            start = last.end if row == last.last_row + 1 or segment.file is None else segment.offset(row)
            if not 0 <= start - last.end <= self._max_gap_bytes or start + size - last.start > self._max_bytes:
                last = None
        else:
            start, last = 0 if segment.file is None else segment.offset(row), None
        if last is None:
            last = self._last = Extent(segment, start)
            self.parts.append(last)
        last.add(row, start, size)
        self.values_bytes += size

    def add_rows(self, segment: Segment, rows: list[int]) -> None:
        """Append some records of one segment."""
        for row in rows:
            self.add(segment, row)
