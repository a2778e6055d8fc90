"""A queue with hierarchical round-robin scheduling."""

from collections import OrderedDict
from collections.abc import Hashable
from typing import Any

type _Group = OrderedDict[Any, Any]
"""The subgroups of a group by their names, or at the last level its items, in the order of their turns."""


class FairQueue[T: Hashable]:
    """Items in nested groups that take turns. A group gains nothing by having more items or subgroups.

    >>> queue = FairQueue()
    >>> for item in ("a1", "a2", "b1"):
    ...     queue.add(item, (item[0],))
    >>> queue.first()
    'a1'
    >>> queue.end_turn("a1")
    >>> queue.first()
    'b1'

    Invariants:
    1. No group other than the root is empty.
    """

    def __init__(self) -> None:
        self.groups: _Group = OrderedDict()
        """The outermost groups. Do not change them."""
        self._paths: dict[T, tuple[Hashable, ...]] = {}

    def __len__(self) -> int:
        return len(self._paths)

    def __contains__(self, item: T) -> bool:
        return item in self._paths

    def add(self, item: T, path: tuple[Hashable, ...]) -> None:
        """Append an item to a group. `path` names the groups from the outermost one; all paths have the same length."""
        self._paths[item] = path
        group = self.groups
        for name in path:
            group = group.setdefault(name, OrderedDict())
        group[item] = None

    def first(self) -> T:
        """Return the oldest item of the group whose turn it is. The queue must not be empty."""
        group = self.groups
        while True:
            key, below = next(iter(group.items()))
            if below is None:
                item: T = key
                return item
            group = below

    def end_turn(self, item: T) -> None:
        """Move each group that contains an item behind its siblings."""
        group = self.groups
        for name in self._paths[item]:
            group.move_to_end(name)
            group = group[name]

    def discard(self, item: T) -> None:
        """Remove an item, if it is in the queue."""
        path = self._paths.pop(item, None)
        if path is None:
            return
        groups = [self.groups]
        for name in path:
            groups.append(groups[-1][name])
        for group, key in zip(reversed(groups), (item, *reversed(path)), strict=True):
            del group[key]
            if group:
                break
