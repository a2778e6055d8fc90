"""Chunks that can be sliced like one sequence of bytes, without a copy of the whole."""

from bisect import bisect_right
from collections.abc import Sequence
from copy import copy
from itertools import accumulate


class Rope:
    """A read-only view of consecutive chunks.

    >>> part = Rope([b"ab", b"", b"cde", b"f"])[1:][:4]
    >>> len(part), bytes(part), bytes(part[2:9])
    (4, b'bcde', b'de')
    """

    __slots__ = ("_chunks", "_end", "_offsets", "_start")

    def __init__(self, chunks: Sequence[bytes]) -> None:
        self._chunks = chunks
        self._offsets = list(accumulate(map(len, chunks), initial=0))
        self._start, self._end = 0, self._offsets[-1]

    def __len__(self) -> int:
        return self._end - self._start

    def __getitem__(self, part: slice) -> Rope:
        start, end, _ = part.indices(len(self))
        view = copy(self)
        view._start, view._end = self._start + start, self._start + max(start, end)
        return view

    def __bytes__(self) -> bytes:
        return self.read(0, len(self))

    def read(self, offset: int, size: int) -> bytes:
        """Return up to `size` bytes from `offset` on."""
        at, end = self._start + offset, min(self._start + offset + size, self._end)
        number, parts = bisect_right(self._offsets, at) - 1, []
        while at < end:
            first = self._offsets[number]
            parts.append(self._chunks[number][at - first : end - first])
            number += 1
            at = self._offsets[number]
        return b"".join(parts)
