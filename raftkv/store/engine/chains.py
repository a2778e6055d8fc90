"""Chains: successive versions of a key within one segment, which store their common fields only once.

The versions of a chain have the same key, create revision and lease. Their version numbers and links follow from their
order. A deletion is a chain by itself, and so is every record of a segment whose keys rarely repeat. Chains are
numbered in the order of their first rows.
"""

import itertools
from array import array
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from typing import TypeVar

from raftkv.store.engine.columns import ComputedColumn

T = TypeVar("T")

CHAIN_RECORDS = 3
"""Mean length from which chains save enough memory to be used."""
SHARED_COLUMNS = ("create_revision", "version", "lease", "previous", "skip", "growth")
"""The columns that have one element for each chain."""
CHAIN_COLUMNS = ("chain", "rows", "start", "height")
"""The additional columns of a segment whose records are grouped."""


class Chains:
    """The rows of each chain of a segment."""

    def __init__(self, columns: "Mapping[str, array[int]]") -> None:
        self.chain = columns["chain"]
        """The chain of each row."""
        self.rows = columns["rows"]
        """All rows, sorted by chain."""
        self.start = columns["start"]
        """Place of each chain in `rows`, and the end of the last one."""

    def before(self, row: int) -> int:
        """Return the number of chains that begin before a row."""
        return bisect_left(self.start, row, 0, len(self.start) - 1, key=self.rows.__getitem__)

    def row_before(self, chain: int, row: int) -> int:
        """Return the last row of a chain before any row of the segment; -1 if there is none."""
        start = self.start[chain]
        at = bisect_left(self.rows, row, start, self.start[chain + 1])
        return self.rows[at - 1] if at > start else -1

    def rank(self, chain: int, row: int) -> int:
        """Return the number of a chain's rows before any row of the segment."""
        start = self.start[chain]
        return bisect_left(self.rows, row, start, self.start[chain + 1]) - start

    def last_rows(self) -> list[int]:
        """Return the last row of each chain."""
        return [self.rows[end - 1] for end in self.start[1:]]


class _ChainColumn(ComputedColumn[T]):
    def __init__(self, chains: Chains, firsts: Sequence[T]) -> None:
        """`firsts` has the value of each chain's first record."""
        self._chains = chains
        self._firsts = firsts

    def __len__(self) -> int:
        return len(self._chains.chain)


class Shared(_ChainColumn[T]):
    """A field that is equal for all records of a chain."""

    def _one(self, row: int) -> T:
        return self._firsts[self._chains.chain[row]]

    def _many(self, rows: slice) -> Iterator[T]:
        return map(self._firsts.__getitem__, self._chains.chain[rows])


class Versions(_ChainColumn[int]):
    """The version numbers, which count up along a chain."""

    def _one(self, row: int) -> int:
        chain = self._chains.chain[row]
        return self._firsts[chain] + self._chains.rank(chain, row)


class Links(_ChainColumn[int]):
    """The number of the previous record of each record's key."""

    def __init__(self, chains: Chains, firsts: Sequence[int], numbers: Sequence[int]) -> None:
        """`firsts` has the link of each chain's first record, and `numbers` the number of each row."""
        super().__init__(chains, firsts)
        self._numbers = numbers

    def _one(self, row: int) -> int:
        chain = self._chains.chain[row]
        before = self._chains.row_before(chain, row)
        return self._firsts[chain] if before < 0 else self._numbers[before]


def grouped(keys: list[bytes], columns: dict[str, Sequence[int]]) -> tuple[list[bytes], dict[str, Sequence[int]]]:
    """Convert keys and columns with one element per record to chains. Return them unchanged if that saves little."""
    most = len(keys) // CHAIN_RECORDS
    if len(set(keys)) > most:
        return keys, columns
    chain_of_row, chains = _find_chains(columns)
    if len(chains) > most:
        return keys, columns
    firsts = [rows[0] for rows in chains]
    changed = {name: list(map(columns[name].__getitem__, firsts)) for name in SHARED_COLUMNS}
    # A chain becomes one node of the skip list, with the longest link and the greatest height of its records.
    changed["skip"] = [min(map(columns["skip"].__getitem__, rows)) for rows in chains]
    changed["chain"] = chain_of_row
    changed["rows"] = list(itertools.chain.from_iterable(chains))
    changed["start"] = list(itertools.accumulate(map(len, chains), initial=0))
    changed["height"] = [max(map(columns["checksum"].__getitem__, rows)) for rows in chains]
    return [keys[row] for row in firsts], {**columns, **changed}


def _find_chains(columns: Mapping[str, Sequence[int]]) -> tuple[list[int], list[list[int]]]:
    """Return the chain of each row, and the rows of each chain."""
    chain_of_row: list[int] = []
    chains: list[list[int]] = []
    # Each chain, by the fields of the record that would continue it.
    expected: dict[tuple[int, int, int, int], int] = {}
    fields = (columns[name] for name in ("number", "previous", "create_revision", "version", "lease", "size"))
    for row, number, previous, create_revision, version, lease, size in zip(itertools.count(), *fields):
        chain = expected.pop((previous, create_revision, version, lease), None)
        if chain is None or not size:
            chain = len(chains)
            chains.append([])
        expected[number, create_revision, version + 1, lease] = chain
        chains[chain].append(row)
        chain_of_row.append(chain)
    return chain_of_row, chains
