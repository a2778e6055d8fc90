"""Columns: one field of all records of a segment, in little memory."""

import sys
from abc import abstractmethod
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate, chain, compress, count, islice, pairwise, repeat
from operator import add, and_, eq, ne, sub
from typing import overload

_RUN_ROWS = 16
"""Mean length from which runs take less than a byte per row."""
_SUM_ROWS = 32
"""Distance between two stored sums of `Sums`."""


class _Column[T](Sequence[T]):
    """A column whose values are computed when they are read. Its slices are lists."""

    @abstractmethod
    def _one(self, row: int) -> T: ...

    @abstractmethod
    def _many(self, rows: slice) -> Iterator[T]: ...

    @overload
    def __getitem__(self, rows: int) -> T: ...

    @overload
    def __getitem__(self, rows: slice) -> list[T]: ...

    def __getitem__(self, rows: int | slice) -> T | list[T]:
        return list(self._many(rows)) if isinstance(rows, slice) else self._one(rows)

    def __iter__(self) -> Iterator[T]:
        return self._many(slice(None))


class Computed(_Column[int]):
    """The results of a function of the row."""

    def __init__(self, function: Callable[[int], int], length: int) -> None:
        self._function = function
        self._rows = range(length)

    def __len__(self) -> int:
        return len(self._rows)

    def _one(self, row: int) -> int:
        return self._function(self._rows[row])

    def _many(self, rows: slice) -> Iterator[int]:
        return map(self._function, self._rows[rows])


class Shared[T](_Column[T]):
    """Values that are stored once for several rows (dictionary encoding)."""

    def __init__(self, places: Sequence[int], values: Sequence[T]) -> None:
        """`places` has the place in `values` for each row."""
        self._places = places
        self._values = values

    def __len__(self) -> int:
        return len(self._places)

    def _one(self, row: int) -> T:
        return self._values[self._places[row]]

    def _many(self, rows: slice) -> Iterator[T]:
        return map(self._values.__getitem__, self._places[rows])


class _Relative(_Column[int]):
    """Integers that are stored as their distance from the first one (frame-of-reference encoding)."""

    def __init__(self, values: Sequence[int]) -> None:
        self._base = values[0]
        self._distances = narrowest(map(sub, values, repeat(self._base)))

    def __len__(self) -> int:
        return len(self._distances)

    def __sizeof__(self) -> int:
        return sys.getsizeof(self._distances)

    def _one(self, row: int) -> int:
        return self._base + self._distances[row]

    def _many(self, rows: slice) -> Iterator[int]:
        return map(add, self._distances[rows], repeat(self._base))


class _Runs(_Column[int]):
    """Runs of integers that grow by `step` in each row (run-length encoding). Slices must be contiguous."""

    def __init__(self, values: Sequence[int], starts: Sequence[int], step: int) -> None:
        """`starts` has the first row of each run."""
        self._starts = narrowest(starts)
        self._firsts = narrowest(map(values.__getitem__, starts))
        self._step = step
        self._rows = range(len(values))

    def __len__(self) -> int:
        return len(self._rows)

    def __sizeof__(self) -> int:
        return sys.getsizeof(self._starts) + sys.getsizeof(self._firsts)

    def _one(self, row: int) -> int:
        row = self._rows[row]
        run = bisect_right(self._starts, row) - 1
        return self._firsts[run] + self._step * (row - self._starts[run])

    def _many(self, rows: slice) -> Iterator[int]:
        wanted = self._rows[rows]
        assert wanted.step == 1
        if not wanted:
            return iter(())
        inner = self._starts[bisect_right(self._starts, wanted.start) : bisect_left(self._starts, wanted.stop)]
        runs = pairwise([wanted.start, *inner, wanted.stop])
        return chain.from_iterable(islice(count(self._one(low), self._step), high - low) for low, high in runs)


class _Clustered(_Column[int]):
    """Integers that are stored as their low bits, and one byte that selects their high bits from a dictionary."""

    def __init__(self, values: Sequence[int], highs: Iterable[int], low_mask: int) -> None:
        self._highs = narrowest(highs)
        places = {high: place for place, high in enumerate(self._highs)}
        self._places = bytes(map(places.__getitem__, map(and_, values, repeat(~low_mask))))
        lows = narrowest(map(and_, values, repeat(low_mask)))
        self._lows = lows if low_mask else _Runs(lows, [0], 0)

    def __len__(self) -> int:
        return len(self._places)

    def __sizeof__(self) -> int:
        return sum(map(sys.getsizeof, (self._highs, self._places, self._lows)))

    def _one(self, row: int) -> int:
        return self._highs[self._places[row]] + self._lows[row]

    def _many(self, rows: slice) -> Iterator[int]:
        return map(add, map(self._highs.__getitem__, self._places[rows]), self._lows[rows], strict=True)


class Sums:
    """For each row, the sum of the values before it, each less `mean`. Only a few sums are stored."""

    def __init__(self, values: Sequence[int], mean: int) -> None:
        self._values = values
        self._mean = mean
        self._sums = narrowest(islice(accumulate(values, initial=0), 0, None, _SUM_ROWS))

    def __sizeof__(self) -> int:
        return sys.getsizeof(self._sums)

    def __getitem__(self, row: int) -> int:
        stored, rest = divmod(row, _SUM_ROWS)
        return self._sums[stored] + sum(self._values[row - rest : row]) - row * self._mean


def compressed(values: Sequence[int]) -> Sequence[int]:
    """Return at least one integer in a form that takes little memory.

    >>> list(compressed([0, 1 << 40, -5]))
    [0, 1099511627776, -5]
    """
    values = narrowest(values)
    differences = list(map(sub, values[1:], values, strict=False))
    for step in (0, 1):
        if (len(values) - differences.count(step)) * _RUN_ROWS <= len(values):
            return _Runs(values, [0, *compress(count(1), map(ne, differences, repeat(step)))], step)
    for low_mask in (0, 0xFF, 0xFFFF)[: values.itemsize - 1]:
        highs = set(map(and_, values, repeat(~low_mask)))
        if len(highs) <= 1 << 8:
            return _Clustered(values, highs, low_mask)
    return values


def ascending(values: Sequence[int]) -> Sequence[int]:
    """Return ascending integers, at least one, in a form whose size does not depend on the first.

    >>> ascending([7, 8, 9]), list(ascending([7, 7, 9]))
    (range(7, 10), [7, 7, 9])
    """
    consecutive = range(values[0], values[0] + len(values))
    return consecutive if all(map(eq, values, consecutive, strict=True)) else _Relative(values)


def narrowest(integers: Iterable[int]) -> array[int]:
    """Return an array with the smallest type that holds these integers.

    >>> narrowest([1, 300]), narrowest([-1])
    (array('H', [1, 300]), array('b', [-1]))
    """
    values = list(integers)
    for code in "BbHhIi":
        try:
            return array(code, values)
        except OverflowError:
            pass
    return array("q", values)
