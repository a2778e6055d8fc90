"""Encodes sorted keys as a bbolt file, from its first byte to its last and with little memory.

The file begins with two meta pages, which name the root and the size. So there are two passes: `measure` needs only the
sizes of the values, and `encode` then yields the pages. Each level of a tree holds one unfinished page.

`raftkv.backup.snapshot.bbolt.pages` describes the format.
"""

from collections.abc import Generator, Iterable, Iterator, Sized
from typing import Any, NamedTuple

from raftkv.backup.snapshot.bbolt import pages
from raftkv.backup.snapshot.bbolt.leaves import ELEMENT_BYTES, leaves

PAGE_BYTES = 4096
_FREE_LIST_PAGE = 2
_ROOM = PAGE_BYTES - pages.HEADER.size

type Buckets = Iterable[tuple[bytes, Iterable[tuple[bytes, Sized]]]]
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
            sizes[depth] += ELEMENT_BYTES + len(first_key)
            yield self._page(kind, count, parts)
            # Carry two children over to the next branch page, because each must have at least two, as in bbolt.
            if sizes[depth] > _ROOM and len(children) >= 4:
                full, levels[depth] = children[:-2], children[-2:]
                sizes[depth] = sum(ELEMENT_BYTES + len(key) for key, _ in levels[depth])
                yield from add(depth + 1, full[0].first_key, pages.BRANCH, len(full), _branch(full))

        for first_key, count, parts in leaves(items, flags, _ROOM):
            yield from add(0, first_key, pages.LEAF, count, parts)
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


def _branch(children: list[_Child]) -> list[bytes]:
    distance = len(children) * pages.BRANCH_ELEMENT.size
    heads = []
    for key, page in children:
        heads.append(pages.BRANCH_ELEMENT.pack(distance, len(key), page))
        distance += len(key) - pages.BRANCH_ELEMENT.size
    return [*heads, *(key for key, _ in children)]
