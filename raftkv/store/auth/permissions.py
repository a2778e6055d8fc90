"""The permissions of one user, merged from all its roles into sets of key ranges."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from itertools import repeat, zip_longest
from operator import and_

from raftkv.pb import auth_pb2
from raftkv.protocol.caller import Caller
from raftkv.store.mvcc.interval import Interval, interval

ROOT = "root"
"""Name of the user and of the role that have every permission."""

READ, WRITE, READWRITE = auth_pb2.Permission.READ, auth_pb2.Permission.WRITE, auth_pb2.Permission.READWRITE


MEMBER = Caller(member=True)
NOBODY = Caller()
"""A caller that has not authenticated."""


class RangeSet:
    """A union of intervals.

    Invariants:
    1. `_bounds` holds the first key and the end of disjoint, non-adjacent intervals, in ascending order. The last
       interval may have no end. A key is therefore covered if an odd number of bounds are at or below it.

    >>> granted = RangeSet([(b"a", b"c"), (b"c", b"e"), (b"x", None)])
    >>> granted.covers((b"b", b"d")), granted.covers((b"d", b"f")), granted.covers((b"y", None))
    (True, False, True)
    >>> [granted.covers_keys([b"a", key]) for key in (b"A", b"c", b"e", b"x", b"y")]
    [False, True, False, True, True]
    """

    __slots__ = ("_bounds",)

    def __init__(self, spans: Iterable[Interval]) -> None:
        self._bounds: list[bytes] = []
        for span in spans:
            self._add(*_normalized(span))

    def __bool__(self) -> bool:
        return bool(self._bounds)

    def _add(self, first: bytes, end: bytes | None) -> None:
        if end is not None and end <= first:
            return
        bounds = self._bounds
        low, high = bisect_left(bounds, first), len(bounds) if end is None else bisect_right(bounds, end)
        # A bound at an odd place lies within an interval, or touches it.
        bounds[low:high] = ([] if low % 2 else [first]) + ([] if high % 2 or end is None else [end])

    def update(self, other: RangeSet) -> None:
        """Add the intervals of another set. Only the smaller of the two is visited."""
        added = other._bounds
        if len(added) > len(self._bounds):
            added, self._bounds = self._bounds, added.copy()
        for first, end in zip_longest(added[::2], added[1::2]):
            self._add(first, end)

    def around(self, key: bytes) -> Interval:
        """Return the largest interval in the union that contains a key, which must be covered."""
        place = bisect_right(self._bounds, key)
        return self._bounds[place - 1], self._bounds[place] if place < len(self._bounds) else None

    def covers(self, span: Interval) -> bool:
        """Return whether the union contains an entire interval.

        An empty interval (its end is not after its first key) is treated as its first key. In etcd, the result for such
        an interval depends on the shape of a tree.
        """
        first, end = _normalized(span)
        if end is not None and end <= first:
            end = first + b"\0"
        bounds = self._bounds
        place = bisect_right(bounds, first)
        return place % 2 == 1 and (place == len(bounds) or (end is not None and end <= bounds[place]))

    def covers_keys(self, keys: Iterable[bytes]) -> bool:
        """Return whether the union contains all these keys. The loop runs in C, because a lease may have very many."""
        return all(map(and_, map(bisect_right, repeat(self._bounds), keys), repeat(1)))


def _normalized(span: Interval) -> Interval:
    first, end = span
    # No key is empty, so an interval that begins at the empty key begins at the smallest possible key.
    return first or b"\0", end


class Permissions:
    """Key ranges that a user may read and write. With `root`, there are no restrictions."""

    __slots__ = ("read", "root", "write")

    def __init__(self, permissions: Iterable[auth_pb2.Permission], *, root: bool) -> None:
        granted = [(one.permType, interval(one.key, one.range_end)) for one in permissions]
        self.root = root
        self.read = RangeSet(span for kind, span in granted if kind in (READ, READWRITE))
        self.write = RangeSet(span for kind, span in granted if kind in (WRITE, READWRITE))

    @property
    def empty(self) -> bool:
        """Whether the user may neither read nor write any key."""
        return not (self.root or self.read or self.write)

    def update(self, other: Permissions) -> None:
        """Add the key ranges of a role."""
        self.read.update(other.read)
        self.write.update(other.write)

    def may_read(self, span: Interval) -> bool:
        """Return whether the user may read every key of an interval."""
        return self.root or self.read.covers(span)

    def may_write(self, span: Interval) -> bool:
        """Return whether the user may write every key of an interval."""
        return self.root or self.write.covers(span)


def is_valid(permission: auth_pb2.Permission) -> bool:
    """Return whether a permission covers at least one key. Others are refused before they are stored."""
    if not permission.key:
        return False
    first, end = interval(permission.key, permission.range_end)
    return end is None or first < end
