"""The index: all keys in order, each with the number of its newest record.

It is a two-level B-tree, because a dict needs twice the memory, and is copied in the middle of one insertion when it
grows. A key costs its bytes object and 16 bytes.

A deleted key stays in the index, with a negative number, until compaction removes its history.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from typing import Final

from raftkv.store.engine.segment import KEY_BYTES
from raftkv.store.mvcc.interval import Interval

PAGE_KEYS = 512
"""Number of keys above which a page is split."""
_FIRST: Final = b""
_COMPARED_PER_UNIT: Final = 16
"""Number of record numbers that cost one unit to compare."""


class Page:
    """Adjacent keys, and the signed numbers of their newest records."""

    __slots__ = ("heads", "keys", "newest")

    def __init__(self, keys: list[bytes], heads: array[int], newest: int) -> None:
        self.keys = keys
        self.heads = heads
        self.newest = newest
        """Upper bound of the record numbers of these keys."""


class KeyIndex:
    """A sorted map from keys to signed record numbers.

    Invariants:
    1. Page `i` holds the keys from `_bounds[i]` up to `_bounds[i + 1]`. Only the first page may be empty.
    2. `_live[i]` is the number of its keys that are not deleted.
    """

    def __init__(self, pages: Iterable[Page]) -> None:
        """`pages` are in order and not empty. An iterator that is not compiled lets other threads run meanwhile."""
        self._pages: list[Page] = []
        self._live: list[int] = []
        self.live_bytes = 0
        """Memory of the keys that are not deleted."""
        for page in pages:
            live = page.keys
            if min(page.heads) < 0:
                live = [key for at, key in enumerate(live) if page.heads[at] > 0]
            self._pages.append(page)
            self._live.append(len(live))
            self.live_bytes += _memory_bytes(live)
        if not self._pages:
            self._pages, self._live = [Page([], array("q"), 0)], [0]
        self._bounds = [_FIRST] + [page.keys[0] for page in self._pages[1:]]

    def get(self, key: bytes) -> int:
        """Return the number of a key's newest record: negative for a deletion, 0 if there is none."""
        page = self._pages[bisect_right(self._bounds, key) - 1]
        at = bisect_left(page.keys, key)
        if at == len(page.keys) or page.keys[at] != key:
            return 0
        head: int = page.heads[at]
        return head

    def set(self, key: bytes, head: int) -> tuple[bytes, int]:
        """Set the signed number of a key's newest record.

        Return the key object that the index holds, for records to share, and the previous number.
        """
        number = bisect_right(self._bounds, key) - 1
        page = self._pages[number]
        page.newest = abs(head)
        keys, previous = page.keys, 0
        at = bisect_left(keys, key)
        if at < len(keys) and keys[at] == key:
            key, previous = keys[at], page.heads[at]
            page.heads[at] = head
        else:
            keys.insert(at, key)
            page.heads.insert(at, head)
        if (head > 0) != (previous > 0):
            growth = 1 if head > 0 else -1
            self._live[number] += growth
            self.live_bytes += growth * (len(key) + KEY_BYTES)
        if len(keys) > PAGE_KEYS:
            self._split(number)
        return key, previous

    def _split(self, number: int) -> None:
        page = self._pages[number]
        half = len(page.keys) // 2
        upper = Page(page.keys[half:], page.heads[half:], page.newest)
        page.keys, page.heads = page.keys[:half], page.heads[:half]
        moved = _count_live(upper.heads)
        self._live[number] -= moved
        self._pages.insert(number + 1, upper)
        self._bounds.insert(number + 1, upper.keys[0])
        self._live.insert(number + 1, moved)

    def forget(self, key: bytes, deletion: int) -> None:
        """Remove a key, if its newest record is still the deletion with this number."""
        number = bisect_right(self._bounds, key) - 1
        page = self._pages[number]
        at = bisect_left(page.keys, key)
        if at < len(page.keys) and page.heads[at] == -deletion:
            del page.keys[at]
            del page.heads[at]
            if number and not page.keys:
                del self._pages[number]
                del self._bounds[number]
                del self._live[number]

    def count(self, span: Interval) -> int:
        """Return the number of keys in an interval that are not deleted."""
        first, end = span
        if end is not None and end <= first:
            return 0
        low, high = self._page_numbers(span)
        count: int = sum(self._live[low:high]) - self._live_before(low, first)
        return count + (self._live[high] if end is None else self._live_before(high, end))

    def _live_before(self, number: int, key: bytes) -> int:
        page = self._pages[number]
        at = bisect_left(page.keys, key)
        return at if self._live[number] == len(page.keys) else _count_live(page.heads[:at])

    def _page_numbers(self, span: Interval) -> tuple[int, int]:
        """Return the first and the last page that may hold keys of an interval."""
        first, end = span
        last = len(self._pages) - 1 if end is None else bisect_left(self._bounds, end) - 1
        return bisect_right(self._bounds, first) - 1, last

    def batch(
        self, span: Interval, max_keys: int, *, since: int, reverse: bool = False
    ) -> tuple[list[bytes], list[int], Interval | None]:
        """Return one batch of an interval's keys, their signed record numbers, and the rest of the interval or None.

        Args:
            max_keys: maximum number of keys. A batch also ends at the end of a page.
            since: a record number. Keys that were deleted before it may be left out.
            reverse: whether to go backwards from the end of the interval.
        """
        first, end = span
        low, high = self._page_numbers(span)
        step = -1 if reverse else 1
        number = high if reverse else low
        while low <= number <= high and not self._live[number] and self._pages[number].newest < since:
            number += step
        if not low <= number <= high:
            return [], [], None
        page = self._pages[number]
        start = bisect_left(page.keys, first)
        stop = len(page.keys) if end is None else bisect_left(page.keys, end)
        rest: Interval | None = None
        if stop - start > max_keys:
            if reverse:
                start = stop - max_keys
                rest = (first, page.keys[start])
            else:
                stop = start + max_keys
                rest = (page.keys[stop], end)
        elif low <= number + step <= high:
            rest = (first, self._bounds[number]) if reverse else (self._bounds[number + 1], end)
        keys, heads = page.keys[start:stop], page.heads[start:stop].tolist()
        if reverse:
            keys.reverse()
            heads.reverse()
        return keys, heads, rest

    def changed(self, span: Interval, since: int) -> tuple[list[int], Interval | None, int]:
        """Find one batch of the keys of an interval that were put or deleted from record number `since` on.

        Return the unsigned numbers of their newest records, the rest of the interval or None, and the cost.
        """
        first, end = span
        low, high = self._page_numbers(span)
        number = low
        while number <= high and self._pages[number].newest < since:
            number += 1
        if number > high:
            return [], None, 1 + (number - low) // _COMPARED_PER_UNIT
        page = self._pages[number]
        stop = len(page.keys) if end is None else bisect_left(page.keys, end)
        heads: list[int] = list(map(abs, page.heads[bisect_left(page.keys, first) : stop]))
        if heads and len(heads) == len(page.keys):
            # After a restart or a split, the bound is too high to let the next search skip this page.
            page.newest = max(heads)
        rest = (self._bounds[number + 1], end) if number < high else None
        return [head for head in heads if head >= since], rest, 1 + (number - low + len(heads)) // _COMPARED_PER_UNIT

    def delete_some(
        self, span: Interval, max_keys: int, first_number: int
    ) -> tuple[list[bytes], list[int], Interval | None]:
        """Mark up to `max_keys` keys from the start of an interval as deleted.

        The caller appends their deletion records, numbered from `first_number` on. Return the keys, their previous
        record numbers, and the rest of the interval.
        """
        candidates, _, rest = self.batch(span, max_keys, since=first_number)
        keys: list[bytes] = []
        previous: list[int] = []
        if candidates:
            number = bisect_right(self._bounds, candidates[0]) - 1
            page = self._pages[number]
            heads = page.heads
            for at, key in enumerate(candidates, bisect_left(page.keys, candidates[0])):
                head: int = heads[at]
                if head > 0:
                    page.newest = first_number + len(keys)
                    heads[at] = -page.newest
                    keys.append(key)
                    previous.append(head)
            self._live[number] -= len(keys)
            self.live_bytes -= _memory_bytes(keys)
        return keys, previous, rest


def _memory_bytes(keys: list[bytes]) -> int:
    return sum(map(len, keys)) + KEY_BYTES * len(keys)


def _count_live(heads: array[int]) -> int:
    if not heads or min(heads) > 0:
        return len(heads)
    return len([head for head in heads if head > 0])
