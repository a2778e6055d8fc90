"""Finds the watchers of a key.

Watchers of the same interval form a group. Groups of a single key or a prefix are found by hash, with one lookup per
prefix length in use. All other intervals are in an interval tree, or, without an end, in a sorted list.
"""

import random
from typing import Final

from sortedcontainers import SortedDict

from raftkv.protocol.prefix import prefix_end
from raftkv.store.mvcc.interval import Interval, interval

MAX_PREFIX_BYTES: Final = 128
"""Maximum length of prefixes found by hash. Otherwise a client could make every change cost a thousand lookups."""


class WatcherGroup[T]:
    """Watchers of one interval, by options."""

    __slots__ = ("watchers",)

    def __init__(self) -> None:
        self.watchers: dict[int, dict[T, None]] = {}


class WatcherIndex[T]:
    """Watchers by interval and options."""

    def __init__(self, rng: random.Random) -> None:
        """`rng` balances the tree. Clients must not know its seed."""
        self._groups: dict[Interval, WatcherGroup[T]] = {}
        self._keys: dict[bytes, WatcherGroup[T]] = {}
        self._prefixes: dict[int, dict[bytes, WatcherGroup[T]]] = {}
        """Groups of a prefix, by its length."""
        self._unbounded: SortedDict[bytes, WatcherGroup[T]] = SortedDict()
        self._tree: IntervalTree[WatcherGroup[T]] = IntervalTree(rng)

    def __len__(self) -> int:
        """Return the number of distinct intervals."""
        return len(self._groups)

    def add(self, span: Interval, options: int, watcher: T) -> None:
        """Add a watcher to the group of its interval."""
        group = self._groups.get(span)
        if group is None:
            group = self._groups[span] = WatcherGroup()
            first, end = span
            table = self._table(span)
            if table is not None:
                table[first] = group
            elif end is not None:
                self._tree.add(first, end, group)
        group.watchers.setdefault(options, {})[watcher] = None

    def remove(self, span: Interval, options: int, watcher: T) -> None:
        """Remove a watcher that was added with this interval and these options."""
        watchers = self._groups[span].watchers
        del watchers[options][watcher]
        if not watchers[options]:
            del watchers[options]
        if watchers:
            return
        del self._groups[span]
        first, end = span
        table = self._table(span)
        if table is not None:
            del table[first]
            if not table and table is self._prefixes.get(len(first)):
                del self._prefixes[len(first)]
        elif end is not None:
            self._tree.remove(first, end)

    def _table(self, span: Interval) -> dict[bytes, WatcherGroup[T]] | None:
        """Return the table that holds the group of an interval under its first key; None if it belongs in the tree."""
        first, end = span
        if end == first + b"\0":
            return self._keys
        if len(first) <= MAX_PREFIX_BYTES and span == interval(first, prefix_end(first)):
            return self._prefixes.setdefault(len(first), {})
        return self._unbounded if end is None else None

    def match(self, key: bytes) -> list[WatcherGroup[T]]:
        """Return the groups whose interval contains the key."""
        found = []
        group = self._keys.get(key)
        if group is not None:
            found.append(group)
        for length, prefixes in self._prefixes.items():
            group = prefixes.get(key[:length])
            if group is not None:
                found.append(group)
        found += self._tree.containing(key)
        if self._unbounded:
            found += [self._unbounded[first] for first in self._unbounded.irange(None, key)]
        return found

    def all_watchers(self) -> list[T]:
        """Return all watchers as a new list."""
        groups = self._groups.values()
        return [watcher for group in groups for watchers in group.watchers.values() for watcher in watchers]


class _Node[T]:
    __slots__ = ("left", "max_end", "priority", "right", "span", "value")

    def __init__(self, span: tuple[bytes, bytes], value: T, priority: float) -> None:
        self.span = span
        self.value = value
        self.priority = priority
        _, self.max_end = span
        self.left: _Node[T] | None = None
        self.right: _Node[T] | None = None

    def update_max_end(self) -> None:
        """Recompute `max_end` after a child has changed."""
        left, right = self.left, self.right
        _, end = self.span
        self.max_end = max(end, left.max_end if left else b"", right.max_end if right else b"")


class IntervalTree[T]:
    """A map from half-open intervals [first, end) to values: a treap, augmented as in Cormen et al., "Interval trees".

    Adding, removing and each interval found cost O(log n). Clients choose the intervals, but not the random priorities
    that balance the tree.

    Invariants:
    1. Intervals ascend in order; no node has a lower priority than its children.
    2. `max_end` of a node is the greatest end in its subtree.
    """

    def __init__(self, rng: random.Random) -> None:
        self._root: _Node[T] | None = None
        self._random = rng

    def add(self, first: bytes, end: bytes, value: T) -> None:
        """Add an interval, which must not be present."""
        low, high = _split(self._root, (first, end))
        self._root = _join(_join(low, _Node((first, end), value, self._random.random())), high)

    def remove(self, first: bytes, end: bytes) -> None:
        """Remove an interval.

        Raises:
            KeyError: the interval is missing.
        """
        low, rest = _split(self._root, (first, end))
        removed, high = _split(rest, (first, end + b"\0"))
        self._root = _join(low, high)
        if removed is None:
            raise KeyError((first, end))

    def containing(self, key: bytes) -> list[T]:
        """Return the values of all intervals that contain the key."""
        found: list[T] = []
        stack = [self._root]
        while stack:
            node = stack.pop()
            if node is None or node.max_end <= key:
                continue
            stack.append(node.left)
            first, end = node.span
            if first <= key:
                if key < end:
                    found.append(node.value)
                stack.append(node.right)
        return found


def _split[T](node: _Node[T] | None, span: tuple[bytes, bytes]) -> tuple[_Node[T] | None, _Node[T] | None]:
    """Split a subtree into the intervals before `span` and the others."""
    if node is None:
        return None, None
    if node.span < span:
        node.right, high = _split(node.right, span)
        node.update_max_end()
        return node, high
    low, node.left = _split(node.left, span)
    node.update_max_end()
    return low, node


def _join[T](low: _Node[T] | None, high: _Node[T] | None) -> _Node[T] | None:
    """Join two subtrees, of which the first has all the lower intervals."""
    if low is None or high is None:
        return high if low is None else low
    if low.priority > high.priority:
        low.right = _join(low.right, high)
        low.update_max_end()
        return low
    high.left = _join(low, high.left)
    high.update_max_end()
    return high
