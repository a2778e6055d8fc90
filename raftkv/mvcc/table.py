"""In-memory structures for millions of keys.

A dict that grows is copied in the middle of one insertion: with 700,000 keys this takes 0.2 s, with ten million longer
than an election timeout, and all members reach that point at the same log entry. `ShardedDict` and `SortedTable`
therefore spread their keys over many dicts, which grow one by one.
"""

from array import array
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from itertools import compress, islice
from typing import Final, Generic, TypeVar

from sortedcontainers import SortedDict, SortedList

from raftkv.mvcc.interval import Interval, contains

V = TypeVar("V")

SHARDS: Final = 256
_MASK: Final = SHARDS - 1


class ShardedDict(Generic[V]):
    """An unordered mapping."""

    __slots__ = ("_shards",)

    def __init__(self) -> None:
        self._shards: tuple[dict[bytes, V], ...] = tuple([{} for _ in range(SHARDS)])

    def __getitem__(self, key: bytes) -> V:
        return self._shards[hash(key) & _MASK][key]

    def __setitem__(self, key: bytes, value: V) -> None:
        self._shards[hash(key) & _MASK][key] = value

    def pop(self, key: bytes, default: V) -> V:
        """Remove a key and return its value; `default` if it is missing."""
        return self._shards[hash(key) & _MASK].pop(key, default)


class SortedTable(Generic[V]):
    """A mapping in key order.

    Invariant: `_order` holds each key of the shards once, in order.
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
        """Remove a key and return its value. Raises: KeyError."""
        value = self._shards[hash(key) & _MASK].pop(key)
        self._order.remove(key)
        return value

    def keys(self, span: Interval) -> Iterator[bytes]:
        """Iterate over the keys of an interval, in order."""
        first, end = span
        return iter(self.irange(first, end, inclusive=(True, False)))

    def positions(self, span: Interval) -> tuple[int, int]:
        """Return the positions of an interval's first key and of the first key after it."""
        first, end = span
        low = self.bisect_left(first)
        return low, max(low, len(self._order) if end is None else self.bisect_left(end))

    def values_between(self, low: int, high: int) -> list[V]:
        """Return the values of the keys at positions `low` to `high` (exclusive), in order."""
        shards = self._shards
        return [shards[hash(key) & _MASK][key] for key in self._order.islice(low, high)]

    def update(self, values: Mapping[bytes, V]) -> None:
        """Add many keys, none of which may be present. Only for the start: it blocks."""
        shards = self._shards
        for key, value in values.items():
            shards[hash(key) & _MASK][key] = value
        self._order.update(values)


class ConsistentScan:
    """Reads an interval of a table in slices, as it was when the scan began, while the table changes.

    The table's owner reports each change beforehand, and the scan keeps the previous value of keys it has yet to reach.
    So nothing is copied in advance, and the scan needs no history that a compaction could remove.

    Invariants:
    1. All keys before `_first` have been read.
    2. `_previous` maps each later key that has changed to its value at the beginning; None if it did not exist.
    """

    __slots__ = ("_end", "_first", "_previous", "_table", "count")

    def __init__(self, table: SortedTable[bytes], span: Interval) -> None:
        self._table = table
        self._first: bytes | None
        self._first, self._end = span
        self._previous: SortedDict[bytes, bytes | None] = SortedDict()
        low, high = table.positions(span)
        self.count = high - low
        """Number of keys in the interval at the beginning."""

    def before_change(self, key: bytes, value: bytes | None) -> None:
        """Keep the value of a key that is about to change; None if it does not exist."""
        if self._first is not None and contains((self._first, self._end), key):
            self._previous.setdefault(key, value)

    @property
    def finished(self) -> bool:
        """Whether all keys have been read."""
        return self._first is None

    def read(self, max_keys: int) -> list[bytes]:
        """Return the values of the next keys, in order.

        The slice covers up to `max_keys` present keys and as many changed ones. It can be empty before the end, if none
        of these existed at the beginning.
        """
        if self._first is None:
            return []
        low, high = self._table.positions((self._first, self._end))
        stop = min(low + max_keys, high)
        self._first = next(self._table.islice(stop, stop + 1)) if stop < high else None
        changed = list(islice(self._previous.irange(maximum=self._first, inclusive=(True, False)), max_keys + 1))
        if len(changed) > max_keys:
            self._first = changed.pop()
            stop = self._table.bisect_left(self._first)
        values = self._table.values_between(low, stop)
        if not changed:
            return values
        found: dict[bytes, bytes | None] = dict(zip(self._table.islice(low, stop), values, strict=True))
        for key in changed:
            found[key] = self._previous.pop(key)
        return [value for _, value in sorted(found.items()) if value is not None]


class KeyLifetimes:
    """Creations and deletions of keys since the compacted revision, in order of revision.

    The number of keys at an old revision is the current number minus the difference since then. Puts of existing keys
    are not recorded.

    Invariant: `_marks[i]` is revision * 2, plus 1 for a creation, of `_keys[i]`; `_marks` never decreases.
    """

    __slots__ = ("_keys", "_marks")

    def __init__(self) -> None:
        self._marks = array("Q")
        self._keys: list[bytes] = []

    def add(self, revision: int, key: bytes, *, created: bool) -> None:
        """Record a creation or a deletion. Revisions must not decrease."""
        self._marks.append(revision * 2 + created)
        self._keys.append(key)

    def add_deletions(self, revision: int, keys: Sequence[bytes]) -> None:
        """Record deletions at one revision."""
        self._marks.extend([revision * 2] * len(keys))
        self._keys += keys

    def forget(self, revision: int) -> None:
        """Drop everything up to and including a revision."""
        position = self._position_after(revision)
        del self._marks[:position]
        del self._keys[:position]

    def count_since(self, revision: int) -> int:
        """Return the number of creations and deletions after a revision."""
        return len(self._marks) - self._position_after(revision)

    def created_since(self, revision: int) -> set[bytes]:
        """Return the keys created after a revision, including keys deleted since."""
        position = self._position_after(revision)
        return set(compress(self._keys[position:], [mark & 1 for mark in self._marks[position:]]))

    def growth_since(self, revision: int, span: Interval) -> int:
        """Return how many more keys the interval holds now than at a revision."""
        first, end = span
        position = self._position_after(revision)
        growth = 0
        for mark, key in zip(self._marks[position:], self._keys[position:], strict=True):
            if first <= key and (end is None or key < end):
                growth += 1 if mark & 1 else -1
        return growth

    def _position_after(self, revision: int) -> int:
        return bisect_left(self._marks, max(0, revision + 1) * 2)
