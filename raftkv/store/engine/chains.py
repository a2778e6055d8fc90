"""Chains: successive versions of a key within one segment, which store their common fields only once.

The versions of a chain have the same key, create revision and lease. Their version numbers and links follow from their
order. A deletion is a chain by itself, and so is every record of a segment whose keys rarely repeat. Chains are
numbered in the order of their first rows.
"""

from bisect import bisect_left
from collections.abc import Mapping, Sequence


class Chains:
    """The rows of each chain of a segment."""

    def __init__(self, columns: Mapping[str, Sequence[int]]) -> None:
        self.chain = columns["chain"]
        """The chain of each row."""
        self.rows = columns["rows"]
        """All rows, sorted by chain."""
        self.start = columns["start"]
        """Place of each chain in `rows`, and the end of the last one."""
        self._version = columns["version"]
        self._previous = columns["previous"]

    def before(self, row: int) -> int:
        """Return the number of chains that begin before a row."""
        return bisect_left(self.start, row, 0, len(self.start) - 1, key=self.rows.__getitem__)

    def row_before(self, chain: int, row: int) -> int:
        """Return the last row of a chain before any row of the segment; -1 if there is none."""
        start = self.start[chain]
        at = bisect_left(self.rows, row, start, self.start[chain + 1])
        return self.rows[at - 1] if at > start else -1

    def version(self, row: int) -> int:
        """Return the version number of a row."""
        chain = self.chain[row]
        start, last = self.start[chain], self.start[chain + 1] - 1
        # Most reads are of current versions, which need no search.
        at = last if self.rows[last] == row else bisect_left(self.rows, row, start, last)
        return self._version[chain] + at - start

    def previous(self, numbers: Sequence[int], row: int) -> int:
        """Return the signed number of the previous record of a row's key. `numbers` has the number of each row."""
        chain = self.chain[row]
        before = self.row_before(chain, row)
        return self._previous[chain] if before < 0 else numbers[before]

    def last_rows(self) -> list[int]:
        """Return the last row of each chain."""
        return [self.rows[end - 1] for end in self.start[1:]]
