"""Encodes sorted keys as a bbolt file, from its first byte to its last and with little memory.

The file begins with two meta pages, which name the root and the size. So there are two passes: `measure` needs only the
sizes of the values, and `encode` then yields the pages. Each level of a tree holds one unfinished page.

`raftkv.backup.snapshot.bbolt.pages` describes the format.
"""

import struct
from collections.abc import Generator, Iterable, Iterator, Sized
from typing import Any, NamedTuple

from raftkv.backup.snapshot.bbolt import pages

PAGE_BYTES = 4096
LEAF_ITEMS = 8
LEAF_BYTES = 32 << 10
"""Limits of a leaf, which grows into overflow pages until it reaches either one. If each leaf held only one value of a
few kilobytes, a third of the file would be padding."""
_FREE_LIST_PAGE = 2
_ROOM = PAGE_BYTES - pages.HEADER.size
_ELEMENT_BYTES = pages.LEAF_ELEMENT.size
"""Size of an element without its key and value, in leaf and branch pages alike."""

Buckets = Iterable[tuple[bytes, Iterable[tuple[bytes, Sized]]]]
"""The name of each bucket, and its keys and values. Names and keys ascend."""


class _Child(NamedTuple):
    """An element of a branch page."""

    first_key: bytes
    page: int


class Layout(NamedTuple):
    """The root page and the number of pages of a file, which its meta pages record."""

    root: int
    page_count: int

    @property
    def size_bytes(self) -> int:
        """Size of the file."""
        return self.page_count * PAGE_BYTES


def measure(buckets: Buckets) -> Layout:
    """Return the layout of a file. Only the lengths of the values are used.

    Raises:
        ValueError: a name or a key is empty, or not greater than the one before it.
    """
    tree = _Trees()
    for _ in tree.database(buckets):
        pass
    return tree.layout


def encode(buckets: Buckets, layout: Layout) -> Iterator[bytes]:
    """Yield the pages of a file. The values are bytes.

    Raises:
        ValueError: as in `measure`, or the layout is that of other buckets.
    """
    for place in (0, 1):
        meta = pages.Meta(PAGE_BYTES, layout.root, layout.page_count, transaction=place)
        yield pages.encode_meta(place, meta, free_list=_FREE_LIST_PAGE).ljust(PAGE_BYTES, b"\0")
    # No page is free.
    yield pages.HEADER.pack(_FREE_LIST_PAGE, pages.FREE_LIST, 0, 0).ljust(PAGE_BYTES, b"\0")
    tree = _Trees()
    yield from map(b"".join, tree.database(buckets))
    if tree.layout != layout:
        raise ValueError(f"the buckets have {tree.layout}, not {layout}")


class _Trees:
    """Divides buckets into pages, and numbers them. Its generators yield the parts of each page, in order."""

    def __init__(self) -> None:
        self.layout = Layout(0, 0)
        """Set at the end of `database`."""
        self._next_page = _FREE_LIST_PAGE + 1

    def database(self, buckets: Buckets) -> Iterator[list[Any]]:
        roots = []
        for name, items in buckets:
            root = yield from self._tree(items, 0)
            roots.append((name, pages.BUCKET_HEADER.pack(root, 0)))
        root = yield from self._tree(roots, pages.BUCKET)
        self.layout = Layout(root, self._next_page)

    def _tree(self, items: Iterable[tuple[bytes, Sized]], flags: int) -> Generator[list[Any], None, int]:
        """Yield the pages of one B+ tree, and return its root."""
        levels: list[list[_Child]] = [[]]
        """For each level above the leaves, the children of its unfinished page."""
        sizes = [0]

        def add(depth: int, first_key: bytes, kind: int, count: int, parts: list[Any]) -> Iterator[list[Any]]:
            if depth == len(levels):
                levels.append([])
                sizes.append(0)
            children = levels[depth]
            children.append(_Child(first_key, self._next_page))
            sizes[depth] += _ELEMENT_BYTES + len(first_key)
            yield self._page(kind, count, parts)
            # Carry two children over to the next branch page, because each must have at least two, as in bbolt.
            if sizes[depth] > _ROOM and len(children) >= 4:
                full, levels[depth] = children[:-2], children[-2:]
                sizes[depth] = sum(_ELEMENT_BYTES + len(key) for key, _ in levels[depth])
                yield from add(depth + 1, full[0].first_key, pages.BRANCH, len(full), _branch(full))

        for numbers, data in _leaves(items, flags):
            yield from add(0, data[0] if data else b"", pages.LEAF, len(data) // 2, _leaf(numbers, data))
        depth = 0
        while len(children := levels[depth]) > 1:
            depth += 1
            yield from add(depth, children[0].first_key, pages.BRANCH, len(children), _branch(children))
        return children[0].page

    def _page(self, kind: int, count: int, parts: list[Any]) -> list[Any]:
        """Add a header and padding, for as many overflow pages as the parts need."""
        size = pages.HEADER.size + sum(map(len, parts))
        page, needed = self._next_page, -(-size // PAGE_BYTES)
        self._next_page += needed
        return [pages.HEADER.pack(page, kind, count, needed - 1), *parts, bytes(needed * PAGE_BYTES - size)]


def _leaves(items: Iterable[tuple[bytes, Sized]], flags: int) -> Iterator[tuple[list[int], list[Any]]]:
    """Divide items into at least one leaf, and yield two flat lists for each.

    The first has the four header fields of each element, and the second its key and value.
    """
    numbers: list[int] = []
    data: list[Any] = []
    used, distance, last = 0, 0, b""
    for key, value in items:
        if key <= last:
            raise ValueError(f"key {key!r} comes after {last!r}")
        last = key
        key_size, value_size = len(key), len(value)
        size = key_size + value_size
        if used + size + _ELEMENT_BYTES > _ROOM and (len(data) >= 2 * LEAF_ITEMS or used >= LEAF_BYTES):
            yield numbers, data
            numbers, data, used, distance = [], [], 0, 0
        numbers += (flags, distance, key_size, value_size)
        data += (key, value)
        distance += size - _ELEMENT_BYTES
        used += size + _ELEMENT_BYTES
    yield numbers, data


def _leaf(numbers: list[int], data: list[Any]) -> list[Any]:
    # Complete `pos`, the distance from an element to its key, by adding the size of all element headers.
    for place in range(1, len(numbers), 4):
        numbers[place] += len(data) // 2 * _ELEMENT_BYTES
    return [struct.pack(f"<{len(numbers)}I", *numbers), *data]


def _branch(children: list[_Child]) -> list[bytes]:
    distance = len(children) * pages.BRANCH_ELEMENT.size
    heads = []
    for key, page in children:
        heads.append(pages.BRANCH_ELEMENT.pack(distance, len(key), page))
        distance += len(key) - pages.BRANCH_ELEMENT.size
    return [*heads, *(key for key, _ in children)]
