"""In-memory structures for millions of keys.

A dict that grows is copied in the middle of one insertion: with 700,000 keys this takes 0.2 s, with ten million longer
than an election timeout, and all members reach that point at the same log entry. `ShardedDict` and `SortedTable`
therefore spread their keys over many dicts, which grow one by one.
"""

from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import compress
from typing import Final, Generic, TypeVar

from sortedcontainers import SortedList

from raftkv.mvcc.interval import Interval
from raftkv.steps import SLICE_ITEMS, Steps

V = TypeVar("V")
Position = tuple[int, int]
"""Main and sub revision of a change. A read before a position sees all earlier changes, and no others."""

SHARDS: Final = 256
_MASK: Final = SHARDS - 1
_CHANGES_PER_UNIT: Final = 8
"""Number of creations and deletions that cost one unit to count."""


class ShardedDict(Generic[V]):
    """An unordered mapping."""

    __slots__ = ("_shards",)

    def __init__(self) -> None:
        self._shards: tuple[dict[bytes, V], ...] = tuple([{} for _ in range(SHARDS)])

    def __getitem__(self, key: bytes) -> V:
        return self._shards[hash(key) & _MASK][key]

    def __setitem__(self, key: bytes, value: V) -> None:
        self._shards[hash(key) & _MASK][key] = value

    def get(self, key: bytes, default: V) -> V:
        """Return the value of a key; `default` if it is missing."""
        return self._shards[hash(key) & _MASK].get(key, default)

    def pop(self, key: bytes, default: V) -> V:
        """Remove a key and return its value; `default` if it is missing."""
        return self._shards[hash(key) & _MASK].pop(key, default)


class SortedTable(Generic[V]):
    """A mapping in key order.

    Invariants:
    1. `_order` holds each key of the shards once, in order.
    """

    __slots__ = ("_order", "_shards", "bisect_left", "irange", "islice")

    def __init__(self) -> None:
        self._shards: tuple[dict[bytes, V], ...] = tuple([{} for _ in range(SHARDS)])
        self._order: SortedList[bytes] = SortedList()
        self.bisect_left, self.irange, self.islice = (
            self._order.bisect_left,
            self._order.irange,
            self._order.islice,
        )
        """The methods of `SortedList`, on keys."""

    def __contains__(self, key: bytes) -> bool:
        return key in self._shards[hash(key) & _MASK]

    def get(self, key: bytes) -> V | None:
        """Return the value of a key; None if it is missing."""
        return self._shards[hash(key) & _MASK].get(key)

    def __getitem__(self, key: bytes) -> V:
        return self._shards[hash(key) & _MASK][key]

    def __setitem__(self, key: bytes, value: V) -> None:
        shard = self._shards[hash(key) & _MASK]
        if key not in shard:
            self._order.add(key)
        shard[key] = value

    def pop(self, key: bytes) -> V:
        """Remove a key and return its value.

        Raises:
            KeyError: the key is missing.
        """
        value = self._shards[hash(key) & _MASK].pop(key)
        self._order.remove(key)
        return value

    def keys(self, span: Interval, reverse: bool = False) -> Iterator[bytes]:
        """Iterate over the keys of an interval, in order or in reverse order."""
        first, end = span
        return iter(self.irange(first, end, (True, False), reverse))

    def positions(self, span: Interval) -> tuple[int, int]:
        """Return the positions of an interval's first key and of the first key after it."""
        first, end = span
        low = self.bisect_left(first)
        return low, max(low, len(self._order) if end is None else self.bisect_left(end))

    def values(self, keys: Iterable[bytes]) -> list[V]:
        """Return the values of keys.

        Raises:
            KeyError: a key is missing.
        """
        shards = self._shards
        return [shards[hash(key) & _MASK][key] for key in keys]

    def update(self, values: Mapping[bytes, V]) -> None:
        """Add many keys, none of which may be present. Only for the start: it blocks."""
        shards = self._shards
        for key, value in values.items():
            shards[hash(key) & _MASK][key] = value
        self._order.update(values)


class KeyLifetimes:
    """Creations and deletions of keys since the compacted revision, in order of revision.

    The number of keys at an old revision is the current number minus the difference since then. Puts of existing keys
    are not recorded.

    Invariants:
    1. `_marks[i]` is the main revision * 2, plus 1 for a creation, of `_keys[i]`, and `_subs[i]` is its sub revision.
       These positions ascend.
    """

    __slots__ = ("_forgotten", "_keys", "_marks", "_subs")

    def __init__(self) -> None:
        self._marks = array("Q")
        self._subs = array("I")
        self._keys: list[bytes] = []
        self._forgotten = 0
        """Number of changes dropped from the front."""

    def add(self, main: int, sub: int, key: bytes, *, created: bool) -> None:
        """Record a creation or a deletion."""
        self._marks.append(main * 2 + created)
        self._subs.append(sub)
        self._keys.append(key)

    def add_deletions(self, main: int, first_sub: int, keys: Sequence[bytes]) -> None:
        """Record consecutive deletions at one main revision."""
        self._marks.extend([main * 2] * len(keys))
        self._subs.extend(range(first_sub, first_sub + len(keys)))
        self._keys += keys

    def forget(self, revision: int) -> None:
        """Drop everything up to and including a main revision."""
        index = self._index((revision + 1, 0))
        del self._marks[:index]
        del self._subs[:index]
        del self._keys[:index]
        self._forgotten += index

    def created_since(self, position: Position, max_changes: int) -> set[bytes] | None:
        """Return the keys created at or after a position, including keys deleted since; None if that takes looking at
        more than `max_changes` changes."""
        index = self._index(position)
        if len(self._keys) - index > max_changes:
            return None
        return set(compress(self._keys[index:], [mark & 1 for mark in self._marks[index:]]))

    def growth_since(self, position: Position, span: Interval) -> Steps[int]:
        """Return how many more keys the interval holds at the first step than before a position."""
        start, stop = self._forgotten + self._index(position), self._forgotten + len(self._keys)
        growth = 0
        while start < stop:
            size = min(stop - start, SLICE_ITEMS * _CHANGES_PER_UNIT)
            growth += self._growth(start - self._forgotten, size, span)
            start += size
            yield 1 + size // _CHANGES_PER_UNIT
        return growth

    def _growth(self, index: int, size: int, span: Interval) -> int:
        first, end = span
        growth = 0
        for mark, key in zip(self._marks[index : index + size], self._keys[index : index + size], strict=True):
            if first <= key and (end is None or key < end):
                growth += 1 if mark & 1 else -1
        return growth

    def _index(self, position: Position) -> int:
        """Return the index of the first change at or after a position."""
        main, sub = position
        index = bisect_left(self._marks, main * 2)
        return bisect_left(self._subs, sub, index, bisect_left(self._marks, main * 2 + 2)) if sub else index
