"""Writes a bbolt file from sorted keys, in one pass and with little memory.

Each level of a tree is a generator, which writes a page when it is full and yields it to the level above. Only one
unfinished page per level is therefore kept in memory. The two meta pages at the start of the file, which contain the
root, are written last: until then no reader accepts the file as a database.

`raftkv.backup.bbolt.pages` describes the format.
"""

import struct
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import BinaryIO

from raftkv.backup.bbolt import pages

PAGE_BYTES = 4096
LEAF_ITEMS = 8
LEAF_BYTES = 32 << 10
"""A leaf grows into overflow pages until it reaches one of these. With one value of a few kilobytes in each leaf, a
third of the file would be padding."""
_FREE_LIST_PAGE = 2
_ROOM = PAGE_BYTES - pages.HEADER.size
_ELEMENT_BYTES = pages.LEAF_ELEMENT.size
"""Size of an element without its key and value, in leaf and branch pages alike."""

_Child = tuple[bytes, int]
"""Element of a branch page: first key, and child page."""


class Writer:
    """A bbolt file that is being written. Methods raise OSError if this fails.

    Invariants:
    1. `_next_page` is the page at the end of the file.
    """

    def __init__(self, file: BinaryIO) -> None:
        """Begin a database in an empty file that can seek."""
        self._file = file
        self._buckets: list[tuple[bytes, bytes]] = []
        # The meta pages come last; no page is free.
        file.write(bytes(_FREE_LIST_PAGE * PAGE_BYTES))
        file.write(pages.HEADER.pack(_FREE_LIST_PAGE, pages.FREE_LIST, 0, 0).ljust(PAGE_BYTES, b"\0"))
        self._next_page = _FREE_LIST_PAGE + 1

    def add_bucket(self, name: bytes, items: Iterable[tuple[bytes, bytes]]) -> None:
        """Write a bucket.

        Raises:
            ValueError: a key is empty or not greater than the one before it.
        """
        root = self._write_tree(items, 0)
        self._buckets.append((name, pages.BUCKET_HEADER.pack(root, 0)))

    def finish(self) -> None:
        """Complete the file; it is not synced.

        Raises:
            ValueError: the name of a bucket is empty or not greater than the one before it.
        """
        root = self._write_tree(self._buckets, pages.BUCKET)
        self._file.seek(0)
        for place in (0, 1):
            meta = pages.Meta(PAGE_BYTES, root, self._next_page, transaction=place)
            page = pages.encode_meta(place, meta, free_list=_FREE_LIST_PAGE)
            self._file.write(page.ljust(PAGE_BYTES, b"\0"))
        self._file.flush()

    def _write_tree(self, items: Iterable[tuple[bytes, bytes]], flags: int) -> int:
        """Write the pages of one B+ tree and return its root."""
        level = self._write_leaves(items, flags)
        while len(first := list(islice(level, 2))) > 1:
            level = self._write_branches(chain(first, level))
        return first[0][1]

    def _write_leaves(self, items: Iterable[tuple[bytes, bytes]], flags: int) -> Iterator[_Child]:
        """Write and yield the leaf pages of a tree, at least one."""
        numbers: list[int] = []
        data: list[bytes] = []
        free, distance, last = _ROOM, 0, b""
        for key, value in items:
            if key <= last:
                raise ValueError(f"key {key!r} comes after {last!r}")
            last = key
            key_size, value_size = len(key), len(value)
            size = key_size + value_size
            if size + _ELEMENT_BYTES > free and (len(data) >= 2 * LEAF_ITEMS or _ROOM - free >= LEAF_BYTES):
                yield self._write_leaf(numbers, data)
                numbers, data, free, distance = [], [], _ROOM, 0
            numbers += (flags, distance, key_size, value_size)
            data += (key, value)
            distance += size - _ELEMENT_BYTES
            free -= size + _ELEMENT_BYTES
        yield self._write_leaf(numbers, data)

    def _write_leaf(self, numbers: list[int], data: list[bytes]) -> _Child:
        """Write a leaf from the four numbers, and the key and value, of each element."""
        count = len(data) // 2
        # `pos`, the distance from an element to its key, still lacks the size of all elements.
        for place in range(1, len(numbers), 4):
            numbers[place] += count * _ELEMENT_BYTES
        page = self._write_page(pages.LEAF, count, [struct.pack(f"<{len(numbers)}I", *numbers), *data])
        return data[0] if data else b"", page

    def _write_branches(self, level: Iterable[_Child]) -> Iterator[_Child]:
        """Write and yield the parents of two or more pages."""
        children: list[_Child] = []
        size = 0
        for child in level:
            children.append(child)
            size += _ELEMENT_BYTES + len(child[0])
            # As in bbolt, each page has at least two children: two stay for the next one.
            if size > _ROOM and len(children) >= 4:
                yield children[0][0], self._write_branch(children[:-2])
                del children[:-2]
                size = sum(_ELEMENT_BYTES + len(key) for key, _ in children)
        yield children[0][0], self._write_branch(children)

    def _write_branch(self, children: list[_Child]) -> int:
        distance = len(children) * pages.BRANCH_ELEMENT.size
        heads = []
        for key, page in children:
            heads.append(pages.BRANCH_ELEMENT.pack(distance, len(key), page))
            distance += len(key) - pages.BRANCH_ELEMENT.size
        return self._write_page(pages.BRANCH, len(children), [*heads, *(key for key, _ in children)])

    def _write_page(self, kind: int, count: int, parts: list[bytes]) -> int:
        """Write a page, with as many overflow pages as it needs, and return its number."""
        content = b"".join(parts)
        size = pages.HEADER.size + len(content)
        page, needed = self._next_page, -(-size // PAGE_BYTES)
        header = pages.HEADER.pack(page, kind, count, needed - 1)
        self._file.write((header + content).ljust(needed * PAGE_BYTES, b"\0"))
        self._next_page += needed
        return page
