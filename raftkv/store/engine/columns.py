"""Columns: one field of all records of a segment, in little memory."""

import sys
from abc import abstractmethod
from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import repeat
from operator import add, eq, sub
from typing import TypeVar, overload

T = TypeVar("T")


class _Column(Sequence[T]):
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


class Shared(_Column[T]):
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


def ascending(values: Sequence[int]) -> Sequence[int]:
    """Return ascending integers, at least one, in a form whose size does not depend on the first.

    >>> ascending([7, 8, 9]), list(ascending([7, 7, 9]))
    (range(7, 10), [7, 7, 9])
    """
    consecutive = range(values[0], values[0] + len(values))
    return consecutive if all(map(eq, values, consecutive)) else _Relative(values)


def narrowest(integers: Iterable[int]) -> "array[int]":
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
